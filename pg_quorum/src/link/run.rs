//! The link worker's process: its start, its threads and its end.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use client::{Attachment, Transport};
use pgrx::{PgLogLevel, PgSqlErrorCode};
use tokio::sync::watch;
use wal::WalError;

use super::reading::pages;
use super::reading::read_point::ReadPoints;
use super::shipping::local_wal::LocalWalError;
use super::shipping::worker;
use super::watching::{archive_watch, credential_watch, share_watch};
use super::{LinkSettings, replica, succession};
use crate::configuration;
use crate::os::thread::spawn_quiet_thread;
use crate::pg::process::{postmaster_death, worker as process};
use crate::pg::xlog::syncrep;
use crate::pg::{report, server};
use crate::shared::{self, LinkState, PageSlots, SharedState};

/// Runs the link worker. Returns when its work is done; a panic makes the caller abort.
///
/// # Panics
/// If the worker cannot continue. The server then restarts all its processes and attaches again.
pub fn run() {
    postmaster_death::die_with_postmaster();
    let state = shared::state();
    state.link_pid.store(std::process::id(), Ordering::Relaxed);
    let wakeup = shared::wal_wakeup().expect("the postmaster has made the wake-ups");
    state.set_default_worker_handler(process::handler_of(libc::SIGTERM)); // before it is replaced
    process::start_signals(wakeup);
    let attachment = pgdata::load_attachment(&server::data_directory())
        .expect("attach.json can be read")
        .expect("attach has written attach.json");
    // All commits of this server end above this position, so none of them evades a bound on loss.
    syncrep::release_waiters(attachment.vdl);
    let read_points = Arc::new(ReadPoints::default());
    let settings =
        LinkSettings::current().unwrap_or_else(|error| panic!("the files for TLS cannot be used: {error}"));
    let (epochs, current) = watch::channel(Arc::new(attachment));
    let served = Arc::default();
    for slots in PageSlots::all() {
        start_page_thread(
            slots,
            current.clone(),
            settings.transport.clone(),
            read_points.clone(),
            Arc::clone(&served),
        );
    }
    start_removal_thread();
    if state.is_replica() {
        run_replica(state, epochs, settings);
        state.set_link(LinkState::Gone);
        return;
    }
    let end = run_wal_path(state, epochs, &settings, read_points);
    match end {
        worker::End::Stopped {
            is_everything_durable,
        } => {
            if is_everything_durable {
                pgrx::log!("pg_quorum: everything is durable up to {}", state.vdl());
            } else {
                pgrx::warning!(
                    "pg_quorum: fewer than four storage nodes have accepted the last WAL; everything after {} exists only in this directory and is given up",
                    state.vdl()
                );
            }
            state.set_link(LinkState::Gone);
        }
        worker::End::Fenced(fenced) => {
            succession::role::step_down(state, &format!("another compute has taken the volume: {fenced}"))
        }
    }
}

fn run_replica(state: &'static SharedState, epochs: watch::Sender<Arc<Attachment>>, settings: LinkSettings) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime can be made");
    let outcome = runtime.block_on(async {
        tokio::spawn(configuration::watch(
            epochs.subscribe(),
            settings.transport.clone(),
        ));
        tokio::spawn(archive_watch::run(
            state,
            epochs.subscribe(),
            settings.transport.clone(),
        ));
        tokio::spawn(share_watch::run(
            state,
            epochs.subscribe(),
            settings.transport.clone(),
        ));
        tokio::spawn(credential_watch::run(
            epochs.borrow().volume,
            settings.transport.clone(),
        ));
        let link = replica::ReplicaLink::start(state, epochs, settings)?;
        state.set_link(LinkState::Running);
        link.run().await
    });
    if let Err(error) = outcome {
        panic!("the link worker cannot continue: {error:#}");
    }
}

fn run_wal_path(
    state: &'static SharedState,
    epochs: watch::Sender<Arc<Attachment>>,
    settings: &LinkSettings,
    read_points: Arc<ReadPoints>,
) -> worker::End {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime can be made");
    let outcome = runtime.block_on(async {
        tokio::spawn(configuration::watch(
            epochs.subscribe(),
            settings.transport.clone(),
        ));
        tokio::spawn(archive_watch::run(
            state,
            epochs.subscribe(),
            settings.transport.clone(),
        ));
        tokio::spawn(share_watch::run(
            state,
            epochs.subscribe(),
            settings.transport.clone(),
        ));
        tokio::spawn(credential_watch::run(
            epochs.borrow().volume,
            settings.transport.clone(),
        ));
        let worker = worker::Worker::start(state, epochs, settings.clone(), read_points)?;
        state.set_link(LinkState::Running);
        worker.run().await
    });
    match outcome {
        Ok(end) => end,
        Err(error) => match error.downcast_ref() {
            Some(LocalWalError::Refused(refusal)) => refuse_to_ship(
                refusal,
                "Storage nodes cannot index this record.",
                "The record may come from an extension that writes WAL records of its own.",
            ),
            Some(LocalWalError::Wal(refusal)) => refuse_to_ship(
                refusal,
                "This is not valid WAL.",
                "Check this machine's memory and disk. With wal_consistency_checking, a VACUUM of a hash index can also cause this.",
            ),
            _ => panic!("the link worker cannot continue: {error:#}"),
        },
    }
}

/// Ends the server's processes, because the server has written a record that is invalid, or at which the index of all six nodes
/// would stop forever. The record's changes are in this server's pages, and the rest of the log comes after it. So the server
/// starts again at the end of the volume, which is before the record. Nothing after that was acknowledged.
fn refuse_to_ship(refusal: &WalError, detail: &str, hint: &str) -> ! {
    report::raise(
        PgLogLevel::PANIC,
        PgSqlErrorCode::ERRCODE_INTERNAL_ERROR,
        format!("pg_quorum cannot store what this server has written: {refusal}"),
        |report| {
            report
                .set_detail(format!(
                    "{detail} The record and everything after it are given up; none of it was acknowledged."
                ))
                .set_hint(hint)
        },
    )
}

fn start_page_thread(
    slots: &'static PageSlots,
    attachment: watch::Receiver<Arc<Attachment>>,
    transport: Transport,
    read_points: Arc<ReadPoints>,
    served: Arc<pages::PagesServed>,
) {
    let body = move || {
        let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| {
            pages::serve(
                shared::state(),
                slots,
                attachment,
                &transport,
                &read_points,
                &served,
            )
        }));
        // Without this thread, every read of an absent page would wait forever.
        eprintln!("pg_quorum: the thread that reads pages has ended: {outcome:?}");
        server::crash();
    };
    spawn_quiet_thread("pages", body).expect("a thread can be made");
}

/// Removes the files that attach has set aside. What is left when this process ends is removed by the next one.
///
/// A disk that discards the blocks of one file after another serves few reads in between, so the thread rests unless space is short.
fn start_removal_thread() {
    const REST_FACTOR: u32 = 3;
    const WORK_BETWEEN_RESTS: Duration = Duration::from_millis(2);
    const LONGEST_REST: Duration = Duration::from_secs(1);
    const AMPLE_BYTES: u64 = 4 << 30;
    let pgdata = server::data_directory();
    let body = move || {
        let mut working_since = Instant::now();
        let rest = || {
            let worked = working_since.elapsed();
            if worked >= WORK_BETWEEN_RESTS {
                if pgdata::available_bytes(&pgdata).is_ok_and(|bytes| bytes >= AMPLE_BYTES) {
                    std::thread::sleep(LONGEST_REST.min(worked * REST_FACTOR));
                }
                working_since = Instant::now();
            }
        };
        if let Err(failure) = pgdata::remove_set_aside(&pgdata, rest) {
            eprintln!("pg_quorum: {failure}");
        }
    };
    spawn_quiet_thread("old files", body).expect("a thread can be made");
}
