//! The metrics of segments that are archived.

use std::fmt;

use archive::Archive;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use types::ArchiveReport;

use crate::node::OpenSegment;

/// Name, help, value.
type Figure<T> = (&'static str, &'static str, fn(&T) -> u64);
type Labels = Vec<(&'static str, String)>;

const GAUGES: [Figure<ArchiveReport>; 9] = [
    ("archived_lsn", "End of the archived WAL", |it| {
        it.summary.archived_lsn.0
    }),
    (
        "archived_timestamp_seconds",
        "When WAL was last archived; 0 if never",
        |it| seconds(it.summary.archived_at_us),
    ),
    (
        "archive_lag_seconds",
        "Age of the oldest durable WAL that is not archived",
        |it| it.lag.as_secs(),
    ),
    (
        "archive_oldest_restore_timestamp_seconds",
        "Earliest target of a restore; 0 if there is none",
        |it| seconds(it.summary.oldest_restore_time_us),
    ),
    (
        "archive_verified_timestamp_seconds",
        "When the archive was last verified; 0 if never",
        |it| seconds(it.summary.verified_at_us),
    ),
    ("archive_size_bytes", "Size of the volume's archive", |it| {
        it.summary.bytes
    }),
    ("archive_gaps", "Ranges of WAL that the archive lacks", |it| {
        it.summary.gaps
    }),
    (
        "archive_restorable",
        "1 if a whole snapshot and unbroken WAL lead to the end of the archive",
        |it| u64::from(it.summary.snapshot_lsn.is_some()),
    ),
    (
        "archive_problem",
        "1 if uploads or deletions fail here, the archive is not found, or WAL is overdue",
        |it| u64::from(it.problem.is_some()),
    ),
];

const COUNTERS: [Figure<Archive>; 2] = [
    ("archive_requests", "Requests to the archive", Archive::requests),
    (
        "archive_sent_bytes",
        "Bytes sent to the archive",
        Archive::sent_bytes,
    ),
];

fn seconds(microseconds: Option<i64>) -> u64 {
    u64::try_from(microseconds.unwrap_or(0) / 1_000_000).unwrap_or(0)
}

pub(super) fn encode<'a>(
    encoder: &mut DescriptorEncoder<'_>,
    segments: impl Iterator<Item = (&'a OpenSegment, &'a Labels)>,
) -> fmt::Result {
    let archived: Vec<_> = segments
        .filter_map(|(open, labels)| Some((open.segment.archive.own()?, open.archiver.as_ref()?, labels)))
        .collect();
    if archived.is_empty() {
        return Ok(());
    }
    for (name, help, value) in GAUGES {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (report, _, labels) in &archived {
            ConstGauge::new(value(report)).encode(family.encode_family(*labels)?)?;
        }
    }
    for (name, help, value) in COUNTERS {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (_, archiver, labels) in &archived {
            ConstCounter::new(value(&archiver.settings.archive)).encode(family.encode_family(*labels)?)?;
        }
    }
    Ok(())
}
