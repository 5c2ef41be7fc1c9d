//! Limits of the derived state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use types::Lsn;

use crate::clock::Clock;
use crate::derived::Siblings;
use crate::derived::state::redo_threads::RedoThreads;
use crate::derived::store::{FjallSettings, StoreSettings};
use crate::disk::DiskLimit;
use crate::memory::MemoryBudget;

/// How much a memory budget may enlarge rounds. After a restart, a node indexes the log of a round again before it serves pages.
const LARGEST_ROUND_FACTOR: usize = 8;

/// Settings of the derived state.
#[derive(Clone, Debug)]
pub struct DerivedSettings {
    /// Memory for the page index and the metadata above the persisted state. When it is full, indexing waits until some
    /// of it has been persisted. The last quarter is reserved for log that a reader is waiting for. One batch may exceed
    /// the limit.
    pub index_bytes: usize,
    /// How much log to collect before turning it into pages. A higher value means fewer images of pages that change
    /// often, but more log on disk.
    pub round_wal_bytes: u64,
    /// How long to wait without new records before turning the existing log into pages.
    pub idle_before_round: Duration,
    /// How long to build no pages when a server is about to attach.
    pub attach_pause: Duration,
    /// Bytes of log to read and decode at a time.
    pub ingest_batch_bytes: usize,
    /// Number of pages that a thread builds and writes at a time.
    pub pages_per_batch: usize,
    /// While records arrive, a single thread does the background work and rests this many times as long as it works,
    /// unless memory is short or the work is overdue.
    pub rest_factor: u32,
    /// Maximum bytes of page images to keep for readers at old positions. Above this, these readers get an error saying
    /// that their position is too old.
    pub held_bytes: u64,
    /// How much log a replica may lag behind the persisted state before it loses its position.
    pub max_replica_lag_bytes: u64,
    /// How long a read waits for records that are on their way.
    pub read_wait: Duration,
    /// How long to keep a snapshot that no peer is copying.
    pub snapshot_expiry: Duration,
    /// The highest rate at which to send a snapshot to a peer.
    pub copy_bytes_per_second: u64,
    /// How often to read the whole log and page store in search of damage; zero for never.
    pub scrub_period: Duration,
    /// The threads that build pages. The nodes of a process share them.
    pub redo_threads: RedoThreads,
    /// The clock for periodic tasks. A node puts the segment's here.
    pub clock: Clock,
    /// The segments with which a copy of a peer's pages may share files. A node sets this.
    pub siblings: Siblings,
    /// The budget that the segments of a process share. It may change the limits of the index and the store.
    pub memory: Option<Arc<MemoryBudget>>,
    /// The segment's limit on disk space. A node sets this.
    pub disk_limit: Option<Arc<DiskLimit>>,
    pub store: StoreSettings,
    /// Start positions of the records to skip if they cannot be indexed. Any other record that cannot be indexed stops
    /// the index.
    pub skipped_records: BTreeSet<Lsn>,
}

impl DerivedSettings {
    /// Returns the settings for each of six nodes that share a process. They have half the usual memory, and so build pages
    /// twice as often.
    pub fn embedded() -> DerivedSettings {
        let (usual, store) = (DerivedSettings::default(), FjallSettings::default());
        DerivedSettings {
            index_bytes: usual.index_bytes / 2,
            store: StoreSettings::Fjall(FjallSettings {
                cache_bytes: store.cache_bytes / 2,
                pages_memtable_bytes: store.pages_memtable_bytes / 2,
                ..store
            }),
            ..usual
        }
    }

    /// Applies a memory budget. Batches become smaller, because every segment keeps the buffers for two of them. A large budget
    /// makes rounds larger, so that a page that keeps changing is written less often.
    pub fn set_memory_budget(&mut self, budget: Arc<MemoryBudget>) {
        let factor = (budget.largest_index_bytes() / self.index_bytes.max(1)).clamp(1, LARGEST_ROUND_FACTOR);
        self.index_bytes *= factor;
        self.round_wal_bytes = self.round_wal_bytes.saturating_mul(factor as u64);
        if let StoreSettings::Fjall(store) = &mut self.store {
            store.pages_memtable_bytes *= factor.div_ceil(2) as u64;
        }
        self.memory = Some(budget);
        self.ingest_batch_bytes = self.ingest_batch_bytes.min(256 << 10);
    }

    /// Returns the settings of the store, with the limits that the node has set.
    pub(super) fn limited_store(&self) -> StoreSettings {
        let mut store = self.store.clone();
        if let StoreSettings::Fjall(fjall) = &mut store {
            (fjall.memory, fjall.disk_limit) = (self.memory.clone(), self.disk_limit.clone());
        }
        store
    }

    /// Returns the memory usage above which log is turned into pages. The rest is for records that arrive in the
    /// meantime.
    pub fn round_index_bytes(&self) -> usize {
        self.index_bytes / 2
    }

    /// Returns how much log may wait to become pages before rounds neither rest nor stop at the positions of replicas.
    pub fn overdue_wal_bytes(&self) -> u64 {
        self.round_wal_bytes.saturating_mul(2)
    }

    /// Returns the memory usage up to which rounds stop at the positions of replicas. Above it, a round still has time to
    /// free memory before indexing would have to wait.
    pub fn replica_index_bytes(&self) -> usize {
        self.index_bytes / 8 * 5
    }

    /// Returns how much memory the resets may take that cannot be carried out because of readers at old positions.
    pub fn held_reset_bytes(&self) -> usize {
        self.index_bytes / 4
    }

    /// Returns the memory usage above which memory is short, so that log is not indexed unless a reader is waiting for
    /// it.
    pub fn ample_index_bytes(&self) -> usize {
        self.index_bytes / 4 * 3
    }
}

impl Default for DerivedSettings {
    fn default() -> Self {
        Self {
            index_bytes: 128 << 20,
            round_wal_bytes: 512 << 20,
            idle_before_round: Duration::from_secs(10),
            attach_pause: Duration::from_secs(3),
            ingest_batch_bytes: 1 << 20,
            pages_per_batch: 64,
            rest_factor: 3,
            held_bytes: 64 << 30,
            max_replica_lag_bytes: 16 << 30,
            read_wait: Duration::from_secs(5),
            snapshot_expiry: Duration::from_secs(600),
            copy_bytes_per_second: 4 << 30,
            scrub_period: Duration::from_secs(7 * 24 * 3600),
            redo_threads: RedoThreads::default(),
            clock: Clock::default(),
            siblings: Siblings::default(),
            memory: None,
            disk_limit: None,
            store: StoreSettings::default(),
            skipped_records: BTreeSet::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_grow_with_the_memory_budget() {
        for (budget_gb, index_mb, round_mb) in [(1, 128, 512), (8, 512, 2048), (256, 1024, 4096)] {
            let mut settings = DerivedSettings::default();
            settings.set_memory_budget(Arc::new(MemoryBudget::new(budget_gb << 30)));
            assert_eq!(
                (settings.index_bytes >> 20, settings.round_wal_bytes >> 20),
                (index_mb, round_mb)
            );
        }
    }
}
