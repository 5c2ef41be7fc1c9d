//! The decisions of a database that has several sites, each of which can write. No I/O and no clock.
//!
//! A transaction runs at one site. At its commit, its changes and their keys go to the journal, which accepts or refuses them.
//! Each site applies the accepted entries in the journal's order.
//!
//! ```text
//!   session ── Request ──► Certifier ── Entry ──► the journal's WAL ──► each site's applier
//!      ▲  ◄──── Answer ───────┘                                               │
//!      └───────────────── its turn, if the session still waits ───────────────┘
//! ```
//!
//! The crate is internal to the extension. Only its byte format is an interface, between sites and their journal.
#![doc(hidden)]

mod applier;
mod bytes;
mod certifier;
mod change;
mod commit;
mod key;
mod message;
mod recent_keys;

pub use applier::{Confirmations, Gap, Step, next_step};
pub use bytes::{FormatError, Reader, put_bytes};
pub use certifier::{Certifier, FENCE_LEASE, RESERVATION};
pub use change::{Change, Changes, Mark, Statement, Table, WriteSet};
pub use commit::{Action, Commit, Observed, Outcome};
pub use key::{Key, KeyName, RowLock};
pub use message::{Answer, Contender, Content, Entry, Position, Proposal, Refusal, Request, Token};
