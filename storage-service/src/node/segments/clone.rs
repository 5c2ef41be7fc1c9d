//! Adds a segment that shares the files of another one.
//!
//! The pages are linked first and the log last, and nothing is trimmed in between, so the log reaches from the pages to the
//! offer's SCL. Until the directory is complete it has a temporary name, which any failure and any restart remove.

use std::io;
use std::path::Path;
use std::sync::Arc;

use proto::convert::CloneRequest;
use quorum::Refusal;
use quorum::fork::{Fork, Offer};
use quorum::segment::Assignment;
use quorum::values::ValueName;
use types::{Lsn, SegmentId};

use super::Segments;
use crate::derived::{DerivedError, OpenSnapshot, Snapshot, remove_directory};
use crate::log::DiskPressure;
use crate::node::archiver::{DRILL_FILE, clone_id};
use crate::node::{NoAnswer, OpenSegment, VolumeLabel};
use crate::segment::{Segment, ValueFile};

impl Segments {
    /// Adds a closed clone of `original`. `agree` sends the offer to the client and returns its decision. Blocks.
    ///
    /// # Errors
    /// The node takes no segments or already keeps the volume, the original is damaged, or `agree` or the disk fails.
    pub fn add_clone(
        &self,
        original: &OpenSegment,
        request: &CloneRequest,
        agree: impl FnOnce(&Offer) -> io::Result<Fork>,
    ) -> Result<SegmentId, NoAnswer> {
        let log = original.segment.log();
        if self.is_draining() || log.disk_pressure() == DiskPressure::Full {
            return Err(self.refuse(Refusal::NoSpace, "is draining or full, and takes no new segments"));
        }
        self.check_memory()?;
        let Ok(_permit) = original.clone_permits.try_acquire() else {
            return Err(self.refuse(
                Refusal::NoSpace,
                "is busy with other clones of this volume; try again",
            ));
        };
        let label = VolumeLabel {
            volume: request.clone,
            name: request.name.clone(),
        };
        let _whole_log = log.hold(Lsn::INVALID);
        let (mut administration, mut known) = (None, None);
        let added = self.add_as(clone_id(original.segment.id()), &label, |dir, segment| {
            let (offer, snapshot) = make_offer(original, request.until, dir, segment)?;
            let fork = agree(&offer)?;
            let assignment = Assignment {
                volume: request.clone,
                system_identifier: request.system_identifier,
                membership: fork.membership.clone(),
            };
            let meta = fork.meta(&offer, self.config.name.clone(), assignment);
            let meta = meta.ok_or_else(|| io::Error::other("the fork does not fit the offer"))?;
            let log_from = match snapshot {
                Some(snapshot) => snapshot.log_from.min(
                    self.fork_pages(dir, request, fork.lsn())
                        .map_err(io::Error::other)?,
                ),
                None => Lsn::INVALID,
            };
            known = Some(log.known_frames(meta.scl));
            log.link_into(
                &dir.join("log"),
                segment,
                log_from.min(fork.shortest_log)..fork.lsn(),
                meta.scl,
            )?;
            if request.is_archive_exempt {
                self.disk().replace(&dir.join(DRILL_FILE), &[])?;
            }
            Segment::format(&**self.disk(), dir, &meta)?;
            for name in ValueName::ALL {
                let saved = original.segment.value_file(name).read().unwrap_or_default();
                ValueFile::open(Arc::clone(self.disk()), dir, name).inherit(saved)?;
            }
            // Two clients that create the same volume must not both succeed.
            administration = Some(self.administration.lock());
            if self
                .list()
                .iter()
                .any(|other| other.volume() == Some(request.clone))
            {
                return Err(io::Error::other(format!(
                    "volume {} already exists",
                    request.clone
                )));
            }
            Ok(())
        });
        drop(administration);
        let segment = added?;
        *self.entry(request.clone, segment)?.known_frames.lock() = known;
        Ok(segment)
    }

    fn fork_pages(&self, dir: &Path, request: &CloneRequest, lsn: Lsn) -> Result<Lsn, DerivedError> {
        let pages = OpenSnapshot::open(&dir.join("derived"), &self.config.derived)?;
        // The chosen log contains every record that was durable here before the offer, unless it is cut.
        if request.until.is_some() {
            pages.delete_above(lsn)?;
        }
        pages.fork(lsn, request.system_identifier)
    }
}

fn make_offer(
    original: &OpenSegment,
    until: Option<Lsn>,
    dir: &Path,
    segment: SegmentId,
) -> io::Result<(Offer, Option<Snapshot>)> {
    let snapshot = link_pages(original, until, &dir.join("derived")).map_err(io::Error::other)?;
    let state = || {
        original
            .segment
            .log_to_clone()
            .map_err(|refused| io::Error::other(refused.message))
    };
    let (log, hot_log) = (state()?, original.segment.log());
    let mut offer = Offer {
        original: original.segment.id(),
        segment,
        pages_at: None,
        end: log.scl,
        log,
    };
    let Some(snapshot) = snapshot else {
        let oldest = original
            .backtrack
            .oldest()
            .unwrap_or_else(|| original.derived.applied_lsn());
        offer.pages_at = until.is_some_and(|until| oldest > until).then_some(oldest);
        return Ok((offer, None));
    };
    if Some(snapshot.base.base) != offer.log.base || snapshot.log_from < hot_log.begin() {
        return Err(io::Error::other("the log does not continue the pages"));
    }
    offer.pages_at = Some(snapshot.applied);
    if let Some(until) = until.filter(|until| *until < offer.log.scl) {
        offer.end = hot_log.record_end_at_or_below(until)?;
        if offer.reach(&state()?.history) < until || hot_log.scl() < until {
            return Err(io::Error::other(format!(
                "a new writer has cut the log below {until}"
            )));
        }
    }
    Ok((offer, Some(snapshot)))
}

/// Fills `root` with the newest pages that are not above `until`, if there are any.
fn link_pages(
    original: &OpenSegment,
    until: Option<Lsn>,
    root: &Path,
) -> Result<Option<Snapshot>, DerivedError> {
    let (derived, until) = (&original.derived, until.unwrap_or(Lsn::MAX));
    let is_intact = derived
        .share()
        .is_some_and(|share| share.covers(original.segment.share()));
    if is_intact && derived.applied_lsn() <= until {
        let snapshot = derived.snapshot(root)?;
        if snapshot.applied <= until {
            return Ok(Some(snapshot));
        }
        remove_directory(root);
    }
    original.backtrack.duplicate(until, root, derived)
}
