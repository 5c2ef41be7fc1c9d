//! The checks of the nodes, and of the credentials and releases of all programs.

use std::collections::{BTreeMap, BTreeSet};

use archive::Timestamp;
use client::{NodeHealth, NodeReport, VolumeList};
use futures::future::join_all;
use quorum::succession::ServerReport;
use tls::Expiry;
use types::NodeName;

use super::finding::{Check, Finding};
use crate::survey::{Survey, View, health, needs_tokens};
use crate::text::bytes;

/// Below a tenth, a node keeps no log for members or an archive that are away.
const MIN_FREE_PERCENT: u64 = 10;

pub async fn examine(survey: &Survey, servers: &[ServerReport]) -> Vec<Finding> {
    let (mut nodes, mut expiries) = (BTreeMap::<&str, &NodeReport>::new(), Vec::new());
    let mut healths = BTreeMap::new();
    for (index, view) in survey.views.iter().enumerate() {
        // The token of a deleted volume may expire without harm.
        if index > 0 && VolumeList::of(&view.reports).0.is_empty() {
            continue;
        }
        expiries.extend(view.config.transport.expiries());
        let answers = join_all(
            view.reports
                .iter()
                .map(|report| health(report, &view.config.transport)),
        )
        .await;
        for (report, health) in view.reports.iter().zip(answers) {
            if report.status().is_some() || !nodes.contains_key(report.address.as_str()) {
                nodes.insert(&report.address, report);
            }
            if let Some((status, health)) = report.status().zip(health) {
                expiries.extend(health.expiries(&status.node));
                healths.insert(&status.node, health);
            }
        }
    }
    let is_silent = |report: &&&NodeReport| {
        report
            .status()
            .is_none_or(|status| !healths.contains_key(&status.node))
    };
    let silent = nodes.values().filter(is_silent).count();
    let mut findings = [
        disks(&healths),
        credentials(&expiries, servers, &without_tokens(survey.own()).await),
        versions(&healths, servers),
    ]
    .concat();
    if silent > 0 {
        findings.retain(|finding| finding.remedy.is_some());
        findings.extend([Check::Disks, Check::Credentials, Check::Versions].map(|check| {
            let message = format!("{silent} of {} nodes do not report this", nodes.len());
            Finding::unknown(
                check,
                message,
                "solve the problems of the check \"nodes\"; a node that answers needs 0.2.0 or later",
            )
        }));
    }
    findings.extend(answers(&nodes, &healths));
    findings
}

fn answers(nodes: &BTreeMap<&str, &NodeReport>, healths: &BTreeMap<&NodeName, NodeHealth>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (address, report) in nodes {
        found.extend(report.outcome.as_ref().err().map(|error| {
            let remedy = "start the node, or correct its address and your credentials; remove a former node from --nodes";
            Finding::problem(Check::Nodes, format!("{address} {error}"), remedy)
        }));
    }
    for (node, _) in healths
        .iter()
        .filter(|(_, health)| health.is_short_of_descriptors)
    {
        let message = format!("{node} is short of file descriptors, and opens no further segment");
        found.push(Finding::problem(
            Check::Nodes,
            message,
            "raise its hard limit (LimitNOFILE), and restart it",
        ));
    }
    for (node, _) in healths.iter().filter(|(_, health)| health.is_short_of_memory) {
        found.push(Finding::problem(
            Check::Nodes,
            format!("{node} has more open segments than its memory budget covers"),
            "raise its memory_bytes and restart it, or move segments: quorumctl node replace",
        ));
    }
    Finding::ok(Check::Nodes, format!("all {} answer", nodes.len())).unless(found)
}

fn disks(healths: &BTreeMap<&NodeName, NodeHealth>) -> Vec<Finding> {
    let (mut found, mut least) = (Vec::new(), 100);
    for (node, health) in healths {
        let Some((free, total)) = health.disk_free_bytes.zip(health.disk_total_bytes) else {
            found.push(Finding::unknown(
                Check::Disks,
                format!("{node} does not know the size of its disk"),
                "check its mount",
            ));
            continue;
        };
        let percent = free / (total / 100).max(1);
        least = least.min(percent);
        if percent < MIN_FREE_PERCENT {
            found.push(Finding::problem(
                Check::Disks,
                format!("{node} has {} of {} free", bytes(free), bytes(total)),
                "enlarge the disk, or drop tables, unused replication slots or volumes",
            ));
        }
    }
    Finding::ok(Check::Disks, format!("each node has at least {least} % free")).unless(found)
}

/// Returns the nodes that need no tokens, if others do.
async fn without_tokens(View { config, reports }: &View) -> Vec<&NodeName> {
    let answers = join_all(
        reports
            .iter()
            .map(|report| needs_tokens(report, &config.transport)),
    )
    .await;
    let open = reports
        .iter()
        .zip(&answers)
        .filter(|(_, answer)| **answer == Some(false));
    match answers.contains(&Some(true)) {
        true => Vec::from_iter(open.filter_map(|(report, _)| Some(&report.status()?.node))),
        false => Vec::new(),
    }
}

fn credentials(expiries: &[Expiry], servers: &[ServerReport], without_tokens: &[&NodeName]) -> Vec<Finding> {
    let Some(first) = expiries.iter().map(|expiry| expiry.at).min() else {
        return vec![Finding::ok(
            Check::Credentials,
            "none are used: connections are not authenticated",
        )];
    };
    let remedy =
        "repeat its quorumctl pki command, and replace the file; for an authority, see install/security.md";
    let warnings = expiries.iter().filter_map(Expiry::warning);
    let mut found =
        Vec::from_iter(warnings.map(|warning| Finding::problem(Check::Credentials, warning, remedy)));
    found.extend(
        servers
            .iter()
            .filter(|server| server.release().is_none())
            .map(|server| {
                Finding::unknown(
                    Check::Credentials,
                    format!("{} does not report its certificate", server.name),
                    "upgrade it to 0.2.0",
                )
            }),
    );
    found.extend(without_tokens.iter().map(|node| {
        Finding::problem(
            Check::Credentials,
            format!("{node} needs no tokens, unlike other nodes, so any certificate permits all its volumes"),
            "set its token_key, and restart it",
        )
    }));
    let first = Timestamp(first.saturating_mul(1_000_000));
    Finding::ok(Check::Credentials, format!("the first one expires at {first}")).unless(found)
}

fn versions(healths: &BTreeMap<&NodeName, NodeHealth>, servers: &[ServerReport]) -> Vec<Finding> {
    let mut releases = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (node, health) in healths {
        releases.entry(&health.release).or_default().insert(&node.0);
    }
    for server in servers {
        releases
            .entry(server.release().unwrap_or("an earlier release"))
            .or_default()
            .insert(&server.name);
    }
    if releases.len() > 1 {
        let parts = releases
            .into_iter()
            .map(|(release, names)| format!("{release} on {}", Vec::from_iter(names).join(", ")));
        let remedy = "finish the upgrade: nodes, replicas, a failover, the former writer";
        return vec![Finding::problem(
            Check::Versions,
            Vec::from_iter(parts).join("; "),
            remedy,
        )];
    }
    let release = releases
        .keys()
        .map(|release| format!("pg_quorum {release} everywhere"));
    let notes = release.chain(servers.iter().find_map(ServerReport::release_warning));
    vec![Finding::ok(Check::Versions, Vec::from_iter(notes).join("; "))]
}

#[cfg(test)]
mod tests {
    use super::super::finding::Status;
    use super::*;

    #[test]
    fn a_full_disk_and_another_release_are_problems() {
        let health = |release: &str, disk_free_bytes| NodeHealth {
            release: release.to_owned(),
            certificate_expires_at: None,
            authority_expires_at: None,
            disk_free_bytes,
            disk_total_bytes: Some(1000),
            open_descriptors: None,
            max_descriptors: None,
            is_short_of_descriptors: false,
            is_short_of_memory: false,
            servers: Vec::new(),
        };
        let names = ["a", "b"].map(|name| NodeName(name.to_owned()));
        let judge = |other| {
            let healths = BTreeMap::from_iter(names.iter().zip([health("0.2.0", Some(500)), other]));
            [disks(&healths)[0].status, versions(&healths, &[])[0].status]
        };
        assert_eq!(judge(health("0.2.0", Some(100))), [Status::Ok; 2]);
        assert_eq!(judge(health("0.3.0", Some(99))), [Status::Problem; 2]);
        assert_eq!(judge(health("0.2.0", None)), [Status::Unknown, Status::Ok]);
    }
}
