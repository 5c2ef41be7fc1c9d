//! The segment's side of [`crate::follow`].

use types::{Lineage, Lsn};

use super::SegmentMachine;
use crate::follow::{FollowerReport, Followers, SourceWriter};
use crate::{Monotonic, Refusal, Refused, RequestContext};

/// The log that a segment offers to followers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FollowedLog {
    /// No takeover cuts the log below this.
    pub end: Lsn,
    /// It has the entries of all records below `end`, because their epochs were started with them.
    pub lineage: Lineage,
    pub writer: Option<SourceWriter>,
}

impl FollowedLog {
    /// Whether only the ends differ.
    pub fn has_same_origin(&self, other: &FollowedLog) -> bool {
        (&self.lineage, &self.writer) == (&other.lineage, &other.writer)
    }
}

impl SegmentMachine {
    /// Returns the log for followers.
    ///
    /// # Errors
    /// The request is for another segment, or this one has no intact log.
    pub fn followed_log(
        &self,
        context: &RequestContext,
        now: Monotonic,
    ) -> Result<FollowedLog, Box<Refused>> {
        self.check_context(context, now)?;
        self.refuse_if_damaged(now)?;
        let (Some(assignment), Some(_)) = (&self.meta.assignment, &self.meta.base) else {
            return Err(self.refuse(Refusal::NotStarted, now, "it has no log yet".to_owned()));
        };
        let volume = assignment.volume;
        let writer = match assignment.membership.source() {
            Some(_) => self.followers.writer_of(volume, now),
            None => self.registry.writer(now).and_then(|server| {
                Some(SourceWriter {
                    volume,
                    host: server.host.clone()?,
                    port: server.port,
                })
            }),
        };
        Ok(FollowedLog {
            end: self.vdl.min(self.scl),
            lineage: assignment.membership.lineage(volume),
            writer,
        })
    }

    /// Keeps a relay's report on this volume, or on one of its followers.
    ///
    /// # Errors
    /// The request is for another segment.
    pub fn list_follower(
        &mut self,
        context: &RequestContext,
        report: FollowerReport,
        may_write: bool,
        now: Monotonic,
    ) -> Result<(), Box<Refused>> {
        self.check_context(context, now)?;
        self.followers.list(report, may_write, now);
        Ok(())
    }

    pub fn followers(&self) -> &Followers {
        &self.followers
    }
}
