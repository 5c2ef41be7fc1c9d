//! The signed header with which a gateway passes a client on to a server.
//!
//! ```text
//!  gateway ── Header, signed with the database's Key ──► server
//!          ◄─────────────── Answer (one byte) ──────────
//!          ◄──── PostgreSQL's protocol, TLS included ───►
//! ```

mod answer;
mod header;
mod key;
mod probe;

pub use answer::Answer;
#[doc(hidden)]
pub use header::Purpose;
pub use header::{DecodeError, FIRST_BYTE, Header, MAX_AGE, MAX_BYTES, MAX_CERTIFICATE_BYTES, read};
pub use key::{InvalidKey, Key};
#[doc(hidden)]
pub use probe::{Obstacle, ProbeAnswer};
