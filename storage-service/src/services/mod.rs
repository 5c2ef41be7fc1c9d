//! The node's services: wire messages in, calls to segment and derived state, wire messages out.
//!
//! Each request is checked for its permission before its segment is looked up. Wire types stop here.

mod admin;
mod append_connection;
mod append_stream;
mod clone;
mod copy_pace;
mod follow;
mod follow_archive;
mod health;
mod hold;
pub(crate) mod import;
mod name_locks;
mod pages;
mod peer;
mod read_gate;
mod restore;
mod segment;
mod slots;
mod snapshot;
mod state;
mod status;
mod succession;
mod values;
mod wal;

pub use admin::AdminService;
pub use append_connection::serve_appends;
pub use pages::PagesService;
pub use peer::PeerService;
pub use segment::SegmentService;
pub use slots::SlotsService;
pub use snapshot::serve_snapshot;
pub use state::StateService;
pub use succession::SuccessionService;
pub(crate) use values::ValuesService;
pub use wal::WalService;
