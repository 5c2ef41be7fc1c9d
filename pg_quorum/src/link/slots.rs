//! Saves a replication slot on the nodes, in the process that changes it.
//!
//! This does not involve the link worker, because the shutdown checkpoint saves slots after the worker has left. Like a
//! commit, a save waits until there is a quorum, the server is fenced, or a shutdown gives up.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use client::{Transport, update_slots};
use quorum::slots::{ReplicationSlot, Slots};
use types::Lsn;

use super::{LinkSettings, ship_without_worker};
use crate::os::thread::block_on_quiet_thread;
use crate::pg::process::postmaster_death;
use crate::pg::server;
use crate::pg::session::wait_event::WaitEvent;
use crate::pg::xlog::{syncrep, wal};
use crate::shared::{INTERRUPT_POLL, state};

/// How long to try with one epoch and one set of addresses. The link worker may renew both.
const ATTEMPT: Duration = Duration::from_secs(2);
/// How long to pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);
/// How often to check whether the save of another process has ended.
const LOCK_POLL: Duration = Duration::from_millis(5);

/// Returns when four segments have the slot with this state file, and the WAL that it refers to.
///
/// # Errors
/// The wait was given up, or a local file cannot be read. The slot may have been saved anyway.
pub fn save_slot(name: &str, state_file: &Path) -> anyhow::Result<()> {
    let read = pgdata::read_slot(&server::data_directory(), state_file);
    let (slot_state, slot) = read.map_err(|failure| anyhow!(failure.message))?;
    // A client can confirm a position that does not exist.
    wait_until_durable(slot_state.highest_lsn.min(wal::inserted_end()))?;
    replace(name.to_owned(), Some(slot))
}

/// Returns when four segments no longer have the slot.
///
/// # Errors
/// As for [`save_slot`].
pub fn drop_slot(name: &str) -> anyhow::Result<()> {
    replace(name.to_owned(), None)
}

/// Waits for the VDL. After a failover, a position above it would be in other WAL, and the slot would skip that.
fn wait_until_durable(lsn: Lsn) -> anyhow::Result<()> {
    while state().vdl() < lsn {
        check_may_wait()?;
        wal::flush_inserted();
        if state().link_gone() {
            ship_without_worker();
        }
        state().wait_for_vdl(lsn, Some(INTERRUPT_POLL), &|| false);
    }
    Ok(())
}

fn check_may_wait() -> anyhow::Result<()> {
    if state().fenced() {
        bail!("another compute has taken the volume");
    }
    if state().give_up_commits() || state().slot_saves.is_given_up() {
        bail!("the shutdown no longer waits for four storage nodes");
    }
    Ok(())
}

fn replace(name: String, slot: Option<ReplicationSlot>) -> anyhow::Result<()> {
    let mut settings = LinkSettings::current()?;
    settings.transport.timeouts.quorum = ATTEMPT;
    let pgdata = server::data_directory();
    let change = move |slots: &mut Slots| {
        slots.remove(&name);
        slots.extend(slot.clone().map(|slot| (name.clone(), slot)));
    };
    let body = async move || {
        tokio::select! {
            biased;
            outcome = fail_when_given_up(settings.shutdown_patience) => outcome,
            outcome = update(&pgdata, &settings.transport, change) => outcome,
        }
    };
    postmaster_death::die_with_postmaster();
    let _waiting = WaitEvent::SyncRep.begin();
    let outcome = block_on_quiet_thread("slots", body);
    if state().slot_saves.is_given_up() && state().link_gone() {
        // The shutdown checkpoint must not wait for the same nodes again.
        state().set_give_up_commits();
        syncrep::terminate_waiters();
    }
    outcome?
}

async fn fail_when_given_up(shutdown_patience: Duration) -> anyhow::Result<()> {
    let mut stopping_since = None;
    loop {
        check_may_wait()?;
        tokio::time::sleep(INTERRUPT_POLL).await;
        if state().is_stopping() {
            let since = stopping_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= shutdown_patience.max(ATTEMPT) {
                state().slot_saves.give_up();
            }
        }
    }
}

async fn update(pgdata: &Path, transport: &Transport, change: impl Fn(&mut Slots)) -> anyhow::Result<()> {
    let _lock = lock(pgdata).await?;
    let mut is_logged = false;
    loop {
        let mut attachment =
            pgdata::load_attachment(pgdata)?.context("this directory is not attached to a volume")?;
        state().segments.locate(&mut attachment.membership);
        let number = state().slot_saves.next_number();
        let Err(error) = update_slots(&attachment, number, transport, &change).await else {
            return Ok(());
        };
        if !is_logged {
            is_logged = true;
            eprintln!("pg_quorum: waiting to save a replication slot: {error}");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Excludes the saves of other processes until the result is dropped, or this process ends.
async fn lock(pgdata: &Path) -> std::io::Result<File> {
    let directory = File::open(pgdata.join(pgdata::SLOTS_DIRECTORY))?;
    loop {
        match directory.try_lock() {
            Ok(()) => return Ok(directory),
            Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_POLL).await,
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}
