//! Reading a stopped cluster's directory: the content of a volume's base.

mod relation_names;
mod stopped_cluster;
mod wal_files;
mod walk;

pub use relation_names::{RelationName, class_catalog, user_file_numbers};
pub use stopped_cluster::{StoppedCluster, stopped_cluster};
pub(crate) use wal_files::for_each_wal_piece;
pub(crate) use walk::database_directories;
pub use walk::{for_each_fork, measure, walk};
