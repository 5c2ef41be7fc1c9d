//! Rounds over all backends, which show when everything that ran at one moment has ended.
//!
//! A page that is written during a round may have been changed by something that began after the round did. The next
//! round begins after the write, so what the page awaits has ended when that round is complete.

use crate::pg::session::transactions::{LocalTransaction, is_running, local_transactions};
use crate::shared::SharedState;

#[derive(Debug, Default)]
pub struct BackendsRounds {
    /// What ran at the beginning of the current round and is still running. `None`: no round has begun.
    waiting_for: Option<Vec<LocalTransaction>>,
}

impl BackendsRounds {
    /// Checks what has ended, and begins the next round when nothing is left. One process calls this regularly.
    pub fn look(&mut self, state: &SharedState) {
        if let Some(waiting_for) = &mut self.waiting_for {
            waiting_for.retain(|transaction| is_running(*transaction));
            if !waiting_for.is_empty() {
                return;
            }
            state.complete_backends_round();
        }
        self.waiting_for = Some(local_transactions());
    }
}
