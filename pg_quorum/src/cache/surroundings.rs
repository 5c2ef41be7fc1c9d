//! The server's state and the operations on files that eviction needs.

use std::ops::Range;

use types::{Lsn, RelFileNode, RelFork};

use crate::os::clock::Tick;

/// The transactions and backends that run when a page is written, and whose end the page may have to await.
#[derive(Clone, Copy, Debug)]
pub struct Running {
    /// The next transaction id, as 64 bits. All running ones are lower.
    pub next_xid: u64,
    /// The round (see [`Ended::backends_rounds`]) after whose end nothing is left that now runs in any backend.
    pub backends_round: u64,
}

/// The transactions and rounds that have ended.
#[derive(Clone, Copy, Debug)]
pub struct Ended {
    /// The lowest top-level transaction id that a backend has, or the next one if no backend has any. Prepared
    /// transactions do not count, because no backend continues them.
    pub oldest_running_xid: u64,
    /// How many rounds over all backends are complete. Each round begins after the previous one and ends when
    /// everything that ran at its beginning has ended.
    pub backends_rounds: u64,
}

/// The server and the files around the table.
pub trait Surroundings {
    fn now(&self) -> Tick;
    fn ended(&self) -> Ended;
    /// Returns the end of the last record that was inserted.
    fn insert_lsn(&self) -> Lsn;
    /// Whether the relation has an init fork.
    fn is_unlogged(&self, rel: RelFileNode) -> bool;
    /// Frees the disk space of blocks of one chunk. Returns false if that is not possible.
    fn punch(&self, fork: RelFork, blocks: Range<u32>) -> bool;
}
