//! The segment's part in a clone, as the original and as the copy.

use quorum::Refused;
use quorum::segment::Granted;

use super::Segment;

impl Segment {
    /// Returns the persisted state of the log, for an offer to clone it. Blocks.
    ///
    /// # Errors
    /// The segment is damaged.
    pub fn log_to_clone(&self) -> Result<Granted, Box<Refused>> {
        let _control = self.control.lock();
        let guarded = self.lock_when_settled();
        guarded.machine.check_undamaged(self.now())?;
        let mut log = guarded.machine.granted();
        // The other members may have made their offers before the log reached the VDL.
        log.vdl = log.vdl.min(log.scl);
        Ok(log)
    }

    /// Asks the peers for missing log without waiting for the next round of gossip.
    pub fn catch_up_soon(&self) {
        self.catch_up_now.notify_one();
    }
}
