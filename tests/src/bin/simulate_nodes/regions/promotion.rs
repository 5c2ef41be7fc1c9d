//! A promotion, mostly behind a cut link. The old primary is then made a follower, without the rest of a rejoin.

use std::time::Duration;

use super::programs::Command;
use super::{Regions, Story};
use crate::kernel::{self, Link};
use crate::ledger;

/// The longest time for which servers write before and after the promotion.
const WRITING: Duration = Duration::from_secs(3);
/// The longest time for which to watch a follower that has diverged.
const WATCHING: Duration = Duration::from_secs(8);

impl Regions {
    /// Returns whether the old primary has diverged.
    pub(super) fn promote_and_rejoin(&mut self) -> bool {
        let (old, new) = (self.primary, self.primary.other());
        self.wait_up_to(WRITING);
        let is_cut = self.story != Story::Mixed || self.random.chance(70);
        tracing::info!("* promotion of {new:?}; is the link cut: {is_cut}");
        kernel::set_link(Link { is_cut, ..self.link });
        if self.random.chance(50) {
            let message = self.draw_message();
            self.kill_after(new, Command::Promote, message / 2);
        }
        self.repeat(new, Command::Promote, &[], false);
        ledger::count("promotions");
        self.wait_for_commit(new);
        self.wait_up_to(3 * WRITING);
        let fork = self.ask(new, "the fork is known", async |pair| pair.fork().await);
        let Some(fork) = fork else { return false };

        kernel::set_link(self.link);
        self.wait_up_to(WRITING);
        let end = self.ask(old, "the old primary follows", async |pair| {
            loop {
                match pair.follow(false).await {
                    Ok(end) => return end,
                    Err(error) => tracing::info!("cannot follow: {error}"),
                }
            }
        });
        if self.is_bounded {
            ledger::with(|ledger| ledger.check_nothing_lost_by(old));
            ledger::count("promotions under a bound");
        }
        if end <= fork {
            return false;
        }
        ledger::with(|ledger| ledger.volume(old).diverged_end = Some(end));
        self.ask(
            old,
            "the old primary reports that it has diverged",
            async |pair| {
                pair.until_diverged().await;
            },
        );
        ledger::count("followers diverged");
        self.wait_up_to(WATCHING);
        true
    }
}
