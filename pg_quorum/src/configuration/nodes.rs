//! Requests for the volume's values. Unlike a commit, they give up after a few seconds.

use std::time::Duration;

use anyhow::{Context, Result};
use client::{Attachment, Transport, VolumeValues};
use quorum::values::ValueVersion;

use crate::os::thread::block_on_quiet_thread;
use crate::pg::server;
use crate::{settings, shared};

/// How long to repeat a request that fails.
const RETRY: Duration = Duration::from_secs(2);

pub fn connect(attachment: &Attachment, transport: &Transport) -> Result<VolumeValues> {
    let mut transport = transport.clone();
    transport.timeouts.quorum = RETRY;
    Ok(VolumeValues::connect(attachment, &transport)?)
}

/// Returns a version above those of all earlier attempts to save.
pub fn next_version(attachment: &Attachment) -> ValueVersion {
    ValueVersion {
        epoch: attachment.epoch.number,
        number: shared::state().slot_saves.next_number(),
    }
}

/// Returns the running server's epoch and members.
pub fn current_attachment() -> Result<Attachment> {
    let attachment = pgdata::load_attachment(&server::data_directory())?;
    let mut attachment = attachment.context("this directory is not attached to a volume")?;
    shared::state().segments.locate(&mut attachment.membership);
    Ok(attachment)
}

/// Runs requests for a process without a runtime, on a thread that receives no signals. They must not call PostgreSQL.
pub fn block_on<T: Send + 'static>(requests: impl AsyncFnOnce(Transport) -> T + Send + 'static) -> Result<T> {
    let transport = settings::transport()?;
    Ok(block_on_quiet_thread("values", async move || {
        requests(transport).await
    })?)
}
