//! A node's process. Its main thread, which `quorumd` leaves idle, checks the segments.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use storage_service::derived::ReadPage;
use storage_service::node::{Condition, Node, NodeConfig, OpenSegment};
use testkit::Random;
use testkit::records::BASE;
use types::{History, Lsn, PageKey, Share};

use crate::ledger::{self, SegmentMarks, StartedMarks, fail};
use crate::list::{self, BLOCKS, FORK, Rows};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Parts of the reasons why a new member has no pages, and why a former one does not vote.
const NO_DAMAGE: [&str; 2] = ["yet to be copied", "being removed"];

/// The arguments of a node's process.
#[derive(Clone)]
pub struct NodeProcess {
    pub config: NodeConfig,
    /// See [`SegmentMarks::disk`].
    pub disk: usize,
    /// Stands for SIGTERM. The next process clears it.
    pub must_stop: Arc<AtomicBool>,
    /// Whether the disk has ever been full. No other fault excuses damage or an error.
    pub was_full: Arc<AtomicBool>,
}

/// What this process has checked of one segment.
#[derive(Default)]
struct Checked {
    log_end: Lsn,
    log_begin: Lsn,
    applied: Lsn,
    share: Option<Share>,
}

impl NodeProcess {
    pub fn run(self, mut random: Random) {
        self.must_stop.store(false, Ordering::Relaxed);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build();
        let runtime = runtime.expect("there are enough threads");
        let node = match runtime.block_on(Node::start(self.config.clone())) {
            Ok(node) => node,
            Err(error) => return self.note_trouble(error),
        };
        let mut checked = BTreeMap::<_, Checked>::new();
        while !self.must_stop.load(Ordering::Relaxed) {
            for listed in node.segments().list() {
                match &listed.condition {
                    Condition::Open(open) => {
                        self.check_health(open);
                        let checked = checked.entry(listed.segment).or_default();
                        let durable_end = check_marks(open, self.disk);
                        checked.check_log(open, durable_end);
                        checked.read_pages(open, durable_end, &mut random);
                    }
                    Condition::Unusable { why, .. } | Condition::TooNew { why } => self.note_trouble(why),
                    Condition::Closed(_) | Condition::Removed => {}
                }
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
        runtime.block_on(node.stop());
        crate::kernel::exit_process();
    }

    fn check_health(&self, open: &OpenSegment) {
        let of_log = open
            .segment
            .with_machine(|machine| machine.trouble().map(str::to_owned));
        for trouble in of_log.into_iter().chain(open.derived.damage()) {
            if !NO_DAMAGE.iter().any(|words| trouble.contains(words)) {
                self.note_trouble(trouble);
            }
        }
    }

    fn note_trouble(&self, trouble: impl Display) {
        if !self.was_full.load(Ordering::Relaxed) {
            fail("no damage", format!("node {}: {trouble}", self.config.name));
        }
    }
}

/// Returns the history that decides which records count, and how much of that log is durable as far as the segment knows.
fn durable_log(open: &OpenSegment) -> (History, Lsn) {
    open.segment.with_machine(|machine| {
        let meta = machine.meta();
        let history = meta
            .starting
            .as_ref()
            .map_or(&meta.history, |target| &target.history);
        (history.clone(), machine.vdl().min(machine.scl()))
    })
}

/// Checks what the segment reports, and returns the end of its durable log.
fn check_marks(open: &OpenSegment, disk: usize) -> Lsn {
    let (id, applied) = (open.segment.id(), open.derived.applied_lsn());
    let cuts = open.segment.with_machine(|machine| machine.meta().tail_cuts);
    let view = *open.segment.subscribe().borrow();
    let (history, durable_end) = durable_log(open);
    let is_started = history.last().is_some_and(|last| last.epoch == view.started);
    let marks = SegmentMarks {
        disk,
        promised: view.promised,
        scl: view.scl,
        started: is_started.then_some(StartedMarks {
            epoch: view.started,
            scl: view.scl,
            promised: view.promised,
            cuts,
        }),
        durable_end: view.vdl.min(view.scl),
        pages_checked_at: Lsn::INVALID,
        share: open
            .derived
            .base()
            .filter(|base| !base.is_narrowing)
            .map(|base| base.share),
    };
    ledger::with(|ledger| {
        ledger.claim_durable(format_args!("segment {id}"), &history, durable_end.max(applied));
        ledger.note_segment(id, marks);
    });
    durable_end
}

impl Checked {
    /// Checks that the log has the durable records, without a hole.
    fn check_log(&mut self, open: &OpenSegment, durable_end: Lsn) {
        let (id, log) = (open.segment.id(), open.segment.log());
        let begin = log.begin();
        if self.log_begin.is_valid() && begin > self.log_begin {
            ledger::count("logs trimmed");
        }
        self.log_begin = begin;
        self.log_end = self.log_end.max(begin);
        while begin.is_valid() && self.log_end < durable_end {
            let run = match log.read_run(self.log_end, durable_end, usize::MAX) {
                Ok(Some(run)) => run,
                _ if log.begin() != begin => return,
                other => fail(
                    "right log",
                    format!("segment {id} has no records after {}: {other:?}", self.log_end),
                ),
            };
            if run.records
                != ledger::with(|ledger| {
                    list::bytes_of(list::between(ledger.durable(), self.log_end, run.end))
                })
            {
                fail(
                    "right log",
                    format!("segment {id} has other records after {}", self.log_end),
                );
            }
            self.log_end = run.end;
        }
    }

    /// Reads the pages at the end of the durable log, and anywhere before it, also those of other shares. A refusal is always right.
    fn read_pages(&mut self, open: &OpenSegment, durable_end: Lsn, random: &mut Random) {
        let (id, applied) = (open.segment.id(), open.derived.applied_lsn());
        if self.applied.is_valid() && applied > self.applied {
            ledger::count("rounds of pages");
        }
        self.applied = applied;
        let Some(share) = open.derived.share() else { return };
        let has_narrowed = self.share.replace(share).is_some_and(|before| before != share);
        if has_narrowed {
            ledger::count("stores narrowed");
        }
        let newest = open.derived.indexed_lsn().min(durable_end);
        let earlier = ledger::with(|ledger| {
            let log = list::up_to(ledger.durable(), newest);
            let is_news = has_narrowed || ledger.segments[&id].pages_checked_at < newest;
            is_news.then(|| {
                log.get(random.below(log.len()))
                    .map_or(BASE, |record| record.raw.end)
            })
        });
        let (own, others): (Vec<_>, Vec<_>) =
            (0..BLOCKS.len()).partition(|page| share.holds_block(FORK, BLOCKS[*page]));
        for at in earlier.map(|earlier| [earlier, newest]).into_iter().flatten() {
            if check_pages(open, &own, at) {
                ledger::with(|ledger| ledger.segments.entry(id).or_default().pages_checked_at = at);
            }
            for page in &others {
                check_pages(open, &[*page], at);
            }
        }
    }
}

/// Checks the pages with these indexes in [`BLOCKS`]. Returns false if the store refuses them.
fn check_pages(open: &OpenSegment, indexes: &[usize], at: Lsn) -> bool {
    let key = |index: &usize| PageKey::Relation {
        rel: FORK,
        block: BLOCKS[*index],
    };
    let Ok(pages) = open.derived.pages(&Vec::from_iter(indexes.iter().map(key)), at) else {
        return false;
    };
    let expected = ledger::with(|ledger| list::expected_pages(list::up_to(ledger.durable(), at)));
    assert_eq!(pages.len(), indexes.len());
    for (index, page) in indexes.iter().zip(pages) {
        let rows = match page {
            ReadPage::Page(page) => Ok(Rows::of(&page[..])),
            ReadPage::Zeros => Ok(Rows::default()),
            ReadPage::Failed(why) => Err(why),
        };
        let (id, block, expected) = (open.segment.id(), BLOCKS[*index], &expected[*index]);
        if rows.as_ref().ok() != Some(expected) {
            fail(
                "right pages",
                format!("segment {id} has {rows:?} in block {block} at {at}, but the log gives {expected:?}"),
            );
        }
    }
    true
}
