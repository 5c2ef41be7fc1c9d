//! The check of a follower, and of a volume that has followers. It asks no node of the other region.

use std::time::Duration;

use api::{Follower, Relay, RelayState, Source};
use client::LocatedVolume;
use quorum::follow::{FollowerListing, FollowerState, is_handed_over};
use quorum::succession::ServerReport;

use super::finding::{Check, Finding};
use crate::regions::{describe, follower_text, relay_text};

/// How far a follower may be behind under load.
const MAX_LAG_MS: u64 = 60_000;
/// How far a follower may be behind its bound, for the round trip between the regions.
const BOUND_GRACE: Duration = Duration::from_secs(2);
const RUN_RELAY: &str = "start the supervisor of this region, or quorumctl follower run";
const FINISH_SWITCHOVER: &str =
    "repeat quorumctl --volume NAME follower switchover in the region that is to be the primary";

pub fn examine(located: &LocatedVolume) -> Vec<Finding> {
    let regions = describe(located);
    let mut findings = Vec::new();
    if let Some(source) = &regions.source {
        findings.push(own_relay(located, source, &regions.followers));
        if located.members().any(|(_, status)| status.is_archive_exempt) {
            findings.push(Finding::problem(
                Check::Regions,
                "the follower has no archive, so a switchover to it is refused",
                "give its nodes --archive, and run quorumctl archive init",
            ));
        }
    }
    findings.extend(regions.followers.iter().map(|it| follower(located, it)));
    if let Some(bound) = regions.loss_bound {
        let listings = located.followers();
        let listing = listings.iter().find(|it| it.report.volume.0 == bound.follower);
        if let Some(reason) = blocks_commits(listing, Duration::from_millis(bound.max_loss_ms)) {
            findings.push(Finding::problem(
                Check::Regions,
                format!("commits wait for follower {}, {reason}", bound.follower),
                "bring it back, or lift the bound: quorumctl --volume NAME follower set --max-loss off",
            ));
        }
    }
    let (well, others): (Vec<_>, Vec<_>) = findings.into_iter().partition(|it| it.remedy.is_none());
    if well.is_empty() {
        return others;
    }
    let messages = Vec::from_iter(well.into_iter().map(|finding| finding.message));
    Finding::ok(Check::Regions, messages.join("; ")).unless(others)
}

/// Checks that a follower has a replica for a switchover. It cannot be compared with the writer, which is in the other region.
pub fn successor(located: &LocatedVolume, servers: &[ServerReport]) -> Vec<Finding> {
    let problem = |message: String, remedy| Finding::problem(Check::Successor, message, remedy);
    if servers.is_empty() {
        let message = "the follower has no replica, so no server would take over after a promotion";
        return vec![problem(message.to_owned(), "start one: quorumctl replica create")];
    }
    // Replicas wait while the relay does, and that has a finding of its own.
    let is_streaming = describe(located)
        .source
        .is_some_and(|source| source.relay.state == RelayState::Streaming);
    let mut found = Vec::new();
    for server in servers {
        let reasons = server
            .obstacles()
            .iter()
            .map(String::as_str)
            .chain(server.waiting_reason().filter(|_| is_streaming));
        found.extend(reasons.map(|reason| {
            problem(
                format!("{}: {reason}", server.name),
                "do as the message says; see that server's log",
            )
        }));
    }
    let names = Vec::from_iter(servers.iter().map(|server| server.name.as_str())).join(", ");
    Finding::ok(
        Check::Successor,
        format!("{names} can take over after a promotion"),
    )
    .unless(found)
}

fn own_relay(located: &LocatedVolume, source: &Source, followers: &[Follower]) -> Finding {
    let (volume, relay) = (source.volume, &source.relay);
    // A relay learns within moments that the successor has become the primary.
    let is_handed_over = is_handed_over(located.volume, &located.membership);
    if followers.iter().any(|follower| follower.volume == volume)
        || (is_handed_over && relay.state == RelayState::Streaming)
    {
        let message = format!("the volume and {volume} follow each other, so neither has a writer");
        return Finding::problem(Check::Regions, message, FINISH_SWITCHOVER);
    }
    let message = format!("follows {volume}: {}", relay_text(relay));
    match relay.state {
        RelayState::Silent if is_handed_over => Finding::problem(
            Check::Regions,
            format!("no relay has run since the switchover to {volume}, which may be unfinished"),
            RUN_RELAY,
        ),
        RelayState::Silent => Finding::problem(
            Check::Regions,
            format!("no relay is running; {message}"),
            RUN_RELAY,
        ),
        _ => judge(message, relay),
    }
}

/// Returns why the follower that a bound names keeps commits waiting for more than a round trip.
fn blocks_commits(listing: Option<&FollowerListing>, max_loss: Duration) -> Option<&'static str> {
    match listing.filter(|it| it.is_current() && it.report.state == FollowerState::Streaming) {
        None => Some("which is not streaming"),
        Some(listing) if !listing.may_write => Some("whose relay has no token that may write to this volume"),
        Some(listing) if listing.lag() > max_loss + BOUND_GRACE => {
            Some("which is further behind than the bound allows")
        }
        Some(_) => None,
    }
}

fn follower(located: &LocatedVolume, follower: &Follower) -> Finding {
    let is_superseded = located.membership.replication.as_ref().is_some_and(|role| {
        let entries = role.lineage.history().entries();
        role.forced_at == Some(role.lineage.since())
            && entries.iter().any(|entry| entry.epoch.writer == follower.volume)
    });
    if is_superseded && follower.relay.state == RelayState::Silent {
        return Finding::problem(
            Check::Regions,
            format!(
                "the former primary {} has not been heard since the promotion, and may take commits",
                follower.volume
            ),
            "when its nodes answer, run quorumctl --volume NAME follower rejoin --source NODES there, with this region's nodes; if it is gone for good, run quorumctl --volume NAME follower remove UUID here",
        );
    }
    judge(format!("follower {}", follower_text(follower)), &follower.relay)
}

fn judge(message: String, relay: &Relay) -> Finding {
    let remedy = match relay.state {
        RelayState::Streaming if relay.lag_ms <= Some(MAX_LAG_MS) => {
            return Finding::ok(Check::Regions, message);
        }
        RelayState::Streaming => {
            "wait until it has caught up; check the link between the regions, and the follower's disks"
        }
        RelayState::Disconnected => {
            "check the link between the regions, the nodes of both, and the relay's credentials for the source. If the source's region is lost, run quorumctl --volume NAME follower promote in the follower's"
        }
        RelayState::Diverged => {
            "run quorumctl --volume NAME follower rejoin --source NODES in the follower's region, with the primary's nodes"
        }
        RelayState::Gap => "delete the follower, and create it again",
        RelayState::Silent => {
            "check its relay and the link between the regions; if it was promoted, run quorumctl --volume NAME follower rejoin --source NODES here, with its nodes. If it is gone for good, run quorumctl --volume NAME follower remove UUID"
        }
    };
    Finding::problem(Check::Regions, message, remedy)
}

#[cfg(test)]
mod tests {
    use super::super::finding::Status;
    use super::*;

    #[test]
    fn only_a_streaming_follower_that_keeps_up_is_well() {
        let status = |state, lag_ms| {
            let relay = Relay {
                state,
                lag_ms: Some(lag_ms),
                ..Relay::default()
            };
            judge(String::new(), &relay).status
        };
        assert_eq!(status(RelayState::Streaming, MAX_LAG_MS), Status::Ok);
        assert_eq!(status(RelayState::Streaming, MAX_LAG_MS + 1), Status::Problem);
        for state in [
            RelayState::Disconnected,
            RelayState::Diverged,
            RelayState::Gap,
            RelayState::Silent,
        ] {
            assert_eq!(status(state, 0), Status::Problem);
        }
    }
}
