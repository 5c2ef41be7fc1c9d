//! The checks of one volume.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use api::Policy;
use client::{ClientConfig, Copies, LocatedVolume, ServerList, locate_volume, observe_volume};
use quorum::QuorumSet;
use quorum::quota::QuotaUsage;
use quorum::succession::{Readiness, ServerReport};
use serde::Deserialize;

use super::finding::{Check, Finding};
use super::{Request, backup, regions, shares};
use crate::heal::FoundVolume;
use crate::text::{self, bytes};

/// How much durable log a member may lack under load.
const MAX_LAG_BYTES: u64 = 64 << 20;
const START_NODES: &str = "start the volume's nodes";

#[derive(Default)]
pub struct Examined {
    pub findings: Vec<Finding>,
    pub servers: Vec<ServerReport>,
}

pub async fn examine(found: &FoundVolume<'_>, request: &Request) -> Examined {
    let (mut examined, config) = (Examined::default(), &found.config);
    let located = match config.volume.filter(|_| request.leave_closed) {
        Some(volume) => {
            LocatedVolume::among(found.reports, volume).context("none of its segments can be opened")
        }
        None => locate_volume(config).await.map_err(Into::into),
    };
    match &located {
        Ok(located) => examined = examine_located(config, located, request).await,
        Err(error) => examined
            .findings
            .extend(Check::OF_A_VOLUME.map(|check| Finding::unknown(check, error, START_NODES))),
    }
    for finding in &mut examined.findings {
        finding.volume = config.volume;
        finding.volume_name = located.as_ref().ok().and_then(LocatedVolume::name).cloned();
    }
    examined
}

async fn examine_located(config: &ClientConfig, located: &LocatedVolume, request: &Request) -> Examined {
    let mut findings = copies(located);
    findings.extend(shares::examine(
        located,
        !request.ignore.contains(&Check::Archive),
    ));
    findings.extend(regions::examine(located));
    findings.extend(located.quota().map(quota));
    if !request.ignore.contains(&Check::Archive) {
        findings.push(backup::examine(located, request).await);
    }
    let servers = if request.leave_closed && !located.is_leased() {
        Ok(Vec::new())
    } else {
        list_servers(config, located).await
    };
    let (policy, is_follower) = (managed_policy(located), located.membership.source().is_some());
    let unknown = |message, remedy| {
        [Check::Successor, Check::Settings].map(|check| Finding::unknown(check, message, remedy))
    };
    match servers.as_deref() {
        Err(_) => findings.extend(unknown("too few nodes answer to list the servers", START_NODES)),
        Ok([]) if policy.is_some() => findings.extend([Check::Successor, Check::Settings].map(|check| {
            Finding::ok(
                check,
                "no server is running; the supervisor starts one when it is needed",
            )
        })),
        Ok(servers) if policy.is_some_and(|policy| policy.replicas.min == 0) => {
            let message = match is_follower {
                true => "the supervisor starts a writer after a promotion",
                false => "the supervisor starts a new writer after a failure",
            };
            findings.push(Finding::ok(Check::Successor, message));
            findings.extend(settings(servers));
        }
        Ok(servers) if is_follower => {
            findings.extend([regions::successor(located, servers), settings(servers)].concat())
        }
        Ok([]) => findings.extend(unknown(
            "no server is running",
            "start the writer; if it is stopped on purpose, choose another volume with --volume",
        )),
        Ok(servers) => findings.extend([successor(servers), settings(servers)].concat()),
    }
    Examined {
        findings,
        servers: servers.unwrap_or_default(),
    }
}

/// Returns the policy of a database whose servers a supervisor runs.
fn managed_policy(located: &LocatedVolume) -> Option<Policy> {
    #[derive(Deserialize)]
    struct Record {
        policy: Policy,
    }
    let Record { policy } = serde_json::from_slice(&located.record()?.content).ok()?;
    policy.is_managed.then_some(policy)
}

async fn list_servers(config: &ClientConfig, located: &LocatedVolume) -> Result<Vec<ServerReport>> {
    if located.members().all(|(_, status)| status.base.is_none()) {
        return Ok(Vec::new());
    }
    Ok(ServerList::new(observe_volume(config).await?, &config.transport)?
        .servers()
        .await?)
}

fn copies(located: &LocatedVolume) -> Vec<Finding> {
    let problem = |message: String, remedy| Finding::problem(Check::Copies, message, remedy);
    let mut found = Vec::new();
    let counts = Copies::of(&located.reports).into_iter();
    // The check of shares reports the other holders.
    for copies in counts.filter(|copies| copies.volume == located.volume && copies.complete < 6) {
        let remedy = match copies.complete {
            4.. => {
                "start those nodes, or add spare ones to pg_quorum.nodes; without a writer, run quorumctl heal"
            }
            3 => "start one of those nodes; if all three are lost for good, run quorumctl volume rebuild",
            _ => "start those nodes; if they are lost for good, run quorumctl volume restore",
        };
        let missing = Vec::from_iter(copies.missing.iter().map(ToString::to_string)).join(", ");
        found.push(problem(
            format!(
                "{} of 6 copies; missing or incomplete: {missing}",
                copies.complete
            ),
            remedy,
        ));
    }
    let members = &located.membership.members;
    for zone in QuorumSet::of(&located.membership).indispensable_zones(members.iter()) {
        found.push(problem(
            format!("the loss of zone {zone} would stop commits"),
            "correct the nodes' az, or move a member to another zone: quorumctl node replace NODE --with ADDRESS",
        ));
    }
    let vdl = located
        .members()
        .map(|(_, status)| status.vdl)
        .max()
        .unwrap_or_default();
    for (_, status) in located.holders() {
        let (node, lag) = (&status.node, vdl.bytes_since(status.scl));
        if !status.message.is_empty() {
            let remedy = match status.copy_bytes {
                0 => "see that node's log; quorumctl node replace moves its copy",
                _ => "wait until it has the pages; if it makes no progress, see that node's log",
            };
            found.push(problem(format!("{node}: {}", status.message), remedy));
        } else if lag > MAX_LAG_BYTES {
            found.push(problem(
                format!("{node} lacks {} of log", bytes(lag)),
                "wait until it has caught up; check its disk and network",
            ));
        }
    }
    let zones = BTreeSet::from_iter(members.iter().map(|member| &member.az)).len();
    let content = if located.membership.has_shares() {
        " of the log"
    } else {
        ""
    };
    Finding::ok(Check::Copies, format!("6 copies{content} in {zones} zones")).unless(found)
}

fn quota(usage: QuotaUsage) -> Finding {
    const REMEDY: &str = "drop or truncate tables, or raise it: quorumctl volume set --quota SIZE";
    let text = text::quota(Some(usage));
    if usage.is_exceeded() {
        Finding::problem(Check::Quota, format!("{text}; tables cannot grow"), REMEDY)
    } else if usage.used_bytes > Some(usage.limit_bytes.get() / 10 * 9) {
        Finding::problem(Check::Quota, format!("{text}; less than a tenth is left"), REMEDY)
    } else {
        Finding::ok(Check::Quota, text)
    }
}

fn successor(servers: &[ServerReport]) -> Vec<Finding> {
    const REMEDY: &str = "do as the message says; quorumctl failover --check tests it";
    if servers.iter().all(ServerReport::is_replica) {
        let remedy = "start it, or promote a replica: quorumctl failover --to NAME";
        return vec![Finding::problem(Check::Successor, "no writer is running", remedy)];
    }
    let readiness = Readiness::of(servers);
    let reasons = readiness.reasons.iter();
    let mut found = match readiness.fit {
        Some(true) => Vec::new(),
        Some(false) => reasons
            .map(|reason| Finding::problem(Check::Successor, reason, REMEDY))
            .collect(),
        None => reasons
            .map(|reason| Finding::unknown(Check::Successor, reason, REMEDY))
            .collect(),
    };
    for server in servers {
        found.extend(server.waiting_reason().map(|reason| {
            let remedy = "check its primary_conninfo, and the writer's pg_hba.conf";
            Finding::problem(
                Check::Successor,
                format!("{} gets no log: {reason}", server.name),
                remedy,
            )
        }));
    }
    let notes = [
        vec![format!("{} can take over", readiness.successors.join(", "))],
        readiness.warnings,
    ];
    Finding::ok(Check::Successor, notes.concat().join("; ")).unless(found)
}

fn settings(servers: &[ServerReport]) -> Vec<Finding> {
    let finding = |server: &ServerReport| match server.setting_differences() {
        Some("") => None,
        Some(names) => Some(Finding::problem(
            Check::Settings,
            format!("{} differs from the volume in {names}", server.name),
            "quorum.setting_differences on that server has the reasons; correct its files, or change the value on the writer",
        )),
        None => Some(Finding::unknown(
            Check::Settings,
            format!("{} has not been compared with the volume", server.name),
            "repeat this if it is starting or stopping; it needs pg_quorum.volume_settings, and 0.2.0 or later on all nodes and itself",
        )),
    };
    let found = servers.iter().filter_map(finding).collect();
    Finding::ok(
        Check::Settings,
        "no server differs in a way that changes answers or access",
    )
    .unless(found)
}
