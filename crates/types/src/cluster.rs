//! Facts that a volume must know about the PostgreSQL cluster whose pages it keeps.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{Lsn, Owner, PgMajor, VolumeId};

/// The system identifiers of clones and restored volumes, by which their servers know to hold back workers. `initdb` would have
/// chosen these between 1987 and 2004. Copies that a release before 0.3.0 has made are above the range.
#[doc(hidden)]
pub const COPY_IDENTIFIERS: std::ops::Range<u64> = 1 << 61..1 << 62;

/// A complete copy of a cluster's contents at an LSN, from which a volume's log starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Base {
    /// Generated for each import attempt, so that parts of two attempts are never mistaken for one complete base.
    pub id: Uuid,
    /// End of the last record that the pages contain.
    pub lsn: Lsn,
}

/// Facts about a cluster that no WAL record changes. They are taken from `pg_control` at the import.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterFacts {
    /// `ControlFileData.system_identifier`.
    pub system_identifier: u64,
    /// The timeline of all WAL from the base on.
    pub timeline: u32,
    /// Size of a WAL segment file in bytes: see [`is_wal_segment_size`]. Positions are computed from it.
    pub wal_segment_bytes: u32,
    /// Whether pages have checksums (`data_checksum_version` is not zero).
    pub data_checksums: bool,
    /// `PG_CONTROL_VERSION` of the server, 1300 for PostgreSQL 13 to 16.
    pub pg_control_version: u32,
    /// `CATALOG_VERSION_NO` of the server.
    pub catalog_version: u32,
    /// Determines how the cluster's WAL and files are read.
    pub pg_major: PgMajor,
}

/// What a new compute directory needs to know about a volume.
#[derive(Clone, Debug)]
pub struct VolumeControl {
    pub volume: VolumeId,
    pub facts: ClusterFacts,
    /// 8192 bytes, as a cleanly stopped server would leave it.
    pub control_file: Bytes,
    /// The owner that holds the volume or held it last.
    pub owner: Option<Owner>,
}

/// Whether a server can have WAL segments of this size (`IsValidWalSegSize`): a power of two from 1 MB to 1 GB.
pub const fn is_wal_segment_size(bytes: u32) -> bool {
    bytes.is_power_of_two() && bytes >= 1 << 20 && bytes <= 1 << 30
}
