//! What makes a directory a compute of a volume: who it is, the attachment it runs under, and what keeps others away.

mod attachment_file;
mod contents;
mod force;
mod identity;
mod legacy;
mod presence_table;
mod role;
mod tablespace_mark;
mod tripwire;
mod unlogged;

pub use attachment_file::{load_attachment, save_attachment, update_attachment, was_attached};
pub use contents::{DirectoryContents, ImportNote};
pub use force::{clear_force, is_forced, request_force};
pub use identity::ComputeIdentity;
pub use legacy::LegacyDirectory;
pub use presence_table::{PRESENCE_TABLE_DIRECTORY, PRESENCE_TABLE_PREFIX, presence_table_path};
pub use role::{become_replica, become_writer, starts_as_replica};
pub use tablespace_mark::mark_tablespace;
pub(crate) use tablespace_mark::{is_marked, unlink_former_user};
pub use tripwire::place_tripwire;
pub use unlogged::UnloggedFiles;
