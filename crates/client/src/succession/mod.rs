//! Carries the messages of `quorum::succession`, which has the rules.
//!
//! * [`Announcer`]: for the servers of a volume
//! * [`ServerList`]: for tools

mod announcer;
mod server_list;

use std::time::Duration;

use proto::v1;
use quorum::Monotonic;
use quorum::succession::Outlook;
use rustix::time::{ClockId, clock_gettime};

pub use announcer::Announcer;
pub use server_list::{NoQuorum, RunningServers, ServerList};

use crate::CallError;
use crate::error::within;

/// How long to wait for an answer.
const PATIENCE: Duration = Duration::from_secs(3);

/// Reads the clock for leases. It is the same in all processes of a machine, and goes on while the machine is suspended.
pub fn lease_clock() -> Monotonic {
    Monotonic(Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default())
}

async fn outlook_of(
    call: impl Future<Output = Result<tonic::Response<v1::OutlookReply>, tonic::Status>>,
) -> Result<Outlook, CallError> {
    let mut reply = within(PATIENCE, call).await?;
    match reply.refused.take() {
        Some(refused) => Err(CallError::refusal(refused)),
        None => Ok(reply.try_into()?),
    }
}
