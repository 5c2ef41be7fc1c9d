//! The processes that `quorumctl follower` stands for. Each function gets the volume that it is about, and the other one.

use std::time::Duration;

use client::{ClientConfig, HeldVolume, Relay, RoleError, Switchover};
use quorum::follow::{FollowerState, LossBound, Taker, demoted};
use testkit::Random;
use tokio::time::sleep;
use types::{Lineage, Lsn, Replication, ShareCount, SourceVolume};

use crate::compute::log_progress;
use crate::kernel::Region;
use crate::{ledger, world};

const POLL: Duration = Duration::from_millis(500);
/// The longest time until the relay of a primary checks the role again.
const RELAY_PAUSE: Duration = Duration::from_secs(4);

/// Both configurations name their volume.
#[derive(Clone)]
pub struct Pair {
    pub region: Region,
    pub own: ClientConfig,
    pub other: ClientConfig,
}

/// A command that makes a volume the primary.
#[derive(Clone, Copy, Debug)]
pub enum Command {
    Switchover,
    Promote,
}

impl Pair {
    /// Makes the volume follow the other one. One that `is_new` has the same import and no log. Returns the end of its log.
    pub async fn follow(&self, is_new: bool) -> Result<Lsn, RoleError> {
        let owner = HeldVolume::owner("an operator".to_owned());
        let mut held = HeldVolume::take(&self.own, &owner, Taker::Tool, true).await?;
        let volume = self.other.volume.expect("it is named");
        let nodes = self.other.nodes.clone();
        let role = demoted(&held.attachment, SourceVolume { volume, nodes });
        let lineage = if is_new {
            Lineage::first(volume)
        } else {
            role.lineage.clone()
        };
        held.settle(Replication { lineage, ..role }).await?;
        let end = held.attachment.vdl;
        held.release().await;
        Ok(end)
    }

    /// Makes the volume's commits wait for the other one.
    pub async fn forbid_loss(&self) {
        let bound = LossBound {
            follower: self.other.volume.expect("it is named"),
            max_loss: Duration::ZERO,
        };
        let saved = client::set_loss_bound(&self.own, Some(bound)).await;
        saved.expect("enough nodes answer");
    }

    pub async fn relay(self, replace_after: Duration, mut random: Random) {
        let relay = Relay {
            follower: self.own,
            source: self.other,
            owner: HeldVolume::owner("a relay".to_owned()),
            replace_after: Some(replace_after),
        };
        loop {
            relay.run(std::future::pending(), &log_progress).await;
            sleep(random.up_to(RELAY_PAUSE)).await;
        }
    }

    pub async fn make_primary(&self, command: Command) -> Result<(), RoleError> {
        let owner = HeldVolume::owner("an operator".to_owned());
        if Switchover::is_primary(&self.own, &owner).await? {
            return Ok(());
        }
        // The simulated servers read no announcements.
        let set_draining =
            |is_draining| ledger::with(|ledger| ledger.volume(self.region.other()).is_draining = is_draining);
        let progress = |line: &str| {
            log_progress(line);
            set_draining(line.starts_with("ending the sessions"));
        };
        let switchover = Switchover {
            follower: &self.own,
            source: &self.other,
            owner,
            progress: &progress,
        };
        let promotion = match command {
            Command::Switchover => switchover.run().await,
            Command::Promote => switchover.promote().await,
        };
        set_draining(false);
        promotion.map(|promotion| tracing::info!("{promotion:?}"))
    }

    /// Returns the LSN of the volume's promotion, if that has not fenced the source.
    pub async fn fork(&self) -> Option<Lsn> {
        loop {
            if let Ok(volume) = client::observe_volume(&self.own).await {
                return volume.membership.replication?.forced_at;
            }
            sleep(POLL).await;
        }
    }

    /// Returns when each member has the right pages as of `end`.
    pub async fn until_complete(&self, end: Lsn) {
        while !client::observe_volume(&self.own)
            .await
            .is_ok_and(|volume| world::is_complete(&volume.membership, end, ShareCount::ONE))
        {
            sleep(POLL).await;
        }
    }

    pub async fn until_diverged(&self) {
        loop {
            let located = client::locate_volume(&self.own).await.ok();
            let listing = located.and_then(|located| located.relay_report());
            if listing.is_some_and(|listing| listing.report.state == FollowerState::Diverged) {
                return;
            }
            sleep(POLL).await;
        }
    }
}
