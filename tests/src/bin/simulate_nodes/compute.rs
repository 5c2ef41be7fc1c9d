//! A server's process: the client library, driven as the link worker drives it, and sessions that write and read. It has no files.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use client::{
    AppendLimits, Appender, Attachment, ClientConfig, ConfigError, Durability, Healer, HealingEvent,
    PageContent, PageError, PageReader, PageRequest, TakeError, TakeRequest, Taken, WalBatch, WalSource,
    WalSourceError, renew_volume, take_volume,
};
use parking_lot::Mutex;
use testkit::Random;
use testkit::records::{FACTS, WalWriter};
use tokio::sync::watch;
use tokio::time::sleep;
use types::{Lsn, Membership, SegmentMember};

use crate::kernel::Region;
use crate::ledger::{self, check_pages, fail};
use crate::list::{self, BLOCKS, CAPACITY, FORK, Log, Record, Rows};

/// How often to check for contenders and for the progress of healing.
const POLL: Duration = Duration::from_millis(200);
const READ_PATIENCE: Duration = Duration::from_secs(5);
/// The most commits that wait at a time.
const SESSIONS: usize = 8;
/// The writes of the last compute of a run. Earlier ones leave room for them.
pub const LAST_WRITES: usize = 3;
/// The number of quick writes with which a writer meets a switchover, and the longest pause between them.
const RUSH_WRITES: usize = 30;
const RUSH_PAUSE: Duration = Duration::from_millis(30);
/// How many durable records the read point is behind at most.
const READ_POINT_LAG: usize = 20;

/// The arguments of a server's process.
pub struct Compute {
    pub config: ClientConfig,
    pub request: TakeRequest,
    pub replace_after: Duration,
    /// The longest pause between two writes.
    pub pause: Duration,
    /// Whether it writes only a little, and then reports when the volume is healed.
    pub is_last: bool,
}

struct Writer {
    compute: Compute,
    random: RefCell<Random>,
    attachment: watch::Sender<Arc<Attachment>>,
    appender: RefCell<Arc<Appender>>,
    log: SharedLog,
    /// The ends and the writes of the commits that are not acknowledged.
    waiting: RefCell<VecDeque<(Lsn, usize)>>,
    is_done: Cell<bool>,
    /// The number of quick writes that are left.
    rush: Cell<usize>,
}

/// The volume's log, and this writer's records after it.
#[derive(Clone)]
struct SharedLog(Arc<Mutex<Log>>);

fn batch_of(previous_end: Lsn, records: &[Arc<Record>]) -> Option<WalBatch> {
    Some(WalBatch {
        previous_end,
        end: records.last()?.raw.end,
        records: list::bytes_of(records).into(),
        gaps: Vec::new(),
    })
}

impl WalSource for SharedLog {
    fn read(&self, after: Lsn, until: Lsn, _max_bytes: usize) -> Result<WalBatch, WalSourceError> {
        batch_of(after, list::between(&self.0.lock(), after, until)).ok_or(WalSourceError::NotHeld(after))
    }
}

pub fn log_progress(line: &str) {
    tracing::info!("{line}");
}

/// Checks that faults or rivals can explain why the volume was not taken.
pub fn check_refusal(error: &TakeError) {
    match error {
        TakeError::NoQuorum { .. }
        | TakeError::OwnerAlive { .. }
        | TakeError::Superseded { .. }
        | TakeError::Contended { .. } => tracing::info!("cannot take the volume: {error}"),
        TakeError::Role(_) => ledger::count("servers refused by a follower"),
        TakeError::Config(_)
        | TakeError::NoVolume { .. }
        | TakeError::WhichVolume(_)
        | TakeError::OtherCluster { .. }
        | TakeError::OtherContent { .. }
        | TakeError::Contradiction(_) => fail("nothing lost", error),
    }
}

/// Reads all pages as of `lsn`.
pub async fn read_pages(reader: &PageReader, lsn: Lsn) -> Option<Vec<Rows>> {
    let request = PageRequest {
        fork: FORK,
        blocks: &BLOCKS,
        lsn,
        not_modified_since: lsn,
        patience: READ_PATIENCE,
    };
    let rows = |page| match page {
        PageContent::Zeros => Rows::default(),
        PageContent::Bytes(page) => Rows::of(&page),
    };
    match reader.get_pages(request).await {
        Ok(answer) => Some(answer.pages.into_iter().map(rows).collect()),
        Err(PageError::CannotBeBuilt(why)) => fail("right pages", why),
        Err(error @ (PageError::NoAnswer(_) | PageError::Fenced(_))) => {
            tracing::info!("cannot read at {lsn}: {error}");
            None
        }
    }
}

fn kind_of_change(before: &Membership, after: &Membership) -> &'static str {
    let is_narrower = |old: &SegmentMember| {
        after
            .member(old.segment)
            .is_some_and(|new| new.share != old.share)
    };
    match (before.is_joint(), after.is_joint()) {
        (_, true) => "changes begun",
        (true, false) if before.old_set().all(|member| after.is_voter(member.segment)) => "changes reverted",
        (true, false) => "changes finished",
        (false, false) if before.all_members().any(is_narrower) => "shares split",
        (false, false) if after.share_count < before.share_count => "splits taken back",
        (false, false) => "changes of page members",
    }
}

impl Compute {
    /// Runs until it has lost the volume, or cannot take it.
    pub async fn run(self, random: Random) {
        let (certain_at_begin, promotions) =
            ledger::with(|ledger| (ledger.oracle.certain(), ledger.primaries.promotions()));
        let ready = match take_volume(&self.config, self.request.clone(), &log_progress).await {
            Ok(Taken::Ready(ready)) => ready,
            Ok(Taken::Empty(_)) => fail("nothing lost", "the volume is empty"),
            Err(error) => return check_refusal(&error),
        };
        let (start, attachment) = (ready.attachment.start_lsn(), ready.attachment);
        tracing::info!("epoch {} starts at {start}", attachment.epoch);
        let log = ledger::with(|ledger| {
            ledger.note_holder(&attachment, promotions);
            ledger.add("takeovers", 1);
            ledger.add(
                "takeovers during a change",
                attachment.membership.is_joint().into(),
            );
            ledger.add(
                "takeovers during a split",
                attachment.membership.is_splitting().into(),
            );
            ledger.add("logs cut", ready.cut_segments as u64);
            SharedLog(Arc::new(Mutex::new(ledger.log_of(&attachment.history, start))))
        });
        let (source, transport) = (Arc::new(log.clone()), self.config.transport.clone());
        let appender = Appender::start(
            attachment.clone(),
            start,
            source,
            AppendLimits::DEFAULT,
            transport,
        );
        let writer = Writer {
            appender: RefCell::new(self.connected(appender)),
            compute: self,
            random: RefCell::new(random),
            attachment: watch::Sender::new(Arc::new(attachment)),
            log,
            waiting: RefCell::default(),
            is_done: Cell::new(false),
            rush: Cell::new(0),
        };
        tokio::select! {
            () = writer.hold() => {}
            () = writer.give_way() => {}
            () = writer.serve(start, certain_at_begin) => {}
        }
    }

    fn connected(&self, appender: Result<Appender, ConfigError>) -> Arc<Appender> {
        let appender = appender.expect("the addresses are valid");
        appender.look_at(self.config.nodes.clone());
        Arc::new(appender)
    }
}

impl Writer {
    fn attachment(&self) -> Arc<Attachment> {
        self.attachment.borrow().clone()
    }

    fn appender(&self) -> Arc<Appender> {
        self.appender.borrow().clone()
    }

    /// Acknowledges commits, heals, and renews the epoch, until another compute has the volume.
    async fn hold(&self) {
        loop {
            let appender = self.appender();
            let renewal = async {
                self.heal_until_contested(&appender).await;
                let promotions = ledger::with(|ledger| ledger.primaries.promotions());
                let (current, transport) = (self.attachment(), &self.compute.config.transport);
                let renewed = renew_volume(&current, transport, &log_progress).await;
                renewed.inspect(|renewed| ledger::with(|ledger| ledger.note_holder(renewed, promotions)))
            };
            let renewed = tokio::select! {
                renewed = renewal => renewed,
                () = self.acknowledge(&appender) => unreachable!("the appender is still there"),
            };
            let Ok(renewed) = renewed else {
                return ledger::count("writers fenced");
            };
            ledger::count("renewals");
            self.appender
                .replace(self.compute.connected(appender.renewed(renewed.clone())));
            self.attachment.send_replace(Arc::new(renewed));
        }
    }

    /// Reacts to switchovers, and returns when the process is to end. Fencing must not depend on it: mostly, it gives up only its lease.
    async fn give_way(&self) {
        let until = async |is_draining| {
            while ledger::with(|ledger| ledger.volume(Region::current()).is_draining) != is_draining {
                sleep(POLL / 2).await;
            }
        };
        loop {
            until(true).await;
            let reaction = self.random.borrow_mut().below(20);
            if reaction > 0 {
                self.rush.set(RUSH_WRITES);
                self.appender().leave(POLL).await;
            }
            if reaction > 14 {
                return;
            }
            until(false).await;
        }
    }

    async fn acknowledge(&self, appender: &Appender) {
        let mut durability = appender.durability();
        loop {
            let Durability {
                vdl, acknowledged, ..
            } = *durability.borrow_and_update();
            let attachment = self.attachment();
            let Attachment { epoch, history, .. } = &*attachment;
            ledger::with(|ledger| {
                ledger.claim_durable(format_args!("the writer of epoch {epoch}"), history, vdl);
                ledger.primaries.note_durable(&attachment, vdl);
                while let Some((_, write)) = self
                    .waiting
                    .borrow_mut()
                    .pop_front_if(|(end, _)| *end <= acknowledged)
                {
                    ledger.acknowledge(write);
                }
            });
            if durability.changed().await.is_err() {
                return;
            }
        }
    }

    async fn heal_until_contested(&self, appender: &Appender) {
        let attachment = self.attachment.clone();
        let mut healer = Healer::start(appender, Some(self.compute.replace_after), move |changed| {
            let (before, after) = (
                attachment.send_replace(Arc::new(changed.clone())),
                &changed.membership,
            );
            ledger::with(|ledger| ledger.note_voters(after));
            ledger::count(kind_of_change(&before.membership, after));
            Ok(())
        });
        while !appender.is_contested() {
            while let Some(HealingEvent::Step(text) | HealingEvent::Problem(text)) = healer.next_event() {
                tracing::info!("{text}");
            }
            if self.is_done.get() {
                let is_settled = healer.progress().activity.is_empty() && self.waiting.borrow().is_empty();
                let settled =
                    is_settled.then(|| (self.attachment().membership.clone(), appender.appended_to()));
                ledger::with(|ledger| ledger.settled = settled);
            }
            sleep(POLL).await;
        }
    }

    /// Shows the whole list to the oracle, and then runs the sessions.
    async fn serve(&self, start: Lsn, certain_at_begin: usize) {
        let reader = PageReader::following(self.attachment.subscribe(), &self.compute.config.transport);
        let mut reader = reader.expect("the addresses are valid");
        let list = loop {
            if let Some(pages) = self.read(&mut reader, start).await {
                break list::list_of(&pages);
            }
            sleep(POLL).await;
        };
        if !ledger::with(|ledger| ledger.primaries.has_forked)
            && let Err(problem) = ledger::with(|ledger| ledger.oracle.read(&list, certain_at_begin))
        {
            fail("client", problem);
        }
        tokio::join!(self.write(start, list.len()), self.read_at_random(reader, start));
    }

    async fn read(&self, reader: &mut PageReader, lsn: Lsn) -> Option<Vec<Rows>> {
        *reader = reader
            .with_members(&self.attachment().membership)
            .expect("the addresses are valid");
        let pages = read_pages(reader, lsn).await?;
        check_pages(
            format_args!("the writer at {lsn}"),
            &pages,
            list::up_to(&self.log.0.lock(), lsn),
        );
        ledger::count("reads");
        Some(pages)
    }

    /// Reads between a read point that follows the VDL, and the end of the writer's own log.
    async fn read_at_random(&self, mut reader: PageReader, start: Lsn) {
        loop {
            let pause = self.random.borrow_mut().up_to(4 * POLL);
            sleep(pause).await;
            let (appender, log) = (self.appender(), self.log.0.lock().clone());
            // A store finishes narrowing only when the read point has passed the records of the pages that it gives up.
            let lag = if self.is_done.get() { 1 } else { READ_POINT_LAG };
            let oldest = list::up_to(&log, appender.vdl()).len().saturating_sub(lag);
            let end_of = |index: usize| log.get(index).map_or(start, |record| record.raw.end.max(start));
            appender.set_pgmrpl(end_of(oldest));
            let lsn = end_of(oldest + self.random.borrow_mut().below(log.len() - oldest));
            drop(appender);
            self.read(&mut reader, lsn).await;
        }
    }

    async fn write(&self, start: Lsn, length: usize) {
        let mut wal = WalWriter::new(FACTS, start);
        let limit = match self.compute.is_last {
            true => CAPACITY.min(length + LAST_WRITES),
            false => CAPACITY - LAST_WRITES,
        };
        for position in length..limit {
            let longest = match self.rush.replace(self.rush.get().saturating_sub(1)) {
                0 => self.compute.pause,
                _ => RUSH_PAUSE,
            };
            let pause = self.random.borrow_mut().up_to(longest);
            sleep(pause).await;
            while self.waiting.borrow().len() >= SESSIONS {
                sleep(self.compute.pause).await;
            }
            self.commit(&mut wal, position);
        }
        self.is_done.set(true);
    }

    /// Appends a row, sometimes after a record that only makes the log longer.
    fn commit(&self, wal: &mut WalWriter, position: usize) {
        let mut random = self.random.borrow_mut();
        let filler = match random.below(100) {
            0..3 => Some(wal.switch()),
            3..15 => Some(wal.logical_message(random.below(4000))),
            15 => Some(wal.logical_message(random.below(100_000))),
            _ => None,
        };
        let write = ledger::with(|ledger| ledger.oracle.begin_write());
        let row = Record::append(wal, position, write);
        self.waiting.borrow_mut().push_back((row.raw.end, write));
        let filler = filler.map(|raw| Record { raw, write: None });
        let records = Vec::from_iter(filler.into_iter().chain([row]).map(Arc::new));
        let (epoch, appender) = (self.attachment().epoch, self.appender());
        ledger::with(|ledger| {
            records
                .iter()
                .for_each(|record| ledger.note_written(epoch, record.clone()))
        });
        self.log.0.lock().extend(records.clone());
        appender.append(batch_of(appender.appended_to(), &records).expect("there is a row"));
    }
}
