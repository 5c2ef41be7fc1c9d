//! The membership that a segment knows.
//!
//! Only the holder of the promised epoch changes it, and a change is persisted before it is answered. Addresses are hints
//! on which nothing depends, so they are persisted with the next refresh of the metadata.

use types::{Epoch, Membership, Share};

use super::{Command, SegmentMachine, Step};
use crate::{Monotonic, Refusal, Refused, RequestContext};

impl SegmentMachine {
    /// Takes the writer's membership if it is higher than the known one, or else its addresses if they are newer. When the
    /// commands have been carried out, a membership at least as high is persisted.
    pub fn change_membership(
        &mut self,
        context: &RequestContext,
        membership: &Membership,
        now: Monotonic,
    ) -> Step {
        self.check_context(context, now)?;
        if context.epoch >= self.meta.promised {
            // A segment with holes in its log needs its peers' addresses to fill them.
            self.learn_addresses(membership);
        }
        self.refuse_if_damaged(now)?;
        self.refuse_unless_promised(context.epoch, now)?;
        if self.is_frozen() {
            let message = format!("epoch {} is promised here, but not started", context.epoch);
            return Err(self.refuse(Refusal::NotStarted, now, message));
        }
        self.check_stamp(membership, now)?;
        Ok(self.persist_if_higher(membership))
    }

    /// Returns the share that the membership gives this segment, or `None` if it does not name it.
    pub fn share(&self) -> Option<Share> {
        let membership = &self.meta.assignment.as_ref()?.membership;
        Some(membership.member(self.meta.segment)?.share)
    }

    /// Returns the share to which the store may narrow, because the writer of `epoch` has permitted that under this version of its membership.
    pub fn permitted_share(&self, epoch: Epoch, version: u64) -> Option<Share> {
        let membership = &self.meta.assignment.as_ref()?.membership;
        self.share().filter(|_| membership.rank() == (epoch, version))
    }

    /// Checks that a request of the promised epoch's writer is counted under no lower membership than the known one.
    ///
    /// # Errors
    /// The refusal to send back.
    pub fn check_membership(&self, context: &RequestContext, now: Monotonic) -> Result<(), Box<Refused>> {
        match &self.meta.assignment {
            Some(known) if known.membership.rank() > (context.epoch, context.membership_version) => {
                let message = format!(
                    "node {} knows membership {}, the request is of {}",
                    self.meta.node, known.membership.version, context.membership_version
                );
                Err(self.refuse(Refusal::Membership, now, message))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_stamp(&self, membership: &Membership, now: Monotonic) -> Result<(), Box<Refused>> {
        if membership.stamp == self.meta.promised && !membership.members.is_empty() {
            return Ok(());
        }
        let message = format!(
            "invalid membership: expected members and the stamp {}",
            self.meta.promised
        );
        Err(self.refuse(Refusal::Membership, now, message))
    }

    pub(super) fn persist_if_higher(&mut self, membership: &Membership) -> Vec<Command> {
        if self.adopt_membership(membership) {
            vec![Command::Persist(Box::new(self.recorded()))]
        } else {
            Vec::new()
        }
    }

    /// Adopts `membership` if it is higher than the known one. Returns whether it was.
    pub(super) fn adopt_membership(&mut self, membership: &Membership) -> bool {
        self.learn_addresses(membership);
        match &mut self.meta.assignment {
            Some(known) if known.membership.rank() < membership.rank() => {
                known.membership.clone_from(membership);
                true
            }
            _ => false,
        }
    }

    /// Adopts the addresses of `membership` if they are newer and for the same members. Returns whether it did.
    pub fn learn_addresses(&mut self, membership: &Membership) -> bool {
        let assignment = self.meta.assignment.as_mut();
        let is_news = assignment.is_some_and(|assignment| assignment.membership.learn_addresses(membership));
        self.refresh_is_due |= is_news;
        is_news
    }
}
