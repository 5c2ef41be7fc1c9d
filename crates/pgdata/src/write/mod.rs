//! Filling a directory with a volume's content.

mod build;
mod clear;
mod opening;
mod private_tablespace;
mod reconcile;
mod recorded_locations;
pub mod slru_placeholders;
mod state_files;
mod wal_files;

pub use build::{Builder, Built, Files, TablespacePlace, make_private_tablespace, make_readable};
pub use clear::{
    Keep, OldFiles, available_bytes, clear, empty_wal, make_directories, read_directory, remove_set_aside,
    remove_tree, unlink_tablespaces,
};
pub use opening::{Opening, unix_time};
pub use recorded_locations::tablespace_obstacles;
pub(crate) use state_files::{origins_from_file, without_crc};
pub use wal_files::write_wal;
