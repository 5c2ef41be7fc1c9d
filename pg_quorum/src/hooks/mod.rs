//! Where PostgreSQL calls this library: each file is one set of functions that stand in the place of the server's own, or in
//! one of its hooks.
//!
//! [`start`] installs them.
#![allow(unsafe_code)] // PostgreSQL calls with raw pointers

mod activity;
mod admission;
mod agent_role;
mod answers;
mod backpressure;
mod databases;
mod death_signal;
mod early_stop;
mod files;
mod forward;
mod full_disk;
mod full_storage;
mod gateway;
mod index_scans;
mod libraries;
mod masks;
mod node_receiver;
mod origin;
mod outbound;
mod pooling;
mod promotion;
mod quota;
mod redo;
mod remote_apply;
mod sites;
mod slots;
mod slru;
mod smgr;
mod sorted_builds;
mod sparse_copy;
mod standby_replies;
mod start;
mod statements;
mod stream_origin;
mod subscriptions;
mod upstream;
mod utility;
mod versions;
mod wakeup;
mod wal_files;
mod wal_sender;
mod workers;
mod xact;

pub use start::init;
