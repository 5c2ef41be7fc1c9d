//! Announcements: the segment's side of [`crate::succession`].

use types::ComputeId;

use super::SegmentMachine;
use crate::follow::KnownRole;
use crate::succession::{Announcement, Outlook};
use crate::{Monotonic, Refused, RequestContext};

impl SegmentMachine {
    /// Lists a server. The announcement of the promised epoch's writer also renews its lease, and that of any other writer
    /// is ignored. `may_write` tells whether the sender has the permission to write to the volume.
    ///
    /// # Errors
    /// The request is for another segment, or this one does not vote.
    pub fn announce(
        &mut self,
        context: &RequestContext,
        announcement: Announcement,
        may_write: bool,
        now: Monotonic,
    ) -> Result<Outlook, Box<Refused>> {
        self.check_context(context, now)?;
        self.refuse_if_damaged(now)?;
        let Announcement { report, lease } = announcement;
        if report.is_replica() {
            self.registry.list(report, may_write, now);
        } else if may_write && context.epoch == self.meta.promised {
            self.lease.set_length(lease, now);
            self.registry.list(report, may_write, now);
            return Ok(Outlook {
                lease_remaining: self.lease.guaranteed(now),
                ..self.outlook(now)
            });
        }
        Ok(self.outlook(now))
    }

    /// Keeps an operator's order that a replica become the writer, until the replica fetches it.
    ///
    /// # Errors
    /// As for [`Self::announce`].
    pub fn order_handover(
        &mut self,
        context: &RequestContext,
        successor: ComputeId,
        now: Monotonic,
    ) -> Result<Outlook, Box<Refused>> {
        self.check_context(context, now)?;
        self.refuse_if_damaged(now)?;
        self.registry.order(successor, now);
        Ok(self.outlook(now))
    }

    /// Returns this segment's view of the volume's servers.
    pub fn outlook(&self, now: Monotonic) -> Outlook {
        Outlook {
            promised: self.meta.promised,
            lease_remaining: self.lease.remaining(now),
            is_owner_stopped: self.lease.is_returned(),
            vdl: self.vdl,
            servers: self.registry.listings(now),
            successor: self.registry.successor(now),
            role: self
                .meta
                .assignment
                .as_ref()
                .map(|it| KnownRole::of(&it.membership))
                .unwrap_or_default(),
            followers: self.followers.listings(now),
        }
    }
}
