//! The metrics of followers. The voters of a follower and those of its source both have them.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use quorum::follow::FollowerListing;
use types::{Lsn, SegmentId, VolumeId};

use crate::node::OpenSegment;

type Labels = Vec<(&'static str, String)>;
/// Name, help, value.
type Figure = (&'static str, &'static str, fn(&FollowerListing) -> f64);

const SILENT: &str = "silent";
const STATES: [&str; 5] = ["streaming", "disconnected", "diverged", "gap", SILENT];

const GAUGES: [Figure; 2] = [
    (
        "follower_lag_bytes",
        "The source's log that the follower is known to lack",
        |it| it.report.source_vdl.bytes_since(it.report.vdl) as f64,
    ),
    (
        "follower_lag_seconds",
        "Time since the follower last had all of its source's log",
        |it| it.lag().as_secs_f64(),
    ),
];

/// Returns the followers of a segment's volume, and the volume itself if it follows. No relay may have reported on that.
fn followers(
    open: &OpenSegment,
    volume: VolumeId,
    segment: SegmentId,
) -> Vec<(VolumeId, Option<FollowerListing>)> {
    let outlook = open.segment.outlook();
    let is_voter = open.segment.membership().is_some_and(|it| it.is_voter(segment));
    let source = outlook.role.source;
    let mut own = source.filter(|_| is_voter).map(|_| (volume, None));
    let mut others = Vec::new();
    for mut listing in outlook.followers {
        if listing.is_follower_of(volume, source) {
            // A relay that is not streaming does not know how far the source is.
            if listing.state_name() != STATES[0] {
                listing.report.source_vdl = Lsn::max(listing.report.source_vdl, outlook.vdl);
            }
            others.push((listing.report.volume, Some(listing)));
        } else if (listing.report.volume, Some(listing.report.source)) == (volume, source) {
            own = Some((volume, Some(listing)));
        }
    }
    own.into_iter().chain(others).collect()
}

pub(super) fn encode<'a>(
    encoder: &mut DescriptorEncoder<'_>,
    segments: impl Iterator<Item = (&'a OpenSegment, (VolumeId, SegmentId), &'a Labels)>,
) -> fmt::Result {
    let with = |labels: &Labels, name, value: String| [labels.as_slice(), &[(name, value)]].concat();
    let mut listed = Vec::new();
    for (open, (volume, segment), labels) in segments {
        for (follower, listing) in followers(open, volume, segment) {
            listed.push((with(labels, "follower", follower.to_string()), listing));
        }
    }
    if listed.is_empty() {
        return Ok(());
    }
    let help = "1 for the state that the follower's relay has reported, or for silent";
    let mut family = encoder.encode_descriptor("follower_state", help, None, MetricType::Gauge)?;
    for (labels, listing) in &listed {
        let present = listing.as_ref().map_or(SILENT, FollowerListing::state_name);
        for state in STATES {
            let labels = with(labels, "state", state.to_owned());
            ConstGauge::new(u64::from(state == present)).encode(family.encode_family(&labels)?)?;
        }
    }
    for (name, help, value) in GAUGES {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, listing) in &listed {
            if let Some(listing) = listing {
                ConstGauge::new(value(listing)).encode(family.encode_family(labels)?)?;
            }
        }
    }
    Ok(())
}
