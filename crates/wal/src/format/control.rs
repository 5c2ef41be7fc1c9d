//! Offsets of the fields of `pg_control` (`ControlFileData`, `catalog/pg_control.h`, 15.18).

use std::ops::Range;

/// `PG_CONTROL_FILE_SIZE`: the data, then zeros.
pub(crate) const FILE_BYTES: usize = 8192;

pub(crate) const SYSTEM_IDENTIFIER: usize = 0;
pub(crate) const CONTROL_VERSION_AT: usize = 8;
pub(crate) const CATALOG_VERSION_AT: usize = 12;
pub(crate) const STATE: usize = 16;
/// Our own byte, in the padding before the time. `initdb` clears it, and the server keeps it.
pub(crate) const IS_OF_AARCH64: usize = 20;
pub(crate) const TIME: usize = 24;
pub(crate) const CHECKPOINT: usize = 32;
pub(crate) const CHECKPOINT_COPY: usize = 40;
pub(crate) const UNLOGGED_LSN: usize = 128;
/// minRecoveryPoint u64, its timeline u32, backupStartPoint u64, backupEndPoint u64, backupEndRequired bool.
pub(crate) const RECOVERY: Range<usize> = 136..169;
pub(crate) const MIN_RECOVERY_POINT: usize = 136;
pub(crate) const MIN_RECOVERY_TIMELINE: usize = 144;
pub(crate) const WAL_LEVEL: usize = 172;
pub(crate) const WAL_LOG_HINTS: usize = 176;
pub(crate) const MAX_CONNECTIONS: usize = 180;
pub(crate) const MAX_WORKER_PROCESSES: usize = 184;
pub(crate) const MAX_WAL_SENDERS: usize = 188;
pub(crate) const MAX_PREPARED_TRANSACTIONS: usize = 192;
pub(crate) const MAX_LOCKS_PER_TRANSACTION: usize = 196;
pub(crate) const TRACK_COMMIT_TIMESTAMP: usize = 200;
pub(crate) const BLOCK_BYTES: usize = 216;
pub(crate) const RELATION_SEGMENT_BLOCKS: usize = 220;
pub(crate) const WAL_BLOCK_BYTES: usize = 224;
pub(crate) const WAL_SEGMENT_BYTES: usize = 228;
pub(crate) const CHECKSUM_VERSION: usize = 252;
