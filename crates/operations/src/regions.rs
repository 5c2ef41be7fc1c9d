//! Describes a volume's role, source and followers, for the commands and for the supervisor's API.

use api::{Follower, LossBound, Regions, Relay, RelayState, Role, Source};
use client::LocatedVolume;
use quorum::follow::{FollowerListing, FollowerState, is_handed_over};
use types::Lsn;

use crate::text::bytes;

/// Returns what the volume's own segments know. Closed ones list their followers as silent.
pub fn describe(located: &LocatedVolume) -> Regions {
    let source = located.membership.source().map(|source| Source {
        volume: source.volume.0,
        nodes: source.nodes.clone(),
        relay: located
            .relay_report()
            .map_or_else(Relay::default, |listing| relay(&listing, Lsn::INVALID)),
    });
    let mut listings = located.followers();
    // A successor's reports as a follower outlast a switchover. Only a streaming relay tells whether it has become the primary.
    if let Some(source) = &source
        && source.relay.state != RelayState::Streaming
        && is_handed_over(located.volume, &located.membership)
    {
        listings.retain(|it| it.report.volume.0 != source.volume);
    }
    let followers = listings.into_iter().map(|listing| Follower {
        volume: listing.report.volume.0,
        relay: relay(&listing, durable_end(located)),
        name: Some(listing.report.name).filter(|name| !name.is_empty()),
    });
    Regions {
        role: match source {
            Some(_) => Role::Follower,
            None => Role::Primary,
        },
        source,
        followers: followers.collect(),
        loss_bound: located.loss_bound().map(|bound| LossBound {
            follower: bound.follower.0,
            max_loss_ms: bound.max_loss.as_millis() as u64,
        }),
    }
}

#[doc(hidden)]
pub fn durable_end(located: &LocatedVolume) -> Lsn {
    let vdl = located.members().map(|(_, status)| status.vdl).max();
    vdl.unwrap_or_default()
}

/// A relay that is not streaming does not know how far the source is, so `source_vdl` takes the place of its figure.
#[doc(hidden)]
pub fn source_end(listing: &FollowerListing, source_vdl: Lsn) -> Lsn {
    let report = &listing.report;
    match listing.is_current() && report.state == FollowerState::Streaming {
        true => report.source_vdl,
        false => report.source_vdl.max(source_vdl),
    }
}

fn relay(listing: &FollowerListing, source_vdl: Lsn) -> Relay {
    let report = &listing.report;
    let state = match report.state {
        _ if !listing.is_current() => RelayState::Silent,
        FollowerState::Streaming => RelayState::Streaming,
        FollowerState::Disconnected => RelayState::Disconnected,
        FollowerState::Diverged => RelayState::Diverged,
        FollowerState::Gap => RelayState::Gap,
    };
    let end = source_end(listing, source_vdl);
    // A relay that has never reached the source does not know how long the follower was away before.
    let is_known = end.is_valid() || !listing.is_current();
    Relay {
        state,
        message: Some(report.message.clone()).filter(|text| listing.is_current() && !text.is_empty()),
        lag_bytes: is_known.then(|| end.bytes_since(report.vdl)),
        lag_ms: is_known.then(|| listing.lag().as_millis() as u64),
    }
}

#[doc(hidden)]
pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Primary => "primary",
        Role::Follower => "follower",
    }
}

/// Returns a relay's state and lag as one line.
#[doc(hidden)]
pub fn relay_text(relay: &Relay) -> String {
    let mut text = format!("{:?}", relay.state).to_lowercase();
    if let Some((lag_bytes, lag_ms)) = relay.lag_bytes.zip(relay.lag_ms) {
        text += &format!(
            ", {} and {:.1} s behind",
            bytes(lag_bytes),
            lag_ms as f64 / 1000.0
        );
    }
    if let Some(message) = &relay.message {
        text += &format!(": {message}");
    }
    // Any client of the volume may send a report.
    text.replace(char::is_control, " ")
}

#[doc(hidden)]
pub fn follower_text(follower: &Follower) -> String {
    let name = follower.name.as_ref();
    let name = name.map_or_else(String::new, |name| format!(" ({})", name.escape_debug()));
    format!("{}{name}: {}", follower.volume, relay_text(&follower.relay))
}

/// Returns labels and values for people. There are none for a primary without followers.
#[doc(hidden)]
pub fn facts(regions: &Regions) -> Vec<(&'static str, String)> {
    if *regions == Regions::default() {
        return Vec::new();
    }
    let mut facts = vec![("role", role_name(regions.role).to_owned())];
    if let Some(source) = &regions.source {
        facts.push((
            "source",
            format!("{} at {}", source.volume, source.nodes.join(",")),
        ));
        facts.push(("relay", relay_text(&source.relay)));
    }
    facts.extend(regions.followers.iter().map(|it| ("follower", follower_text(it))));
    facts.extend(regions.loss_bound.map(|bound| {
        let seconds = bound.max_loss_ms as f64 / 1000.0;
        ("max loss", format!("{seconds} s, for {}", bound.follower))
    }));
    facts
}
