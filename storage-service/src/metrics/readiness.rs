//! The figures with which alert rules ask the questions of `quorumctl doctor`.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use quorum::QuorumSet;
use quorum::succession::ServerReport;

use crate::node::OpenSegment;

/// Name, help, value.
type Figure = (&'static str, &'static str, fn(&OpenSegment) -> usize);

const GAUGES: [Figure; 7] = [
    (
        "is_follower",
        "1 if the volume follows one in another region, and so has no writer",
        |open| open.segment.outlook().role.source.is_some().into(),
    ),
    (
        "writer_alive",
        "1 if the volume's writer has announced itself in the last two seconds",
        |open| count_servers(open, |server| !server.is_replica()).min(1),
    ),
    (
        "fit_successors",
        "Replicas that are known to be fit, and take over without an order",
        |open| count_servers(open, ServerReport::is_fit_successor),
    ),
    (
        "indispensable_zones",
        "Zones whose loss would stop the volume's commits",
        |open| {
            open.segment.membership().map_or(0, |membership| {
                QuorumSet::of(&membership)
                    .indispensable_zones(membership.members.iter())
                    .len()
            })
        },
    ),
    (
        "archive_missing",
        "1 if the node does not archive the volume, and it was not created with --no-archive",
        |open| (open.archiver.is_none() && !open.segment.archive.is_exempt()).into(),
    ),
    (
        "servers_with_other_settings",
        "Servers that differ from the volume in a way that changes answers or access",
        |open| {
            count_servers(open, |server| {
                server
                    .setting_differences()
                    .is_some_and(|names| !names.is_empty())
            })
        },
    ),
    (
        "servers_of_other_release",
        "Servers with another release of pg_quorum than this node",
        |open| count_servers(open, |server| server.release() != Some(env!("CARGO_PKG_VERSION"))),
    ),
];

fn count_servers(open: &OpenSegment, counts: fn(&ServerReport) -> bool) -> usize {
    open.segment
        .outlook()
        .servers
        .iter()
        .filter(|listing| counts(&listing.report))
        .count()
}

pub(super) fn encode<'a>(
    encoder: &mut DescriptorEncoder<'_>,
    segments: impl Iterator<Item = (&'a OpenSegment, &'a Vec<(&'static str, String)>)> + Clone,
) -> fmt::Result {
    for (name, help, value) in GAUGES {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (open, labels) in segments.clone() {
            ConstGauge::new(value(open) as u64).encode(family.encode_family(labels)?)?;
        }
    }
    Ok(())
}
