//! The few messages of PostgreSQL's protocol that the gateway reads or writes.
//!
//! The fuzzers compile this module alone, so it uses only the standard library.

mod login;
mod prepared;
mod refusal;
mod startup;

pub use login::{LoginEvent, LoginScanner, authentication, message};
pub use prepared::NamedStatementScanner;
pub use refusal::{Refusal, sqlstate};
pub use startup::{CancelKey, MAX_PACKET_BYTES, Packet, Startup};
