//! Reports when commits wait for a follower because of the bound on loss, and how to end that.

use std::time::{Duration, Instant};

use quorum::follow::LossBound;
use types::Lsn;

use crate::shared::SharedState;

/// How long durable WAL may wait for the follower, with no commit released in the meantime, before that is reported.
const STALLED_AFTER: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct FollowerWatch {
    bound: Option<LossBound>,
    /// The position at which acknowledgements have stopped, and since when.
    stopped: Option<(Lsn, Instant)>,
    is_reported: bool,
}

impl FollowerWatch {
    /// Compares with the previous look. Logs and publishes a change.
    pub fn look(&mut self, state: &SharedState, bound: Option<LossBound>, now: Instant) {
        if std::mem::replace(&mut self.bound, bound) != bound {
            state.followers.publish_bound(bound);
            match bound {
                Some(LossBound { follower, max_loss }) => {
                    let seconds = max_loss.as_secs_f64();
                    pgrx::log!("pg_quorum: the loss is bounded to {seconds} s for the follower {follower}");
                }
                None => pgrx::log!("pg_quorum: the bound on loss is lifted"),
            }
        }
        let acknowledged = state.acknowledged();
        if let Some((_, since)) = self.stopped.take_if(|(at, _)| *at < acknowledged)
            && std::mem::take(&mut self.is_reported)
        {
            let lasted = now.saturating_duration_since(since).as_secs();
            pgrx::log!("pg_quorum: commits continue after waiting {lasted} s for the follower");
            if !state.quorum_lost() {
                state.link_message.set("");
            }
        }
        let Some(bound) = bound.filter(|_| acknowledged < state.vdl()) else {
            return;
        };
        let (_, since) = *self.stopped.get_or_insert((acknowledged, now));
        if now.saturating_duration_since(since) < STALLED_AFTER {
            return;
        }
        let message = format!(
            "commits wait for the follower {}, because the loss is bounded to {} s; to lift that, run: quorumctl --volume {} --nodes {} follower set --max-loss off",
            bound.follower,
            bound.max_loss.as_secs_f64(),
            state.volume.get(),
            crate::settings::nodes().join(",")
        );
        if !state.quorum_lost() {
            state.link_message.set(&message);
        }
        if !std::mem::replace(&mut self.is_reported, true) {
            pgrx::warning!("pg_quorum: {message}");
        }
    }

    /// Whether acknowledgements have stopped for long enough to be reported.
    pub fn is_stalled(&self) -> bool {
        self.is_reported
    }
}
