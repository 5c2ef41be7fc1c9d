//! The followers that a volume keeps in a [value](crate::values), so that it misses one that has gone silent.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use types::{Lsn, SourceVolume, VolumeId};

use super::report::{CURRENT_FOR, LISTED_FOR};
use super::{FollowerListing, FollowerReport, FollowerState, MAX_FOLLOWERS};

/// A volume that follows this one, or should: after a promotion, the former primary is one. The value is a list of these, in JSON.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KnownFollower {
    #[serde(flatten)]
    pub place: SourceVolume,
    /// Empty if it has none, or that is not known.
    pub name: String,
    /// The end of its log at a moment when it was heard, and that moment in seconds since 1970.
    pub vdl: Lsn,
    pub heard_at_s: u64,
}

impl KnownFollower {
    /// How often a running relay renews its entry.
    const RENEWAL_S: u64 = 600;

    /// Adds the follower, in place of its former entry and of a volume that it has replaced. Returns whether that is worth a save.
    pub fn enter(self, known: &mut Vec<KnownFollower>) -> bool {
        let is_current = |entry: &KnownFollower| {
            (&entry.place, &entry.name) == (&self.place, &self.name)
                && self.heard_at_s.abs_diff(entry.heard_at_s) < KnownFollower::RENEWAL_S
        };
        let is_replaced = |entry: &KnownFollower| {
            let shares_nodes = entry
                .place
                .nodes
                .iter()
                .any(|node| self.place.nodes.contains(node));
            entry.place.volume == self.place.volume
                || (!self.name.is_empty() && entry.name == self.name && shares_nodes)
        };
        let replaced = Vec::from_iter(known.extract_if(.., |entry| is_replaced(entry)));
        let is_news = !matches!(&replaced[..], [only] if is_current(only));
        known.truncate(MAX_FOLLOWERS - 1);
        known.push(self);
        is_news
    }

    /// Makes the listings of `volume` name exactly the known followers, and those whose relays are running.
    pub fn complete(
        listings: &mut Vec<FollowerListing>,
        volume: VolumeId,
        known: &[KnownFollower],
        now_s: u64,
    ) {
        let is_known = |follower| known.iter().any(|entry| entry.place.volume == follower);
        listings.retain(|listing| {
            let report = &listing.report;
            let is_kept = listing.is_current() || report.source != volume || !listing.may_write;
            is_kept || (is_known(report.volume) && listing.age < LISTED_FOR)
        });
        for entry in known {
            let is_listed = |listing: &FollowerListing| {
                (listing.report.volume, listing.report.source) == (entry.place.volume, volume)
            };
            if !listings.iter().any(is_listed) {
                listings.push(entry.listing(volume, now_s));
            }
        }
    }

    /// Returns a silent listing. Its age stays below the limit from which on tools leave a listing out.
    fn listing(&self, source: VolumeId, now_s: u64) -> FollowerListing {
        let silence = Duration::from_secs(now_s.saturating_sub(self.heard_at_s));
        let age = silence.clamp(CURRENT_FOR, LISTED_FOR.saturating_sub(CURRENT_FOR));
        FollowerListing {
            report: FollowerReport {
                volume: self.place.volume,
                name: self.name.clone(),
                source,
                state: FollowerState::Disconnected,
                message: String::new(),
                vdl: self.vdl,
                source_vdl: Lsn::INVALID,
                source_silence: Duration::ZERO,
                lag: silence.saturating_sub(age),
                writer: None,
            },
            age,
            may_write: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follower(name: &str, node: &str, heard_at_s: u64) -> KnownFollower {
        KnownFollower {
            place: SourceVolume {
                volume: VolumeId::random(),
                nodes: vec![node.to_owned()],
            },
            name: name.to_owned(),
            vdl: Lsn(8),
            heard_at_s,
        }
    }

    #[test]
    fn a_follower_replaces_only_itself_and_its_namesake_on_the_same_nodes() {
        let (west, north, mut known) = (follower("shop", "w:1", 0), follower("shop", "n:1", 0), Vec::new());
        assert!(west.clone().enter(&mut known) && north.clone().enter(&mut known));
        assert!(!west.clone().enter(&mut known));
        assert!(
            KnownFollower {
                heard_at_s: 600,
                ..west
            }
            .enter(&mut known)
        );
        let rejoined = follower("shop", "w:1", 601);
        assert!(rejoined.clone().enter(&mut known));
        assert_eq!(known, [north, rejoined]);
    }

    #[test]
    fn a_silent_follower_is_listed_for_years_and_not_after_its_removal() {
        const YEARS_S: u64 = 100_000_000;
        let (volume, mut listings) = (VolumeId::random(), Vec::new());
        KnownFollower::complete(&mut listings, volume, &[follower("shop", "w:1", 0)], YEARS_S);
        assert!(listings[0].is_follower_of(volume, None));
        assert_eq!(
            (listings[0].state_name(), listings[0].lag().as_secs()),
            ("silent", YEARS_S)
        );
        KnownFollower::complete(&mut listings, volume, &[], YEARS_S);
        assert_eq!(listings, []);
    }
}
