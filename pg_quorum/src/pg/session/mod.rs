//! The state of sessions: connections, transactions, locks, parse trees, interrupts and wait events.

pub mod connection;
pub mod interrupts;
pub mod locks;
pub mod login_check;
pub mod nodes;
pub mod session_signal;
pub mod snapshot;
pub mod statement_totals;
pub mod transactions;
pub mod wait_event;
