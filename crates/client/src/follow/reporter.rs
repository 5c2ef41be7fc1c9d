//! Sends a relay's reports to the voters of one volume. No voter waits for another.

use std::convert::Infallible;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use proto::v1;
use quorum::RequestContext;
use quorum::follow::{FollowerReport, FollowerState};
use tokio::sync::watch;
use tokio::time::Instant;
use types::{Epoch, SegmentMember};

use crate::channel::NodeClient;
use crate::error::within;
use crate::locate::locate;
use crate::probe::WaitFor;
use crate::{ClientConfig, LocatedVolume};

/// How often to report.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often to check who the voters are.
const LOCATE_EVERY: Duration = Duration::from_secs(15);
/// How long to wait for an answer.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The most reports to have in flight to one voter, and the shortest time between two.
const IN_FLIGHT: usize = 64;
const SPACING: Duration = Duration::from_millis(2);

pub(super) async fn keep_reporting(
    seeds: &ClientConfig,
    reports: watch::Receiver<FollowerReport>,
) -> Infallible {
    let mut located = find(seeds, None).await;
    loop {
        let voters = located.membership.members.iter();
        let reporting = join_all(voters.map(|member| report_to(&located, member, reports.clone())));
        let changed = async {
            loop {
                tokio::time::sleep(LOCATE_EVERY).await;
                let found = find(seeds, Some(&located)).await;
                let addresses = |located: &LocatedVolume| {
                    let places = located.membership.members.iter().map(|member| {
                        (
                            member.segment,
                            located.place_of(member).map(|(node, _)| node.address.clone()),
                        )
                    });
                    Vec::from_iter(places)
                };
                if addresses(&found) != addresses(&located) {
                    return found;
                }
            }
        };
        located = tokio::select! {
            found = changed => found,
            _ = reporting => find(seeds, None).await,
        };
    }
}

/// Returns when a write quorum has answered.
async fn find(seeds: &ClientConfig, last: Option<&LocatedVolume>) -> LocatedVolume {
    let config = last.map_or_else(
        || seeds.clone(),
        |last| seeds.clone().with_members(&last.membership),
    );
    loop {
        match locate(&config, None, None, WaitFor::Most).await {
            Ok(located) if located.has_write_quorum() => return located,
            _ => tokio::time::sleep(INTERVAL).await,
        }
    }
}

async fn report_to(
    located: &LocatedVolume,
    member: &SegmentMember,
    mut reports: watch::Receiver<FollowerReport>,
) {
    let Some((node, _)) = located.place_of(member) else {
        return;
    };
    let context = RequestContext {
        volume: located.volume,
        epoch: Epoch::NONE,
        membership_version: located.membership.version,
        segment: member.segment,
    };
    let (mut calls, mut is_awaited) = (FuturesUnordered::new(), false);
    // A relay that is still connecting says so only after an interval. That report could otherwise arrive after the next one, and
    // count as the newer.
    let connecting =
        Some(reports.borrow().clone()).filter(|first| first.state == FollowerState::Disconnected);
    let (mut sent, mut sent_at) = (connecting, Instant::now());
    loop {
        let report = reports.borrow_and_update().clone();
        let is_urgent = sent.as_ref().is_none_or(|sent| {
            (sent.state, &sent.writer) != (report.state, &report.writer)
                || (is_awaited && sent.vdl < report.vdl)
        });
        let due = sent_at + if is_urgent { SPACING } else { INTERVAL };
        tokio::select! {
            () = tokio::time::sleep_until(due), if calls.len() < IN_FLIGHT => {
                let report = reports.borrow().clone();
                calls.push(send(node, context, report.clone()));
                (sent, sent_at) = (Some(report), Instant::now());
            }
            Some(answer) = calls.next() => is_awaited = Option::unwrap_or(answer, is_awaited),
            Ok(()) = reports.changed(), if !is_urgent => {}
        }
    }
}

/// Returns whether commits wait for the follower, or `None` after a failure.
async fn send(node: &NodeClient, context: RequestContext, report: FollowerReport) -> Option<bool> {
    let request = v1::ReportFollowerRequest {
        context: Some(context.into()),
        report: Some(report.into()),
    };
    let reply = within(TIMEOUT, node.succession().report_follower(request)).await;
    Some(reply.ok()?.is_awaited)
}
