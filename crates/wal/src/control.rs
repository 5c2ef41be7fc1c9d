//! `pg_control`, read with all checks, and written as a clean shutdown would leave it.
//!
//! Bytes that this module does not interpret stay as they are.

use std::ops::Range;

use types::{BLOCK_SIZE, ClusterFacts, Lsn, PgMajor, is_wal_segment_size};

use crate::checkpoint::CheckpointState;
use crate::format::checkpoint::{CHECKPOINT_BYTES, Checkpoint};
use crate::format::control as at;
use crate::format::settings::Parameters;
use crate::format::{WAL_PAGE_BYTES, control::FILE_BYTES};
use crate::reader::Reader;
use crate::version::Version;

/// `FirstNormalUnloggedLSN`.
const FIRST_UNLOGGED_LSN: u64 = 1000;
/// `RELSEG_SIZE`: blocks in a file of a relation.
const RELATION_SEGMENT_BLOCKS: u32 = 131_072;

/// The reason why bytes are not a usable `pg_control`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ControlFileError {
    #[error("the control file is too short: it has {found} bytes")]
    TooShort { found: usize },
    #[error(
        "the control file is of an unsupported PostgreSQL version: control version {control_version}, catalog version \
         {catalog_version}"
    )]
    OtherVersion {
        control_version: u32,
        catalog_version: u32,
    },
    #[error("the control file is damaged: its checksum is {found:08X}, expected {expected:08X}")]
    BadChecksum { found: u32, expected: u32 },
    #[error("the server was built with {what} of {found}, but only {expected} is supported")]
    OtherBuild {
        what: &'static str,
        found: u32,
        expected: u32,
    },
    #[error("the control file is invalid: {problem}")]
    Invalid { problem: &'static str },
}

/// `DBState`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClusterState {
    Startup,
    ShutDown,
    ShutDownInRecovery,
    ShuttingDown,
    InCrashRecovery,
    InArchiveRecovery,
    InProduction,
}

impl ClusterState {
    const ALL: [ClusterState; 7] = [
        ClusterState::Startup,
        ClusterState::ShutDown,
        ClusterState::ShutDownInRecovery,
        ClusterState::ShuttingDown,
        ClusterState::InCrashRecovery,
        ClusterState::InArchiveRecovery,
        ClusterState::InProduction,
    ];
}

/// A cluster's control file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControlFile {
    /// Ends with the checksum, which covers everything before it.
    data: Vec<u8>,
    pg_major: PgMajor,
    state: ClusterState,
}

impl ControlFile {
    /// Reads `global/pg_control`.
    ///
    /// # Errors
    /// Another version or build of PostgreSQL, a checksum that differs, impossible values.
    pub fn parse(file: &[u8]) -> Result<ControlFile, ControlFileError> {
        let pg_major = find_version(file)?;
        let crc_at = Version::of(pg_major).control_crc_offset;
        let data = file
            .get(..crc_at + size_of::<u32>())
            .ok_or(ControlFileError::TooShort { found: file.len() })?;
        let word = |at: usize| u32::from_le_bytes([data[at], data[at + 1], data[at + 2], data[at + 3]]);
        let (found, expected) = (word(crc_at), crc32c::crc32c(&data[..crc_at]));
        if found != expected {
            return Err(ControlFileError::BadChecksum { found, expected });
        }
        for (what, at, expected) in [
            ("a page size", at::BLOCK_BYTES, BLOCK_SIZE as u32),
            ("a WAL page size", at::WAL_BLOCK_BYTES, WAL_PAGE_BYTES as u32),
            (
                "a relation file size in blocks",
                at::RELATION_SEGMENT_BLOCKS,
                RELATION_SEGMENT_BLOCKS,
            ),
        ] {
            if word(at) != expected {
                return Err(ControlFileError::OtherBuild {
                    what,
                    found: word(at),
                    expected,
                });
            }
        }
        let segment_bytes = word(at::WAL_SEGMENT_BYTES);
        if !is_wal_segment_size(segment_bytes) {
            return Err(ControlFileError::Invalid {
                problem: "a WAL segment size that is not a power of two from 1 MB to 1 GB",
            });
        }
        let state = usize::try_from(word(at::STATE))
            .ok()
            .and_then(|state| ClusterState::ALL.get(state).copied())
            .ok_or(ControlFileError::Invalid {
                problem: "an unknown cluster state",
            })?;
        Ok(ControlFile {
            data: data.to_vec(),
            pg_major,
            state,
        })
    }

    pub fn facts(&self) -> ClusterFacts {
        ClusterFacts {
            system_identifier: u64::from_le_bytes(self.array(at::SYSTEM_IDENTIFIER)),
            timeline: self.checkpoint().timeline,
            wal_segment_bytes: self.word(at::WAL_SEGMENT_BYTES),
            data_checksums: self.word(at::CHECKSUM_VERSION) != 0,
            pg_control_version: self.word(at::CONTROL_VERSION_AT),
            catalog_version: self.word(at::CATALOG_VERSION_AT),
            pg_major: self.pg_major,
        }
    }

    pub fn state(&self) -> ClusterState {
        self.state
    }

    /// Returns the start of the last checkpoint record.
    pub fn last_checkpoint(&self) -> Lsn {
        Lsn(u64::from_le_bytes(self.array(at::CHECKPOINT)))
    }

    /// Returns the checksum at the end of the file, which changes with the contents.
    pub fn checksum(&self) -> u32 {
        self.word(self.crc_offset())
    }

    /// Returns the contents of the last checkpoint record.
    pub fn checkpoint(&self) -> Checkpoint {
        let copy: [u8; CHECKPOINT_BYTES] = self.array(at::CHECKPOINT_COPY);
        Checkpoint::parse(&mut Reader::new(&copy, Lsn::INVALID, 0)).unwrap_or_default()
    }

    /// Returns the counter that unlogged relations use in place of LSNs. It is valid only after a clean shutdown.
    pub fn unlogged_lsn(&self) -> u64 {
        u64::from_le_bytes(self.array(at::UNLOGGED_LSN))
    }

    /// Sets the counter of unlogged relations, which continues from here because they were not reset.
    pub fn set_unlogged_lsn(&mut self, lsn: u64) {
        self.set(at::UNLOGGED_LSN, &lsn.to_le_bytes());
        self.set_crc();
    }

    /// Makes this the control file of another cluster with the same content.
    pub fn set_system_identifier(&mut self, identifier: u64) {
        self.set(at::SYSTEM_IDENTIFIER, &identifier.to_le_bytes());
        self.set_crc();
    }

    /// Whether the cluster has become a volume on AArch64. Other volumes are of x86-64.
    #[doc(hidden)]
    pub fn is_of_aarch64(&self) -> bool {
        self.data[at::IS_OF_AARCH64] == 1
    }

    #[doc(hidden)]
    pub fn set_aarch64(&mut self) {
        self.set(at::IS_OF_AARCH64, &[1]);
        self.set_crc();
    }

    /// Returns the settings that the log carries.
    pub fn parameters(&self) -> Parameters {
        Parameters {
            max_connections: self.int(at::MAX_CONNECTIONS),
            max_worker_processes: self.int(at::MAX_WORKER_PROCESSES),
            max_wal_senders: self.int(at::MAX_WAL_SENDERS),
            max_prepared_transactions: self.int(at::MAX_PREPARED_TRANSACTIONS),
            max_locks_per_transaction: self.int(at::MAX_LOCKS_PER_TRANSACTION),
            wal_level: self.int(at::WAL_LEVEL),
            wal_log_hints: self.data[at::WAL_LOG_HINTS] != 0,
            track_commit_timestamp: self.data[at::TRACK_COMMIT_TIMESTAMP] != 0,
        }
    }

    /// Returns the running state right after the last checkpoint record. It is exact after a clean shutdown.
    pub fn checkpoint_state(&self) -> CheckpointState {
        CheckpointState {
            checkpoint: self.checkpoint(),
            last_checkpoint: self.last_checkpoint(),
            parameters: self.parameters(),
        }
    }

    /// Marks the cluster as cleanly shut down. The last record is then a shutdown checkpoint that starts at `record`
    /// and contains `state`. Unlogged relations have been reset, and no recovery is in progress.
    pub fn set_shut_down_at(&mut self, state: &CheckpointState, record: Lsn) {
        let timeline = self.checkpoint().timeline;
        let checkpoint = Checkpoint {
            redo: record,
            timeline,
            previous_timeline: timeline,
            oldest_active_xid: 0,
            ..state.checkpoint
        };
        self.state = ClusterState::ShutDown;
        self.set(at::STATE, &(ClusterState::ShutDown as u32).to_le_bytes());
        self.set(at::TIME, &checkpoint.time.to_le_bytes());
        self.set(at::CHECKPOINT, &record.0.to_le_bytes());
        self.set(at::CHECKPOINT_COPY, &checkpoint.to_bytes());
        self.set(at::UNLOGGED_LSN, &FIRST_UNLOGGED_LSN.to_le_bytes());
        self.data[at::RECOVERY].fill(0);
        let parameters = &state.parameters;
        for (at, value) in [
            (at::MAX_CONNECTIONS, parameters.max_connections),
            (at::MAX_WORKER_PROCESSES, parameters.max_worker_processes),
            (at::MAX_WAL_SENDERS, parameters.max_wal_senders),
            (
                at::MAX_PREPARED_TRANSACTIONS,
                parameters.max_prepared_transactions,
            ),
            (
                at::MAX_LOCKS_PER_TRANSACTION,
                parameters.max_locks_per_transaction,
            ),
            (at::WAL_LEVEL, parameters.wal_level),
        ] {
            self.set(at, &value.to_le_bytes());
        }
        self.data[at::WAL_LOG_HINTS] = u8::from(parameters.wal_log_hints);
        self.data[at::TRACK_COMMIT_TIMESTAMP] = u8::from(parameters.track_commit_timestamp);
        self.set_crc();
    }

    /// Marks the cluster as a standby that was shut down. It starts at the last checkpoint, whose redo point is the start
    /// of `replay`, and accepts queries when it has replayed the log up to the end of `replay`.
    pub fn set_standby(&mut self, replay: Range<Lsn>) {
        let checkpoint = Checkpoint {
            redo: replay.start,
            ..self.checkpoint()
        };
        self.state = ClusterState::ShutDownInRecovery;
        self.set(at::STATE, &(self.state as u32).to_le_bytes());
        self.set(at::CHECKPOINT_COPY, &checkpoint.to_bytes());
        self.data[at::RECOVERY].fill(0);
        self.set(at::MIN_RECOVERY_POINT, &replay.end.0.to_le_bytes());
        self.set(at::MIN_RECOVERY_TIMELINE, &checkpoint.timeline.to_le_bytes());
        self.set_crc();
    }

    fn crc_offset(&self) -> usize {
        Version::of(self.pg_major).control_crc_offset
    }

    fn set_crc(&mut self) {
        let crc = crc32c::crc32c(&self.data[..self.crc_offset()]);
        self.set(self.crc_offset(), &crc.to_le_bytes());
    }

    /// Returns the whole file, 8192 bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut file = vec![0; FILE_BYTES];
        file[..self.data.len()].copy_from_slice(&self.data);
        file
    }

    fn set(&mut self, at: usize, bytes: &[u8]) {
        self.data[at..at + bytes.len()].copy_from_slice(bytes);
    }

    fn array<const N: usize>(&self, at: usize) -> [u8; N] {
        let mut bytes = [0; N];
        bytes.copy_from_slice(&self.data[at..at + N]);
        bytes
    }

    fn word(&self, at: usize) -> u32 {
        u32::from_le_bytes(self.array(at))
    }

    fn int(&self, at: usize) -> i32 {
        i32::from_le_bytes(self.array(at))
    }
}

/// Returns the major version that wrote a control file. The two numbers are at the same offsets in every version.
fn find_version(file: &[u8]) -> Result<PgMajor, ControlFileError> {
    let word = |at: usize| {
        let bytes = file.get(at..).and_then(<[u8]>::first_chunk);
        bytes
            .map(|bytes| u32::from_le_bytes(*bytes))
            .ok_or(ControlFileError::TooShort { found: file.len() })
    };
    let (control_version, catalog_version) = (word(at::CONTROL_VERSION_AT)?, word(at::CATALOG_VERSION_AT)?);
    let found = PgMajor::ALL.into_iter().find(|major| {
        let version = Version::of(*major);
        (version.control_version, version.catalog_version) == (control_version, catalog_version)
    });
    found.ok_or(ControlFileError::OtherVersion {
        control_version,
        catalog_version,
    })
}
