//! The reports on the volume's followers, and its bound on loss, for `quorum.followers`.

use std::time::Duration;

use client::lease_clock;
use quorum::follow::{FollowerListing, LossBound, MAX_FOLLOWERS};
use quorum::succession::Outlooks;
use serde::{Deserialize, Serialize};
use types::{Lsn, VolumeId};

use super::{SharedState, SharedText};

/// The longest name or message in a row.
const MAX_TEXT_BYTES: usize = 512;
/// The most rows to keep, and room for them as JSON, which may double a text.
const MAX_ROWS: usize = 2 * MAX_FOLLOWERS;
const LIST_BYTES: usize = MAX_ROWS * 5 * MAX_TEXT_BYTES;

/// One follower, as its relay has reported it.
#[derive(Debug, Serialize, Deserialize)]
pub struct FollowerRow {
    pub name: String,
    pub volume: VolumeId,
    pub state: String,
    pub lag_bytes: u64,
    pub lag: Duration,
    pub message: String,
}

impl FollowerRow {
    /// `vdl` is this server's, which tells how far the follower of a silent relay has fallen behind.
    fn of(listing: &FollowerListing, vdl: Lsn) -> FollowerRow {
        let report = &listing.report;
        let bounded =
            |text: &str| text[..text.floor_char_boundary(MAX_TEXT_BYTES)].replace(char::is_control, " ");
        let (source_vdl, message) = match listing.is_current() {
            true => (report.source_vdl, bounded(&report.message)),
            false => (
                report.source_vdl.max(vdl),
                format!("its relay has not reported for {} s", listing.age.as_secs()),
            ),
        };
        FollowerRow {
            name: bounded(&report.name),
            volume: report.volume,
            state: listing.state_name().to_owned(),
            lag_bytes: source_vdl.bytes_since(report.vdl),
            lag: listing.lag(),
            message,
        }
    }
}

/// All zeros is its initial state. Only one thread may publish each part.
#[derive(Debug)]
pub struct SharedFollowers {
    rows: SharedText<LIST_BYTES>,
    bound: SharedText<128>,
}

impl SharedFollowers {
    /// Returns the followers of this server's volume, and that volume itself if it is a follower.
    pub fn rows(&self) -> Vec<FollowerRow> {
        serde_json::from_str(&self.rows.get()).unwrap_or_default()
    }

    /// Returns the bound that this server applies. A replica applies none.
    pub fn bound(&self) -> Option<LossBound> {
        let bound = serde_json::from_str::<Option<_>>(&self.bound.get()).ok()?;
        bound.map(|(follower, max_loss)| LossBound { follower, max_loss })
    }

    pub fn publish_bound(&self, bound: Option<LossBound>) {
        let bound = bound.map(|bound| (bound.follower, bound.max_loss));
        self.bound.set(&serde_json::to_string(&bound).unwrap_or_default());
    }
}

impl SharedState {
    pub fn publish_followers(&self, outlooks: &Outlooks) {
        let (now, own) = (lease_clock(), self.volume.get().parse().ok().map(VolumeId));
        let (source, listings) = (outlooks.source(now), outlooks.followers(now));
        let current = listings.iter().filter(|FollowerListing { report, .. }| {
            Some(report.source) == own || (Some(report.volume), Some(report.source)) == (own, source)
        });
        let rows = Vec::from_iter(
            current
                .take(MAX_ROWS)
                .map(|listing| FollowerRow::of(listing, self.vdl())),
        );
        self.followers
            .rows
            .set(&serde_json::to_string(&rows).unwrap_or_default());
    }
}
