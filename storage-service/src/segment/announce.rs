//! Announcements of the volume's servers. They change only memory, so they do not wait for control requests.

use quorum::succession::{Announcement, Outlook};
use quorum::{Refused, RequestContext};
use types::ComputeId;

use super::Segment;

impl Segment {
    /// Lists a server, and renews its lease if it is the writer.
    ///
    /// # Errors
    /// The refusal to reply with.
    pub fn announce(
        &self,
        context: &RequestContext,
        announcement: Announcement,
        may_write: bool,
    ) -> Result<Outlook, Box<Refused>> {
        let mut guarded = self.state.lock();
        guarded
            .machine
            .announce(context, announcement, may_write, self.now())
    }

    /// Keeps the order that a replica become the writer.
    ///
    /// # Errors
    /// The refusal to reply with.
    pub fn order_handover(
        &self,
        context: &RequestContext,
        successor: ComputeId,
    ) -> Result<Outlook, Box<Refused>> {
        let mut guarded = self.state.lock();
        guarded.machine.order_handover(context, successor, self.now())
    }

    /// Returns this segment's view of the volume's servers.
    pub fn outlook(&self) -> Outlook {
        self.with_machine(|machine| machine.outlook(self.now()))
    }
}
