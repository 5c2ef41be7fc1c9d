//! Everything that makes a PGDATA directory a compute of a volume: its identity, the attachment that the server runs
//! under, the one-shot order to take the volume by force, and the tripwire that keeps a server without the library from
//! starting in it.
//!
//! ```text
//! PGDATA/backup_label             the tripwire
//! PGDATA/pg_quorum/compute.json   the identity by which the volume knows this directory
//! PGDATA/pg_quorum/attach.json    the running epoch, written by attach, read by the link worker
//! PGDATA/pg_quorum/import.json    the state of the cluster that is being imported
//! PGDATA/pg_quorum/configuration.json, volume.conf   the parameters and access rules of the volume
//! PGDATA/pg_quorum/unlogged.json  the files of unlogged relations that a clean stop has synced
//! PGDATA/pg_quorum/force          one-shot: the next attach takes the volume by force
//! PGDATA/pg_quorum/set_aside/     files of earlier runs that are being removed
//! PGDATA/pg_quorum/tablespaces/   the tablespaces of a replica, unless they have another disk
//! ```
//!
//! [`Builder`], [`wal_files`] and [`Opening`] fill a directory with a volume's content.

mod compute;
pub mod configuration;
mod create;
mod durable_file;
mod failure;
mod file_systems;
mod layout;
mod parallel;
mod read;
mod slots;
mod v15;
mod v17;
mod v18;
mod version;
mod write;

pub use compute::{
    ComputeIdentity, DirectoryContents, ImportNote, LegacyDirectory, PRESENCE_TABLE_DIRECTORY,
    PRESENCE_TABLE_PREFIX, UnloggedFiles, become_replica, become_writer, clear_force, is_forced,
    load_attachment, mark_tablespace, place_tripwire, presence_table_path, request_force, save_attachment,
    starts_as_replica, update_attachment, was_attached,
};
pub use create::{
    AuthMethod, Inheritance, NewDirectory, NewDirectoryError, OrdinaryDirectory, ReplicaSettings,
    create_directory, give_away,
};
pub use durable_file::{identity_of, write_atomically, write_durably};
pub use failure::{Failure, Result};
pub use file_systems::FileSystems;
pub use layout::{
    BLOCKS_PER_FILE, DEFAULT_TABLESPACE, GLOBAL_TABLESPACE, Layout, RelationFileName, SLRU_PAGES_PER_FILE,
    parse_number, parse_relation_file_name,
};
pub use read::{
    RelationName, StoppedCluster, class_catalog, for_each_fork, measure, stopped_cluster, user_file_numbers,
    walk,
};
pub use slots::{SLOTS_DIRECTORY, is_slot_name, read_slot, read_slots, rebuild_mappings, write_slots};
pub use write::{
    Builder, Built, Files, Keep, OldFiles, Opening, TablespacePlace, available_bytes, clear, empty_wal,
    make_directories, make_private_tablespace, make_readable, read_directory, remove_set_aside, remove_tree,
    slru_placeholders, tablespace_obstacles, unix_time, unlink_tablespaces, write_wal,
};

/// The directory in PGDATA that holds pg_quorum's own files.
pub const OWN_DIRECTORY: &str = "pg_quorum";

/// A file of PGDATA that cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum PgdataError {
    #[error("{path}: {source}")]
    Io {
        path: std::path::PathBuf,
        source: std::io::Error,
    },
    #[error("{path} is damaged: {source}")]
    Damaged {
        path: std::path::PathBuf,
        source: serde_json::Error,
    },
}

impl PgdataError {
    fn io(path: &std::path::Path) -> impl FnOnce(std::io::Error) -> PgdataError {
        let path = path.to_owned();
        move |source| PgdataError::Io { path, source }
    }
}

/// A file in the data directory, with which an agent keeps temporary and unlogged tables from growing.
#[doc(hidden)]
pub const OVER_DISK_BUDGET: &str = "pg_quorum/over-disk-budget";
/// The lowest ID of the accounts that a supervisor creates for databases.
#[doc(hidden)]
pub const FIRST_DATABASE_USER: u32 = 2_001_000_000;
