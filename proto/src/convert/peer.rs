//! Conversions for `peer.proto`.

use quorum::RequestContext;
use quorum::catch_up::{PeerReport, Progress, PullRange};
use quorum::segment::CompleteBase;
use quorum::slots::SavedSlots;
use types::{Epoch, History, HistoryRest, Lsn, Membership, SegmentId, Share};

use super::common::{history_entries, history_entries_to_wire};
use super::{WireError, history_from_wire, history_to_wire, optional_epoch, uuid_from_wire, uuid_to_wire};
use crate::v1;

/// One segment's request for the state of another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerQuestion {
    /// Its segment is the one that receives the request.
    pub context: RequestContext,
    /// Epochs from the requesting segment's history.
    pub landmarks: Vec<Epoch>,
    /// The revision of the requesting segment's membership.
    pub address_revision: u64,
    /// The requesting segment, if it names itself.
    pub asker: Option<SegmentId>,
    /// The requesting segment needs no log below this.
    pub intact: Lsn,
    /// Whether it asks where to begin its log.
    pub wants_offer: bool,
}

/// A segment's answer about its own state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerAnswer {
    pub sender: SegmentId,
    pub history: HistoryRest,
    pub scl: Lsn,
    /// The VDL under the last epoch of the history.
    pub vdl: Lsn,
    /// The beginning of the sender's log, which holds nothing below it.
    pub log_begin: Lsn,
    /// Set if the sender's addresses are newer than the requesting segment's.
    pub membership: Option<Membership>,
    /// The most that the sender has ever heard from the requesting segment.
    pub heard: Progress,
    pub offer: Option<PeerOffer>,
    /// The share of the sender's page store. `None` without an intact one.
    pub share: Option<Share>,
}

/// Everything that a segment without a base needs to begin its log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerOffer {
    pub base: CompleteBase,
    /// As in [`quorum::segment::LogOffer`].
    pub begin: Lsn,
    pub slots: SavedSlots,
}

impl TryFrom<v1::PeerOffer> for PeerOffer {
    type Error = WireError;
    fn try_from(wire: v1::PeerOffer) -> Result<PeerOffer, WireError> {
        Ok(PeerOffer {
            base: CompleteBase {
                base: wire.base.ok_or(WireError::Missing("the base"))?.try_into()?,
                facts: wire.facts.ok_or(WireError::Missing("the facts"))?.try_into()?,
            },
            begin: Lsn(wire.begin_lsn),
            slots: wire.slots.unwrap_or_default().into(),
        })
    }
}

impl From<PeerOffer> for v1::PeerOffer {
    fn from(offer: PeerOffer) -> v1::PeerOffer {
        v1::PeerOffer {
            base: Some(offer.base.base.into()),
            facts: Some(offer.base.facts.into()),
            begin_lsn: offer.begin.0,
            slots: Some((&offer.slots).into()),
        }
    }
}

impl PeerAnswer {
    /// Returns the report for a segment with the history `asker`, or `None` if the answer does not fit that history.
    pub fn report(&self, asker: &History) -> Option<PeerReport> {
        Some(PeerReport {
            history: asker.completed_by(&self.history)?,
            scl: self.scl,
            vdl: self.vdl,
        })
    }
}

impl TryFrom<v1::PeerQuestion> for PeerQuestion {
    type Error = WireError;
    fn try_from(wire: v1::PeerQuestion) -> Result<PeerQuestion, WireError> {
        let landmarks: Result<Vec<Epoch>, WireError> =
            wire.landmarks.into_iter().map(Epoch::try_from).collect();
        Ok(PeerQuestion {
            context: wire
                .context
                .ok_or(WireError::Missing("the context"))?
                .try_into()?,
            landmarks: landmarks?,
            intact: Lsn(wire.intact_lsn),
            address_revision: wire.address_revision,
            wants_offer: wire.wants_offer,
            asker: match wire.asker.is_empty() {
                true => None, // a node of an earlier version
                false => Some(SegmentId(uuid_from_wire(&wire.asker, "the asker")?)),
            },
        })
    }
}

impl From<PeerQuestion> for v1::PeerQuestion {
    fn from(question: PeerQuestion) -> v1::PeerQuestion {
        v1::PeerQuestion {
            context: Some(question.context.into()),
            intact_lsn: question.intact.0,
            landmarks: question.landmarks.into_iter().map(Into::into).collect(),
            address_revision: question.address_revision,
            wants_offer: question.wants_offer,
            asker: question
                .asker
                .map_or_else(Default::default, |asker| uuid_to_wire(asker.0)),
        }
    }
}

impl TryFrom<v1::PeerState> for PeerAnswer {
    type Error = WireError;
    fn try_from(wire: v1::PeerState) -> Result<PeerAnswer, WireError> {
        Ok(PeerAnswer {
            sender: SegmentId(uuid_from_wire(&wire.segment, "the sender")?),
            history: HistoryRest {
                after: optional_epoch(wire.common)?,
                entries: history_entries(wire.history)?,
            },
            scl: Lsn(wire.scl),
            vdl: Lsn(wire.vdl),
            log_begin: Lsn(wire.log_begin),
            membership: wire.membership.map(Membership::try_from).transpose()?,
            offer: wire.offer.map(PeerOffer::try_from).transpose()?,
            share: wire.share.map(super::share_from_wire).transpose()?,
            heard: Progress {
                epoch: optional_epoch(wire.heard_epoch)?,
                scl: Lsn(wire.heard_scl),
            },
        })
    }
}

impl From<PeerAnswer> for v1::PeerState {
    fn from(answer: PeerAnswer) -> v1::PeerState {
        let PeerAnswer { history, .. } = answer;
        v1::PeerState {
            segment: uuid_to_wire(answer.sender.0),
            common: history.after.is_some().then(|| history.after.into()),
            history: history_entries_to_wire(&history.entries),
            scl: answer.scl.0,
            vdl: answer.vdl.0,
            refused: None,
            archive: None,
            is_archive_exempt: false,
            log_begin: answer.log_begin.0,
            membership: answer.membership.map(Into::into),
            heard_epoch: answer.heard.epoch.is_some().then(|| answer.heard.epoch.into()),
            heard_scl: answer.heard.scl.0,
            offer: answer.offer.map(Into::into),
            share: answer.share.map(|share| share.number().into()),
        }
    }
}

/// A peer's request for log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PullRequest {
    pub context: RequestContext,
    pub range: PullRange,
}

impl TryFrom<v1::PullLogRequest> for PullRequest {
    type Error = WireError;
    fn try_from(wire: v1::PullLogRequest) -> Result<PullRequest, WireError> {
        Ok(PullRequest {
            context: wire
                .context
                .ok_or(WireError::Missing("the context"))?
                .try_into()?,
            range: PullRange {
                history: history_from_wire(wire.history)?,
                from: Lsn(wire.from_lsn),
                until: Lsn(wire.until_lsn),
            },
        })
    }
}

impl From<PullRequest> for v1::PullLogRequest {
    fn from(request: PullRequest) -> v1::PullLogRequest {
        v1::PullLogRequest {
            context: Some(request.context.into()),
            history: history_to_wire(&request.range.history),
            from_lsn: request.range.from.0,
            until_lsn: request.range.until.0,
        }
    }
}
