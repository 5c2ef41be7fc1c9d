//! `quorumctl follower status`. It asks only this region's nodes, so it works while the other region is cut off.

use anyhow::{Result, ensure};
use client::LocatedVolume;
use quorum::follow::{FollowerListing, FollowerState, is_handed_over};
use serde::Serialize;
use types::{Lsn, VolumeId};

use super::set::{self, BoundJson};
use super::{Volumes, label};
use crate::invocation::Invocation;
use crate::output::{bytes, print_json, print_text, report_problems, table};
use crate::regions::{durable_end, source_end};

#[derive(Serialize, Debug)]
struct Role {
    volume: VolumeId,
    name: Option<String>,
    /// `primary` or `follower`.
    role: &'static str,
    source: Option<VolumeId>,
    source_nodes: Vec<String>,
    /// Whether it was the primary, and its successor has not written anything yet, as far as it knows.
    is_handed_over: bool,
    /// The last report on this volume, if it is a follower.
    relay: Option<Report>,
    followers: Vec<Report>,
    /// The bound on loss, if it is a primary.
    bound: Option<BoundJson>,
}

#[derive(Serialize, Debug)]
struct Report {
    volume: VolumeId,
    name: String,
    state: &'static str,
    message: String,
    vdl: String,
    /// `None` if the relay has never reached the source.
    source_vdl: Option<String>,
    lag_bytes: u64,
    lag_seconds: f64,
}

impl Report {
    /// `known_vdl` is where the source's own nodes say that it is.
    fn of(listing: &FollowerListing, known_vdl: Lsn) -> Report {
        let report = &listing.report;
        let source_vdl = source_end(listing, known_vdl);
        Report {
            volume: report.volume,
            name: report.name.clone(),
            state: listing.state_name(),
            message: match listing.is_current() {
                true => report.message.clone(),
                false => format!("its relay has not reported for {} s", listing.age.as_secs()),
            },
            vdl: report.vdl.to_string(),
            source_vdl: source_vdl.is_valid().then(|| source_vdl.to_string()),
            lag_bytes: source_vdl.bytes_since(report.vdl),
            lag_seconds: listing.lag().as_millis() as f64 / 1000.0,
        }
    }

    fn problem(&self, name: &str) -> Option<String> {
        (self.state != FollowerState::Streaming.name())
            .then(|| format!("{name} is {}: {}", self.state, self.message))
    }

    fn cells(&self) -> [String; 4] {
        let if_known = |text: String| {
            self.source_vdl
                .as_ref()
                .map_or_else(|| "unknown".to_owned(), |_| text)
        };
        [
            self.state.to_owned(),
            self.vdl.clone(),
            if_known(bytes(self.lag_bytes)),
            if_known(format!("{:.3} s", self.lag_seconds)),
        ]
    }
}

impl Role {
    fn of(located: &LocatedVolume) -> Role {
        let (source, vdl) = (located.membership.source(), durable_end(located));
        Role {
            volume: located.volume,
            name: located.name().map(ToString::to_string),
            role: if source.is_some() { "follower" } else { "primary" },
            source: source.map(|source| source.volume),
            source_nodes: source.map(|source| source.nodes.clone()).unwrap_or_default(),
            is_handed_over: is_handed_over(located.volume, &located.membership),
            relay: located.relay_report().map(|it| Report::of(&it, Lsn::INVALID)),
            followers: located.followers().iter().map(|it| Report::of(it, vdl)).collect(),
            bound: located.loss_bound().map(Into::into),
        }
    }

    fn problems(&self, name: &str) -> Vec<String> {
        let own = match &self.relay {
            Some(relay) => relay.problem(name),
            None => self
                .source
                .map(|_| format!("{name} has no relay: start quorumctl follower run")),
        };
        let others = self
            .followers
            .iter()
            .filter_map(|follower| follower.problem(&format!("the follower {} of {name}", follower.volume)));
        let is_mutual = self.is_handed_over
            && self
                .followers
                .iter()
                .any(|follower| Some(follower.volume) == self.source);
        let mutual = is_mutual.then(|| {
            format!("{name} and its source follow each other: if a switchover was interrupted, repeat it")
        });
        own.into_iter().chain(others).chain(mutual).collect()
    }

    fn rows(&self, name: &str) -> Vec<Vec<String>> {
        let row = |name: String, role: String, report: Option<&Report>| {
            let cells = report.map_or_else(|| ["-"; 4].map(str::to_owned), Report::cells);
            Vec::from_iter([name, role].into_iter().chain(cells))
        };
        let role = self
            .source
            .map_or_else(|| self.role.to_owned(), |source| format!("follows {source}"));
        let followers = self.followers.iter().map(|follower| {
            row(
                format!("  {}", follower.volume),
                format!("follows {name}"),
                Some(follower),
            )
        });
        std::iter::once(row(name.to_owned(), role, self.relay.as_ref()))
            .chain(followers)
            .collect()
    }
}

pub async fn run(invocation: &Invocation<'_>) -> Result<bool> {
    let volumes = Volumes::default().list(invocation).await?;
    ensure!(
        !volumes.is_empty(),
        "the nodes list no such volume: check --nodes and --volume, and that the token has not expired"
    );
    let roles = Vec::from_iter(volumes.iter().map(Role::of));
    let named = || roles.iter().zip(volumes.iter().map(label));
    if invocation.json {
        print_json(&roles)?;
    } else {
        let rows = Vec::from_iter(named().flat_map(|(role, name)| role.rows(&name)));
        print_text(&table(
            &["VOLUME", "ROLE", "STATE", "DURABLE", "BEHIND", "LAG"],
            &rows,
        ))?;
        for located in volumes.iter().filter(|located| located.loss_bound().is_some()) {
            print_text(&format!(
                "{}\n",
                set::describe(&label(located), located.loss_bound())
            ))?;
        }
    }
    Ok(report_problems(&Vec::from_iter(
        named().flat_map(|(role, name)| role.problems(&name)),
    )))
}
