//! A later epoch for this server, after another compute's failover has failed.
//!
//! It is requested on a thread with a runtime of its own. The link worker continues in the meantime, and so do commits
//! if a write quorum is left. The thread calls no PostgreSQL functions.

use std::path::Path;
use std::sync::Arc;

use client::{Attachment, Fenced, Transport, renew_volume};
use pgdata::ComputeIdentity;
use tokio::sync::watch;

use crate::attach;
use crate::os::thread::spawn_quiet_thread;
use crate::pg::server;

/// The later epoch, or the compute that has the volume.
pub type Outcome = Result<Attachment, Arc<Fenced>>;

/// A renewal in progress, with its outcome once there is one.
pub type Renewal = watch::Receiver<Option<Outcome>>;

/// Returns the outcome, if there is one.
///
/// # Errors
/// The thread has ended without an outcome. Nothing can be shipped any longer.
pub fn outcome(renewal: &Renewal) -> anyhow::Result<Option<Outcome>> {
    // The order matters, because the thread sends its outcome before it ends.
    let is_over = renewal.has_changed().is_err();
    let outcome = renewal.borrow().clone();
    anyhow::ensure!(outcome.is_some() || !is_over, "the epoch was not renewed");
    Ok(outcome)
}

/// Waits until [`outcome`] has something to return. Without a renewal, waits forever.
pub async fn ended(renewal: &mut Option<Renewal>) {
    match renewal {
        // An error means that the thread has ended.
        Some(renewal) => {
            let _ended = renewal.changed().await;
        }
        None => std::future::pending().await,
    }
}

/// Begins to renew the epoch of `current`.
///
/// # Errors
/// The thread could not be created.
pub fn begin(current: Attachment, transport: Transport) -> std::io::Result<Renewal> {
    let (sender, renewal) = watch::channel(None);
    let pgdata = server::data_directory();
    let body = move || {
        if let Err(error) = renew(&pgdata, &current, &transport, &sender) {
            eprintln!("pg_quorum: could not renew the epoch: {error:#}");
        }
    };
    spawn_quiet_thread("renewal", body)?;
    Ok(renewal)
}

fn renew(
    pgdata: &Path,
    current: &Attachment,
    transport: &Transport,
    sender: &watch::Sender<Option<Outcome>>,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let progress = |text: &str| eprintln!("pg_quorum: {text}");
    if let Err(error) = note_attempt(pgdata) {
        eprintln!("pg_quorum: a start after a reboot may need quorumctl failover --force: {error:#}");
    }
    let renewed = match runtime.block_on(renew_volume(current, transport, &progress)) {
        Ok(renewed) => renewed,
        Err(fenced) => {
            sender.send_replace(Some(Err(Arc::new(fenced))));
            return Ok(());
        }
    };
    // For the processes that ship WAL after the link worker has left.
    pgdata::update_attachment(pgdata, &renewed)?;
    let number = renewed.epoch.number;
    sender.send_replace(Some(Ok(renewed)));
    if let Err(error) = note_held(pgdata, number) {
        eprintln!("pg_quorum: the next start will keep no local pages: {error:#}");
    }
    Ok(())
}

/// Lets a start in another boot recognize the later epoch as its own, even if that is never noted.
fn note_attempt(pgdata: &Path) -> anyhow::Result<()> {
    if let Some(mut identity) = ComputeIdentity::load(pgdata)? {
        identity.unfinished_attaches = vec![identity.compute];
        identity.save(pgdata)?;
    }
    Ok(())
}

/// Notes the epoch, so that the next start finds that no other compute has held the volume since. Without this it can
/// keep less.
fn note_held(pgdata: &Path, number: u64) -> anyhow::Result<()> {
    if let Some(mut identity) = ComputeIdentity::load(pgdata)? {
        identity.last_held_epoch = number;
        identity.unfinished_attaches.clear();
        identity.save(pgdata)?;
    }
    attach::pass_on_note(number)?;
    Ok(())
}
