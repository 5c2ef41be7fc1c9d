//! Keeps a replica from reading one writer's pages under the epoch of an earlier writer.
//!
//! A replica gets its log from whichever server is the writer, and learns of a new epoch only later. A segment that has
//! missed the takeover still answers under the old epoch, from a tail that the takeover has cut everywhere else. That
//! tail has other records at the same LSNs.
//!
//! Each writer's log begins with a shutdown checkpoint. So after redo has passed one, no page is requested until a read
//! quorum has confirmed the epoch.

use std::sync::Arc;

use client::{Attachment, ClientConfig, PageError, Transport, observe_volume};
use tokio::sync::{Mutex, watch};
use types::Lsn;

pub struct EpochCheck {
    /// The epoch under which pages are requested.
    attachment: watch::Receiver<Arc<Attachment>>,
    transport: Transport,
    /// The end of the last shutdown checkpoint after which the epoch was confirmed. Locked while the nodes are asked.
    confirmed: Mutex<Lsn>,
}

impl EpochCheck {
    pub fn new(attachment: watch::Receiver<Arc<Attachment>>, transport: Transport) -> EpochCheck {
        EpochCheck {
            attachment,
            transport,
            confirmed: Mutex::new(Lsn::INVALID),
        }
    }

    /// Checks that the epoch's log contains the shutdown checkpoint that ends at `checkpoint`, which is durable.
    ///
    /// # Errors
    /// Too few nodes answer, or the link worker has not followed the volume to its epoch yet. Both may pass.
    pub async fn confirm(&self, checkpoint: Lsn) -> Result<(), PageError> {
        let attachment = self.attachment.borrow().clone();
        if checkpoint <= attachment.vdl {
            return Ok(());
        }
        let not_yet = |reason: String| PageError::NoAnswer(vec![reason]);
        let Ok(mut confirmed) = self.confirmed.try_lock() else {
            return Err(not_yet("the volume's epoch has not been confirmed".to_owned()));
        };
        if checkpoint <= *confirmed {
            return Ok(());
        }
        let members = attachment.membership.members.iter();
        let config = ClientConfig {
            nodes: members.map(|member| member.address.clone()).collect(),
            volume: Some(attachment.volume),
            transport: self.transport.clone(),
        };
        let observed = observe_volume(&config).await;
        let epoch = observed.map_err(|error| not_yet(error.to_string()))?.epoch;
        if epoch != attachment.epoch {
            return Err(not_yet(format!(
                "this replica has not followed the volume to epoch {epoch} yet"
            )));
        }
        *confirmed = checkpoint;
        Ok(())
    }
}
