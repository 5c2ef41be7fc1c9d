//! The state of sessions: transactions, locks, parse trees, interrupts and wait events.

pub mod interrupts;
pub mod locks;
pub mod nodes;
pub mod session_signal;
pub mod snapshot;
pub mod transactions;
pub mod wait_event;
