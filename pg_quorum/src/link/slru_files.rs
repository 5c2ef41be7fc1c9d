//! Fetches a file of transaction state, in the process that needs it.
//!
//! This does not involve the link worker, because the startup process of a crash restart runs before any worker does
//! (`maybe_start_bgworkers`, postmaster.c 15.20). A file is fetched once in a run, so connections are not kept.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Context;
use client::{Attachment, ClientConfig, PageReader, SlruRequest, observe_volume};
use pgdata::SLRU_PAGES_PER_FILE;
use types::SlruKind;

use super::LinkSettings;
use super::reading::pages;
use crate::os::thread::block_on_quiet_thread;
use crate::pg::server;
use crate::shared::{LinkState, state};

/// The attachment with which this process of a replica has fetched its last file. `attach.json` has only the first epoch.
static LAST_USED: Mutex<Option<Attachment>> = Mutex::new(None);

/// Returns the file that begins with `first_page`, which this server must not have changed since its attach. It is as of a
/// position between the attach and the VDL, or what a replica has replayed.
///
/// # Errors
/// No node has answered in time. The next call uses the position, the epoch and the addresses of its own time.
pub fn fetch_slru_file(kind: SlruKind, first_page: u32, timeout: Duration) -> anyhow::Result<Vec<u8>> {
    let config = ClientConfig {
        nodes: Vec::new(),
        volume: None,
        transport: LinkSettings::current()?.transport,
    };
    let pgdata = server::data_directory();
    let body = async move || {
        let pages: Vec<u32> = (first_page..).take(SLRU_PAGES_PER_FILE as usize).collect();
        let lsn = state().vdl();
        let not_modified_since = state().read_floor().min(lsn);
        let request = SlruRequest {
            kind,
            pages: &pages,
            lsn,
            not_modified_since,
            timeout,
        };
        read(&pgdata, config, request).await
    };
    block_on_quiet_thread("slru", body)?
}

async fn read(pgdata: &Path, mut config: ClientConfig, request: SlruRequest<'_>) -> anyhow::Result<Vec<u8>> {
    let mut attachment =
        pgdata::load_attachment(pgdata)?.context("this directory is not attached to a volume")?;
    state().segments.locate(&mut attachment.membership);
    if state().is_replica() {
        config.volume = Some(attachment.volume);
        config = config.with_members(&attachment.membership);
        let last_used = LAST_USED.lock().ok().and_then(|mut last| last.take());
        attachment = last_used.unwrap_or(attachment);
        if !is_current(&attachment) {
            attachment = observe_volume(&config).await?;
        }
    }
    let answer = PageReader::new(attachment.clone(), &config.transport)?
        .get_slru_pages(request)
        .await?;
    if state().is_replica()
        && let Ok(mut last) = LAST_USED.lock()
    {
        *last = Some(attachment);
    }
    Ok(answer.pages.iter().map(pages::bytes).collect::<Vec<_>>().concat())
}

/// Whether the epoch is the one that the link worker follows, and its log contains all that the replica has replayed, by the
/// rule of `reading::epoch_check`. The position of the request must have been read before.
fn is_current(attachment: &Attachment) -> bool {
    state().link() == LinkState::Running
        && state().epoch() == attachment.epoch.number
        && state().replay.last_shutdown_checkpoint() <= attachment.vdl
}
