//! A segment in service: its log, its derived state and its background tasks.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use types::{Lsn, Share, VolumeName};

use super::archiver::{Archiver, DRILL_FILE, Member, durable_end};
use super::backtrack::Backtrack;
use super::volume_size::SizeGauge;
use super::{NodeConfig, copy_slots, copy_store, disk_usage, mend, scrub};
use crate::clock::Clock;
use crate::derived::{Derived, DerivedSettings, RecordLog};
use crate::disk::{Disk, DiskLimit};
use crate::log::{DiskPressure, KnownFrames};
use crate::metrics::Latency;
use crate::segment::{DerivedState, Segment, SegmentError, SegmentSettings};

/// How long to wait for work on other threads after the tasks have ended, and how often to check.
const SETTLE_PATIENCE: Duration = Duration::from_secs(1);
const SETTLE_POLL: Duration = Duration::from_millis(5);

/// How many clones of one segment may be in the making. Each takes a thread while it waits for its client.
const CLONES_AT_A_TIME: usize = 4;
/// How many Append streams one segment may have. Each takes a thread.
const APPEND_STREAMS: usize = 128;

/// An open segment. It is not closed for being idle while a request holds it.
pub struct OpenSegment {
    pub segment: Arc<Segment>,
    pub derived: Arc<Derived>,
    /// The duration of requests that were answered with pages.
    pub page_request_time: Latency,
    /// `None` if the segment is not archived.
    pub archiver: Option<Arc<Archiver>>,
    pub(super) backtrack: Arc<Backtrack>,
    pub(super) size: Arc<SizeGauge>,
    pub(super) clone_permits: Semaphore,
    pub append_permits: Arc<Semaphore>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl DerivedState for Derived {
    fn cut(&self, to: Lsn) {
        Derived::cut(self, to);
    }

    fn log_floor(&self) -> Lsn {
        Derived::log_floor(self)
    }

    fn share(&self) -> Option<Share> {
        Derived::share(self)
    }

    fn upkeep(&self) {
        self.try_store_again();
    }

    fn discard(&self) -> std::io::Result<()> {
        Derived::discard(self).map_err(std::io::Error::other)
    }

    fn expire_snapshots(&self, pressure: DiskPressure) {
        Derived::expire_snapshots(self, pressure);
    }

    fn is_low_on_space(&self) -> bool {
        Derived::is_low_on_space(self)
    }

    fn hurry(&self) {
        self.request_coalescing();
    }
}

impl OpenSegment {
    /// Opens log and derived state. Blocks.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: &NodeConfig,
        clock: &Clock,
        name: Option<VolumeName>,
        unused_for: Duration,
        known: &KnownFrames,
    ) -> Result<OpenSegment, SegmentError> {
        let clock = clock.for_segment();
        let settings = SegmentSettings {
            node: config.name.clone(),
            az: config.az.clone(),
            lease: config.lease,
            gossip_interval: config.gossip_interval,
            log: config.log,
            tls: config.tls.clone(),
            clock: clock.clone(),
        };
        let segment = Segment::open_known(disk, dir, settings, unused_for, known)?;
        let disk_limit = config
            .max_segment_bytes
            .map(|bytes| Arc::new(DiskLimit::new(dir, bytes)));
        if let Some(limit) = &disk_limit {
            segment.log().disk_limit.get_or_init(|| Arc::clone(limit));
        }
        if let Some(budget) = &config.derived.memory {
            segment.log().memory.get_or_init(|| budget.log_queues.claim());
        }
        let log: Arc<dyn RecordLog> = segment.log().clone();
        // The copies of the settings share the node's threads for redo.
        let derived = Derived::open(
            &dir.join("derived"),
            DerivedSettings {
                clock: clock.clone(),
                siblings: config.derived.siblings.of(dir),
                disk_limit,
                ..config.derived.clone()
            },
            log,
            segment.subscribe(),
        );
        let derived = Arc::new(derived);
        check_that_they_fit(&segment, &derived);
        segment.set_derived(Arc::clone(&derived) as Arc<dyn DerivedState>);
        let backtrack = Backtrack::open(dir.join(Backtrack::DIRECTORY), config, &segment);
        if dir.join(DRILL_FILE).exists() {
            segment.archive.exempt();
        }
        let archiver = Archiver::load(config, dir, name).map(Arc::new);
        if let Some(archiver) = archiver.clone() {
            // The report keeps the log from being trimmed.
            Member {
                archiver,
                segment: Arc::clone(&segment),
                derived: Arc::clone(&derived),
            }
            .update_report(None);
        }
        Ok(OpenSegment {
            archiver,
            backtrack: Arc::new(backtrack),
            segment,
            derived,
            page_request_time: Latency::default(),
            size: Arc::default(),
            clone_permits: Semaphore::new(CLONES_AT_A_TIME),
            append_permits: Arc::new(Semaphore::new(APPEND_STREAMS)),
            tasks: Mutex::default(),
        })
    }

    pub(super) fn start_tasks(&self) {
        self.segment.clock().note_activity();
        let OpenSegment { segment, derived, .. } = self;
        let (backtrack, size) = (Arc::clone(&self.backtrack), Arc::clone(&self.size));
        *self.tasks.lock() = vec![
            keep_running(Backtrack::TASK, segment, derived, move |segment, derived| {
                Arc::clone(&backtrack).run(segment, derived)
            }),
            keep_running("catching up", segment, derived, |segment, _| segment.catch_up()),
            keep_running("upkeep", segment, derived, |segment, _| segment.keep_up()),
            keep_running("scrubbing", segment, derived, scrub::run),
            keep_running("mending pages", segment, derived, mend::run),
            keep_running(copy_store::TASK, segment, derived, copy_store::run),
            keep_running("copying slots", segment, derived, |segment, _| {
                copy_slots::run(segment)
            }),
            keep_running(
                "measuring the volume",
                segment,
                derived,
                move |segment, derived| Arc::clone(&size).run(segment, derived),
            ),
        ];
        if let Some(limit) = derived.settings().disk_limit.clone() {
            let run = move |segment, _| disk_usage::run(segment, Arc::clone(&limit));
            self.tasks
                .lock()
                .push(keep_running("measuring the directory", segment, derived, run));
        }
        self.start_archiving("watching the archive", Member::watch);
        self.start_archiving("archiving WAL", Member::upload_wal);
        self.start_archiving("archiving snapshots", Member::upload_snapshots);
        self.start_archiving("checking the archive", Member::check_access);
    }

    fn start_archiving<T: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        task: fn(Member) -> T,
    ) {
        if let Some(archiver) = self.archiver.clone() {
            let run = move |segment, derived| {
                Member {
                    archiver: Arc::clone(&archiver),
                    segment,
                    derived,
                }
                .run(name, task)
            };
            self.tasks
                .lock()
                .push(keep_running(name, &self.segment, &self.derived, run));
        }
    }

    /// Describes the background work that has panicked recently or keeps failing.
    pub fn failing_tasks(&self) -> Vec<String> {
        let mut failing = self.segment.tasks.failing();
        failing.extend(self.derived.tasks.failing());
        failing.extend(
            self.derived
                .failure()
                .map(|why| format!("building pages keeps failing: {why}")),
        );
        failing
    }

    pub(super) fn has_archive_work(&self) -> bool {
        self.archiver
            .as_ref()
            .is_some_and(|archiver| archiver.has_work(durable_end(&self.segment)))
    }

    pub(super) async fn end_tasks(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.iter().for_each(JoinHandle::abort);
        futures::future::join_all(tasks).await;
    }

    /// Waits for work that tasks and canceled requests have left on other threads. Returns whether all of it has ended, so
    /// that none of it can write to the directory after it was opened again.
    pub(super) async fn settle(&self) -> bool {
        let deadline = Instant::now() + SETTLE_PATIENCE;
        // The segment has the second reference to the derived state.
        while Arc::strong_count(&self.segment) > 1 || Arc::strong_count(&self.derived) > 2 {
            if Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(SETTLE_POLL).await;
        }
        true
    }

    /// Whether closing would forget a lease or damage, or interrupt a repair, a scrub, narrowing or archiving.
    pub(super) fn must_stay_open(&self) -> bool {
        if self.has_archive_work()
            || self.derived.base().is_some_and(|base| base.is_narrowing)
            || self.derived.is_scrubbing()
            || !self.derived.unbuildable_pages(1).is_empty()
        {
            return true;
        }
        let now = self.segment.now();
        let lacks_pages = self.derived.base().is_none() || self.derived.damage().is_some();
        self.segment.with_machine(|machine| {
            machine.trouble().is_some()
                || !machine.lease_remaining(now).is_zero()
                || (lacks_pages && machine.meta().base.is_some())
        })
    }

    /// Flushes the log, records how far it reaches, and closes the page store. Blocks.
    pub(super) fn stop(&self) {
        self.segment.stop();
        self.derived.shut_down();
    }
}

/// Spawns a task that runs until it is aborted, and restarts it after a panic.
fn keep_running<T: Future<Output = ()> + Send + 'static>(
    name: &'static str,
    segment: &Arc<Segment>,
    derived: &Arc<Derived>,
    task: impl Fn(Arc<Segment>, Arc<Derived>) -> T + Send + Sync + 'static,
) -> JoinHandle<()> {
    let (segment, derived) = (Arc::clone(segment), Arc::clone(derived));
    Arc::clone(&segment.tasks).spawn(name, move || task(Arc::clone(&segment), Arc::clone(&derived)))
}

/// Checks that log and derived state belong together. They are stored separately, so one of them may have been lost.
/// Only the log votes; pages are copied from a peer.
fn check_that_they_fit(segment: &Segment, derived: &Derived) {
    let Some(complete) = segment.with_machine(|machine| machine.meta().base) else {
        return;
    };
    let begin = segment.log().begin();
    match derived.base() {
        // `copy_store` takes care of this.
        None => {}
        Some(base) if base.base != complete.base => {
            segment.set_damaged("its pages and its log are from different imports".to_owned());
        }
        Some(_) if segment.log().scl() < derived.applied_lsn() => segment.lose_tail(derived.applied_lsn()),
        Some(_) if begin > complete.base.lsn && begin > derived.log_floor().max(derived.applied_lsn()) => {
            derived.set_damaged(format!(
                "the log begins at {begin}, but its pages end at {}",
                derived.applied_lsn()
            ));
        }
        Some(_) => {}
    }
}
