//! The parent of a supervised PostgreSQL server. It prepares a data directory, starts and stops the server, and reports. It never
//! forces a takeover, and does not restart a server that has run.
//!
//! The agent works in its *home*, a directory that only the compute's account can enter. All paths are relative to it, so the
//! home's own path needs no quoting and may be too long for a socket.
//!
//! * [`messages`], [`protocol`]: the interface to the supervisor
//! * `serve`, [`pod`]: receive its requests, on its machine or in a pod
//! * `requests`, `handover`: carry them out
//! * `lifecycle`: the start, its retries, and the stop
//! * `directory`: the data directory and its configuration
//! * `server`: the running server
//! * `jobs`: imports, exports, upgrades and checks, which run PostgreSQL's programs
//! * [`cache`]: the home of a compute that has ended
//! * [`log`], [`process`]: the database's log, and processes in `/proc`

pub mod cache;
mod directory;
mod handover;
#[doc(hidden)]
pub mod jobs;
mod lifecycle;
pub mod log;
pub mod messages;
pub mod pod;
pub mod process;
pub mod protocol;
mod requests;
mod serve;
mod server;
mod status;

#[doc(hidden)]
pub use directory::fetch_wal;
#[doc(hidden)]
pub use directory::sizing::parameters as parameters_of_policy;
pub use serve::serve;
