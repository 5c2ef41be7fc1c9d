//! A session's wait until WAL is durable.

use std::time::{Duration, Instant};

use types::Lsn;

use super::{LogWait, SharedState, state};
use crate::pg::session::interrupts;
use crate::pg::xlog::wal::flush_inserted;

/// How often a wait processes all interrupts of its session.
const INTERRUPT_PERIOD: Duration = Duration::from_millis(500);

/// Waits until everything below `end` is durable. The session can be canceled during the wait. Returns false if the
/// deadline passes first.
pub fn wait_until_durable(end: Lsn, deadline: Option<Instant>) -> bool {
    wait_until(SharedState::vdl, end, deadline)
}

/// Waits likewise until the commits below `end` may be acknowledged.
pub fn wait_until_acknowledged(end: Lsn) {
    wait_until(SharedState::acknowledged, end, None);
}

fn wait_until(position: fn(&SharedState) -> Lsn, end: Lsn, deadline: Option<Instant>) -> bool {
    loop {
        let left = deadline.map_or(INTERRUPT_PERIOD, |deadline| {
            deadline
                .saturating_duration_since(Instant::now())
                .min(INTERRUPT_PERIOD)
        });
        match state().wait_until(|| position(state()) >= end, Some(left), &interrupts::may_leave) {
            LogWait::Reached => return true,
            LogWait::TimedOut if deadline.is_some_and(|deadline| deadline <= Instant::now()) => return false,
            LogWait::TimedOut | LogWait::Interrupted => {
                interrupts::process();
                // An LSN inside a record becomes durable only with the rest of the record.
                flush_inserted();
            }
        }
    }
}
