//! Group commit and throttling: how long a batch waits for more commits, and when sessions that write WAL must wait.

pub mod backpressure;
pub mod bulk_pace;
pub(super) mod commit_delay;
pub mod full_storage;
mod lateness;
pub mod log_limits;
pub mod promptness;
pub mod urgency;
