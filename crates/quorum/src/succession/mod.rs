//! Succession: which replica becomes the writer, and when.
//!
//! Every server of a volume announces itself to all segments several times a second. Each segment answers with its
//! [`Outlook`]: the writer's lease, and the servers that have announced themselves. The servers decide from these answers,
//! and never talk to each other about it.
//!
//! ```text
//!  failover   lease over at a write quorum ─▶ wait for the turn ─▶ claim ─┐
//!                                                                         ├─▶ a write quorum has no lease ─▶ take
//!  handover   order ─▶ planned claim ─▶ the writer gives its lease up ────┘   and no other claim
//! ```
//!
//! * [`Registry`]: what a segment remembers, in memory only
//! * [`Outlooks`]: the answers that a server has, and what follows from them for a writer
//! * [`Candidate`]: the decisions of a replica
//! * [`Readiness`]: whether the volume has a fit successor
//!
//! A replica that decides to take the volume does so as any server does, without force ([`crate::writer`]). So a wrong
//! decision costs time and sessions, but never data.

mod candidate;
mod details;
mod fitness;
mod outlooks;
mod registry;
mod report;

pub use candidate::{Candidate, Decision};
pub use details::{STANDBY_LIMITS, ServerDetails, ServerSetup};
pub use fitness::{Readiness, is_loopback};
pub use outlooks::{Outlook, Outlooks};
pub use registry::{Listing, MAX_SERVERS, Registry};
pub use report::{Announcement, Claim, MAX_HOST_BYTES, MAX_NAME_BYTES, ServerReport, ServerState};
