//! The link: this server's only way to the storage nodes.
//!
//! * [`shipping`]: WAL goes to the nodes, and the VDL comes back
//! * [`pacing`]: how long batches and sessions wait
//! * [`reading`]: pages come from the nodes
//! * [`watching`]: periodic checks, with their warnings and status
//! * [`succession`]: leases, claims and changes of role
//! * [`lookups`]: the addresses of nodes that have host names
//! * [`replica`]: a replica's main thread, in place of shipping
//! * [`slots`], [`slru_files`], [`log_check`], [`node_log`], [`without_worker`]: requests that other processes send themselves

pub mod log_check;
pub mod lookups;
pub mod node_log;
pub mod pacing;
mod reading;
mod replica;
mod run;
mod settings;
mod shipping;
mod slots;
mod slru_files;
mod succession;
mod watching;
mod without_worker;

pub use run::run;
pub use settings::LinkSettings;
pub use slots::{drop_slot, save_slot};
pub use slru_files::fetch_slru_file;
pub use without_worker::{ask_unchanged_without_worker, fetch_without_worker, ship_without_worker};
