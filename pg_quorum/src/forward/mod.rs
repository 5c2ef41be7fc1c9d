//! Write forwarding: a replica's session runs the transactions that write in its *companion*, a session on the writer.
//!
//! ```text
//!   client            replica                                   companion
//!   INSERT …  ──────▶ parse, plan ── BEGIN, settings, INSERT ─▶ runs it
//!                                 ◀─ rows, changed settings ───
//!                     PRE_COMMIT  ── COMMIT ──────────────────▶ commits
//!                                 ◀─ outcome, durable LSN ─────
//!             ◀────── releases its locks, and waits for replay
//! ```
//!
//! The replica parses every statement, and keeps the client's protocol state: portals, prepared statements, savepoint names,
//! the transaction block. The companion mirrors the local transaction: it commits before it, and rolls back when it does.
//! A transaction moves to the writer at most once, and no statement is ever repeated.
//!
//! On the replica, [`routing`] decides where a statement runs, [`session`] runs it there, and [`replay`] lets the session read
//! its writes. [`writer`] is the companion's side. [`refusal`] raises the errors for the rest, on both sides.

mod companion;
pub mod login;
mod mirror;
pub mod protocol;
pub mod refusal;
pub mod replay;
pub mod routing;
pub mod session;
pub mod statement;
mod upstream;
pub mod writer;
