//! Filling a directory with a volume's content.

mod build;
mod clear;
mod opening;
mod private_tablespace;
mod reconcile;
pub mod slru_placeholders;
mod state_files;
mod wal_files;

pub use build::{Builder, Built, Files, TablespacePlace, make_private_tablespace, make_readable};
pub use clear::{
    Keep, OldFiles, available_bytes, clear, empty_wal, make_directories, read_directory, remove_set_aside,
    remove_tree, unlink_tablespaces,
};
pub use opening::{Opening, unix_time};
pub(crate) use state_files::{origins_from_file, without_crc};
pub use wal_files::write_wal;
