//! The domain's vocabulary as types.
//!
//! Everything that crosses a crate boundary has one of these types: no bare `u64` stands for a position, an epoch or a
//! page. The crate contains no I/O, no protocol and no PostgreSQL record layout.

mod archive;
mod cluster;
mod content;
mod epoch;
mod identity;
mod lsn;
mod membership;
mod page;
mod pg_major;
mod renaming;
mod replication;
mod share;
mod volume_name;
mod wal_file;

pub use archive::{ArchiveReport, ArchiveSummary, ArchivedShare, ArchivedSnapshot, ShareListing};
#[doc(hidden)]
pub use cluster::COPY_IDENTIFIERS;
pub use cluster::{Base, ClusterFacts, VolumeControl, is_wal_segment_size};
pub use content::ContentItem;
pub use epoch::{Epoch, History, HistoryEntry, HistoryError, HistoryRest};
pub use identity::{AzName, ComputeId, NodeName, Owner, SegmentId, VolumeId};
pub use lsn::{Lsn, ParseLsnError};
pub use membership::{Membership, SegmentMember, Way};
pub use page::{
    BLOCK_SIZE, DatabaseKey, ForkNumber, PAGE_KEY_BYTES, PageKey, RelFileNode, RelFork, SlruKind,
};
pub use pg_major::{PgMajor, UnsupportedMajor};
pub use renaming::Renaming;
pub use replication::{Lineage, Replication, SourceVolume};
pub use share::{InvalidShare, STRIPE_BLOCKS, Share, ShareCount};
pub use volume_name::{InvalidVolumeName, VolumeName};
pub use wal_file::{wal_file_name, wal_file_start};
