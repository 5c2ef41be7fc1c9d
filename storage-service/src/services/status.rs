//! The answer to `Status`. These functions block.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proto::convert::{history_to_wire, uuid_to_wire};
use proto::{archive_headers, v1};
use quorum::Monotonic;
use quorum::follow::KnownFollower;
use quorum::quota::QuotaReport;
use quorum::segment::SegmentMachine;
use quorum::values::{ValueKey, ValueName};
use tonic::metadata::{MetadataMap, MetadataValue};
use types::VolumeId;

use crate::access::Grant;
use crate::node::{Condition, ListedSegment, OpenSegment, Segments};
use crate::segment::ClosedSegment;

/// Reports the segments that the client may see. With `wanted`, it leaves out those of other volumes.
pub fn node_status(segments: &Segments, grant: &Grant, wanted: Option<VolumeId>) -> v1::StatusReply {
    let (shown, others): (Vec<_>, Vec<_>) = segments.list().into_iter().partition(|listed| {
        let is_wanted = wanted
            .zip(listed.volume())
            .is_none_or(|(wanted, volume)| wanted == volume);
        is_wanted && grant.could_locate(listed.volume())
    });
    for listed in shown.iter().filter(|_| wanted.is_some()) {
        if let Condition::Open(open) = &listed.condition {
            open.wait_for_volume_size();
        }
    }
    let config = segments.config();
    let assigned = shown
        .iter()
        .chain(&others)
        .filter(|listed| !listed.condition.is_unassigned());
    v1::StatusReply {
        node: config.name.0.clone(),
        az: config.az.0.clone(),
        version: proto::VERSION,
        oldest_client_version: proto::OLDEST_CLIENT_VERSION,
        free_bytes: segments.free_bytes(),
        has_archive: Some(config.archive.is_some()),
        room_bytes: Some(segments.room_bytes()),
        max_segment_bytes: config.max_segment_bytes,
        knows_followers: true,
        is_draining: segments.is_draining(),
        segments: shown
            .iter()
            .filter_map(|listed| segment_status(segments, grant, listed))
            .collect(),
        volume_count: Some(BTreeSet::from_iter(assigned.filter_map(ListedSegment::volume)).len() as u64),
        has_other_volumes: others.iter().any(|listed| !listed.condition.is_unassigned()),
    }
}

/// `urgent` is the volume that the client wants archived now.
pub fn add_archive_headers(
    headers: &mut MetadataMap,
    segments: &Segments,
    grant: &Grant,
    urgent: Option<VolumeId>,
) {
    let Some(settings) = &segments.config().archive else {
        return;
    };
    if grant.could_read(None) {
        headers.insert_bin(
            archive_headers::URL,
            MetadataValue::from_bytes(settings.archive.url.as_bytes()),
        );
        if let Some(created) = segments
            .created_at()
            .and_then(|at| at.duration_since(UNIX_EPOCH).ok())
        {
            headers.insert(
                archive_headers::NODE_CREATED_AT,
                (created.as_millis() as u64).into(),
            );
        }
    }
    if urgent.is_some_and(|volume| grant.could_write(volume)) {
        let mut has_values = false;
        for listed in segments.list().iter().filter(|listed| listed.volume() == urgent) {
            if let Condition::Open(open) = &listed.condition {
                has_values |= open.archiver.as_ref().is_some_and(|it| it.hurry(&open.segment));
            }
        }
        headers.insert(archive_headers::HAS_VALUES, u32::from(has_values).into());
    }
}

fn segment_status(segments: &Segments, grant: &Grant, listed: &ListedSegment) -> Option<v1::SegmentStatus> {
    let config = segments.config();
    let mut status = match &listed.condition {
        Condition::Open(open) => open_status(open),
        Condition::Closed(closed) => closed_status(closed),
        Condition::Unusable { why, .. } => v1::SegmentStatus {
            state: v1::SegmentState::Damaged.into(),
            message: format!("the segment cannot be opened: {why}"),
            ..v1::SegmentStatus::default()
        },
        Condition::TooNew { why } => v1::SegmentStatus {
            state: v1::SegmentState::ReadOnly.into(),
            is_too_new: true,
            message: why.clone(),
            ..v1::SegmentStatus::default()
        },
        Condition::Removed => return None,
    };
    add_known_followers(&mut status, segments, listed);
    if !grant.could_read(listed.volume()) {
        (status.archive, status.record, status.quota) = (None, None, None);
        status.loss_bound = None;
    }
    status.failing_tasks.extend(segments.tasks.failing());
    if status.message.is_empty() {
        status.message = status.failing_tasks.join("; ");
    }
    let name = listed.label.as_ref().and_then(|label| label.name.as_ref());
    Some(v1::SegmentStatus {
        node: config.name.0.clone(),
        az: config.az.0.clone(),
        segment: uuid_to_wire(listed.segment.0),
        volume: listed
            .volume()
            .map(|volume| uuid_to_wire(volume.0))
            .unwrap_or_default(),
        volume_name: name.map(ToString::to_string),
        renaming: listed.renaming.clone().map(Into::into),
        ..status
    })
}

#[expect(
    clippy::disallowed_methods,
    reason = "people read how long a follower has been silent"
)]
fn add_known_followers(status: &mut v1::SegmentStatus, segments: &Segments, listed: &ListedSegment) {
    let (known, mut listings) = match &listed.condition {
        Condition::Open(open) => (
            open.segment.value_file(ValueKey::Followers).followers(),
            open.segment
                .with_machine(|machine| machine.followers().listings(open.segment.now())),
        ),
        Condition::Closed(_) => (segments.read_followers(listed.segment), Vec::new()),
        _ => return,
    };
    if let Some((known, volume)) = known.zip(listed.volume()) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        KnownFollower::complete(&mut listings, volume, &known, now.as_secs());
        status.followers = listings.into_iter().map(Into::into).collect();
    }
}

fn open_status(open: &OpenSegment) -> v1::SegmentStatus {
    let OpenSegment { segment, derived, .. } = open;
    let stats = derived.stats();
    let log = segment.log();
    let is_low_on_space = derived.is_low_on_space();
    let place = match derived.is_near_its_limit() {
        true => "it is near the node's max_segment_bytes, and",
        false => "its disk",
    };
    let low = || is_low_on_space.then(|| format!("{place} has space only for commands that free some"));
    let trouble = segment.left_behind().or_else(|| stats.trouble()).or_else(low);
    let status = segment.with_machine(|machine| v1::SegmentStatus {
        message: machine
            .trouble()
            .map(str::to_owned)
            .or(trouble)
            .unwrap_or_default(),
        ..machine_status(machine, segment.now())
    });
    v1::SegmentStatus {
        archive: segment.archive.own().map(Into::into),
        record: segment.value_file(ValueName::Database).record().map(Into::into),
        quota: open.quota().map(Into::into),
        loss_bound: (segment.loss_bound().number > 0).then(|| segment.loss_bound().into()),
        is_archive_exempt: segment.archive.is_exempt(),
        warnings: segment
            .outlook()
            .servers
            .iter()
            .filter_map(|server| server.report.release_warning())
            .collect(),
        failing_tasks: open.failing_tasks(),
        is_low_on_space,
        share: derived.share().map(|share| share.number().into()),
        is_narrowing: derived.base().is_some_and(|base| base.is_narrowing),
        indexed_lsn: stats.indexed.0,
        applied_lsn: stats.applied.0,
        floor_lsn: stats.floor.0,
        log_bytes: log.bytes_on_disk(),
        history_needed_from: log.history_needed_from().map(|lsn| lsn.0),
        page_store_bytes: stats.store_bytes,
        pages_served: stats.pages_served,
        pages_unbuildable: stats.pages_unbuildable,
        pages_mended: stats.pages_mended,
        copied_bytes: stats.copy.copied_bytes,
        copy_bytes: stats.copy.total_bytes,
        scrubbed_bytes: stats.scrub.read_bytes,
        scrub_bytes: stats.scrub.total_bytes,
        scrubbed_at: stats.scrub.completed_at,
        records_received: log.counters.records.load(Ordering::Relaxed),
        syncs: log.counters.syncs.load(Ordering::Relaxed),
        is_left_behind: segment.left_behind().is_some(),
        left_behind: segment
            .members_left_behind()
            .into_iter()
            .map(|node| node.0)
            .collect(),
        ..status
    }
}

fn closed_status(closed: &ClosedSegment) -> v1::SegmentStatus {
    let (meta, now) = (&closed.meta, Monotonic::default());
    let machine = SegmentMachine::recover(meta.clone(), meta.scl, meta.vdl, Duration::ZERO, now);
    v1::SegmentStatus {
        is_closed: true,
        quota: closed.quota.map(|quota| QuotaReport { quota, size: None }.into()),
        loss_bound: (closed.loss_bound.number > 0).then(|| closed.loss_bound.into()),
        record: closed.record.clone().map(Into::into),
        scrubbed_bytes: closed.scrub.read_bytes,
        scrub_bytes: closed.scrub.total_bytes,
        scrubbed_at: closed.scrub.completed_at,
        log_bytes: closed.log_bytes,
        page_store_bytes: closed.page_store_bytes,
        ..machine_status(&machine, now)
    }
}

fn machine_status(machine: &SegmentMachine, now: Monotonic) -> v1::SegmentStatus {
    let meta = machine.meta();
    let assignment = meta.assignment.as_ref();
    let imported = meta.base.map(|complete| complete.facts.system_identifier);
    v1::SegmentStatus {
        state: v1::SegmentState::from(machine.state()).into(),
        membership: assignment.map(|assignment| assignment.membership.clone().into()),
        system_identifier: imported
            .or(assignment.map(|assignment| assignment.system_identifier))
            .unwrap_or_default(),
        facts: meta.base.map(|complete| complete.facts.into()),
        base: meta.base.map(|complete| complete.base.into()),
        promised: machine.promised().is_some().then(|| machine.promised().into()),
        started: machine.started().is_some().then(|| machine.started().into()),
        owner: meta.owner.clone().map(Into::into),
        lease_remaining_ms: machine.lease_remaining(now).as_millis() as u64,
        history: history_to_wire(&meta.history),
        followers: machine
            .followers()
            .listings(now)
            .into_iter()
            .map(Into::into)
            .collect(),
        scl: machine.scl().0,
        vdl: machine.vdl().0,
        tail_cuts: meta.tail_cuts,
        cut_bytes: meta.cut_bytes,
        held: meta.holder.as_ref().map(|holder| holder.epoch.into()),
        holder: meta.holder.as_ref().map(|holder| holder.owner.clone().into()),
        ..v1::SegmentStatus::default()
    }
}
