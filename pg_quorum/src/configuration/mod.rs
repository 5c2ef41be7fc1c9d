//! Parameters, access rules and statistics in the volume. The rules of merging are in `pgdata::configuration`.
//!
//! The server reads `pg_quorum/volume.conf`, which has the inherited parameters and then includes `postgresql.conf`. One `Exchange`
//! at a time brings that file and the volume up to date:
//!
//! | when | in which process | module |
//! | --- | --- | --- |
//! | before shared memory is sized | the postmaster | `start` |
//! | at the end of an attach | its child | `exchange` |
//! | after a reload, and when the volume has a newer version | the link worker | `watch` |
//! | after `ALTER SYSTEM` on the writer | the session | `alter_system` |
//!
//! No failure here stops a server or delays a commit.

mod alter_system;
mod exchange;
mod local_files;
mod nodes;
mod start;
pub mod statistics;
mod watch;
pub mod working_set;

pub use alter_system::after_alter_system;
pub use exchange::{Role, after_attach};
pub use start::{inherit, note_started};
pub use watch::{differences, pending_restart, watch};
