//! Assignment of a formatted directory to a volume as its segment, and the import of its base.

use types::{Base, ClusterFacts, History, Lsn, Membership, SegmentId, VolumeId};

use super::{Assignment, Command, CompleteBase, SegmentMachine, SegmentMeta, Step};
use crate::{Monotonic, Refusal, Refused, RequestContext};

/// The system identifier of a volume that is created before its cluster is known.
pub const ANY_CLUSTER: u64 = 0;

/// A request to make a segment a member of a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateRequest {
    pub volume: VolumeId,
    pub system_identifier: u64,
    pub membership: Membership,
    /// The target segment.
    pub segment: SegmentId,
}

impl SegmentMachine {
    /// Makes this segment a member of a volume. Repeating the request is harmless. A segment is never reassigned.
    ///
    /// A replacement for a member gets the current membership, which does not name it yet. Its Start brings one that does.
    pub fn create(&mut self, request: CreateRequest, now: Monotonic) -> Step {
        assert!(
            !self.draining,
            "a volume is created while a promise waits for the log"
        );
        self.refuse_if_damaged(now)?;
        if request.segment != self.meta.segment {
            return Err(self.refuse(
                Refusal::NotMember,
                now,
                format!("node {} keeps segment {}", self.meta.node, self.meta.segment),
            ));
        }
        let assignment = Assignment {
            volume: request.volume,
            system_identifier: request.system_identifier,
            membership: request.membership,
        };
        if let Some(assigned) = &self.meta.assignment {
            if assigned.names_the_same_as(&assignment) {
                return Ok(vec![Command::AnswerCreate]);
            }
            let message = format!("volume {} has a different membership here", assigned.volume);
            return Err(self.refuse(Refusal::Membership, now, message));
        }
        self.meta = SegmentMeta {
            assignment: Some(assignment),
            ..SegmentMeta::formatted(self.meta.node.clone(), self.meta.segment)
        };
        self.scl = Lsn::INVALID;
        self.vdl = Lsn::INVALID;
        self.log_end = Lsn::INVALID;
        let meta = self.recorded();
        Ok(vec![
            Command::Persist(Box::new(meta)),
            Command::DropBase,
            Command::AnswerCreate,
        ])
    }

    /// Begins the import of a base from the promised epoch's writer. The remains of an unfinished import are discarded.
    ///
    /// If no commands are returned, this base is already complete.
    pub fn begin_import(&mut self, context: &RequestContext, base: Base, now: Monotonic) -> Step {
        self.check_import(context, now)?;
        if self.meta.base.is_some_and(|complete| complete.base == base) {
            return Ok(Vec::new());
        }
        if self.vdl.is_valid() {
            return Err(self.refuse(
                Refusal::OtherStart,
                now,
                "the volume already has a durable log, so its base cannot be replaced".to_owned(),
            ));
        }
        // The writer of an epoch that began only here never held the volume.
        self.meta.history = History::default();
        self.meta.starting = None;
        self.meta.base = None;
        self.scl = Lsn::INVALID;
        self.log_end = Lsn::INVALID;
        let meta = self.recorded();
        Ok(vec![Command::Persist(Box::new(meta)), Command::DropBase])
    }

    /// Completes an import, after every item of the base has been received and synced.
    pub fn complete_import(
        &mut self,
        context: &RequestContext,
        base: Base,
        facts: ClusterFacts,
        now: Monotonic,
    ) -> Step {
        self.check_import(context, now)?;
        let expected = self
            .meta
            .assignment
            .as_ref()
            .map(|volume| volume.system_identifier);
        if expected != Some(facts.system_identifier) && expected != Some(ANY_CLUSTER) {
            return Err(self.refuse(
                Refusal::NotMember,
                now,
                format!(
                    "the base belongs to the cluster with system identifier {}, but the volume does not",
                    facts.system_identifier
                ),
            ));
        }
        if self.meta.base.is_some() {
            return Err(self.refuse(
                Refusal::OtherStart,
                now,
                "another import has been completed in the meantime".to_owned(),
            ));
        }
        self.meta.base = Some(CompleteBase { base, facts });
        self.scl = base.lsn;
        self.adopt_reached_entries();
        let meta = self.recorded();
        // The log comes first, because a complete base without log files counts as damage.
        Ok(vec![
            Command::BeginLog { at: base.lsn },
            Command::Persist(Box::new(meta)),
            Command::AnswerImport,
        ])
    }

    /// Checks whether items of an import may still be accepted.
    ///
    /// # Errors
    /// The writer has been fenced, or the segment cannot take part.
    pub fn check_import(&self, context: &RequestContext, now: Monotonic) -> Result<(), Box<Refused>> {
        assert!(!self.draining, "an import step while a promise waits for the log");
        self.check_context(context, now)?;
        self.refuse_if_damaged(now)?;
        self.refuse_if_read_only(now)?;
        self.refuse_unless_promised(context.epoch, now)
    }

    /// Renews the lease during an import. An import is like a long Start: its items show that the writer is alive.
    pub fn renew_lease_by_import(
        &mut self,
        context: &RequestContext,
        now: Monotonic,
    ) -> Result<(), Box<Refused>> {
        self.check_import(context, now)?;
        self.renew_lease(now);
        Ok(())
    }
}
