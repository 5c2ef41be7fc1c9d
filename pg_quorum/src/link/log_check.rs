//! Proves that a record is the volume's, before a replica's startup process replays it.
//!
//! An export has the volume's system identifier and timeline, and may even begin with the same record as the volume's next epoch.
//! So nothing in a record tells whose it is. One of these must hold:
//!
//! * It comes from a stream whose sender has vouched for it (`hooks::stream_origin`), or from the nodes' own stream
//!   (`hooks::node_receiver`). This is the normal case, and costs nothing.
//! * The nodes have a durable record with the same position, length and checksum. This covers `restore_command`, files in `pg_wal`,
//!   and all other senders.
//!
//! Writers of release 0.1.0 vouch for nothing. Such a stream is trusted once the nodes have confirmed a commit that its sender wrote
//! during the connection. No other server has the same transaction at the same position and microsecond.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use client::{Attachment, StateError, Transport, observe_volume, read_wal};
use pgrx::PgSqlErrorCode;
use types::Lsn;
use wal::{RawRecord, WalLayout, WalSplitter};

use super::LinkSettings;
use crate::os::thread::block_on_quiet_thread;
use crate::pg::process::postmaster_death;
use crate::pg::report;
use crate::pg::xlog::standby;
use crate::shared::{INTERRUPT_POLL, SharedState, Trust};

/// How much log to read beyond the record in question.
const READ_AHEAD_BYTES: u64 = 16 << 20;
/// How long to pause between two attempts, at first and at most.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// How long to wait before reporting it. The nodes learn the VDL a moment after the replicas.
const REPORT_AFTER: Duration = Duration::from_secs(2);
/// How long to ask nodes that answer for log that they may have removed.
const UNREADABLE_TIMEOUT: Duration = Duration::from_secs(30);

thread_local! {
    /// The volume's next records, as far as they have been read.
    static EXPECTED: RefCell<VecDeque<Fingerprint>> = const { RefCell::new(VecDeque::new()) };
}

/// The identity of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint {
    pub start: Lsn,
    pub end: Lsn,
    pub crc: u32,
}

impl Fingerprint {
    fn of(record: &RawRecord) -> Fingerprint {
        const CRC_AT: usize = std::mem::offset_of!(pgrx::pg_sys::XLogRecord, xl_crc);
        Fingerprint {
            start: record.start,
            end: record.end,
            crc: u32::from_le_bytes(std::array::from_fn(|byte| record.bytes[CRC_AT + byte])),
        }
    }
}

/// Returns when the record is known to be the volume's. If it is not, the server attaches again, or its start fails.
pub fn check_record(state: &SharedState, record: Fingerprint, is_commit: impl FnOnce() -> bool) {
    let source = &state.log_source;
    let (trust, is_streamed) = (source.trust(), standby::is_replaying_stream());
    match trust {
        // The file that the last stream has written may have been replaced.
        _ if !is_streamed => source.replace_trust(trust, Trust::None),
        Trust::From(from) if from <= record.start => return,
        _ => {}
    }
    if next_expected(state, record) != Some(record) {
        reject(state, record);
    }
    if let Trust::AfterCommitFrom(from) = trust
        && is_streamed
        && from <= record.start
        && is_commit()
    {
        source.replace_trust(trust, Trust::From(from));
    }
}

/// Returns the volume's record at the position of this one. `None` if it is much longer.
fn next_expected(state: &SharedState, record: Fingerprint) -> Option<Fingerprint> {
    let next = || {
        EXPECTED.with_borrow_mut(|expected| {
            std::iter::from_fn(|| expected.pop_front()).find(|next| next.start >= record.start)
        })
    };
    next().or_else(|| {
        EXPECTED.set(wait_for_log(state, record));
        next()
    })
}

fn wait_for_log(state: &SharedState, record: Fingerprint) -> VecDeque<Fingerprint> {
    postmaster_death::die_with_postmaster();
    let problem = &state.log_source.redo_problem;
    let (began, mut pause, mut unreadable_since) = (Instant::now(), FIRST_PAUSE, None);
    loop {
        let error = match ask_nodes(record) {
            Ok(records) => {
                problem.set("");
                return records;
            }
            Err(error) => error,
        };
        unreadable_since = error
            .is::<StateError>()
            .then(|| unreadable_since.unwrap_or_else(Instant::now));
        if unreadable_since.is_some_and(|since| since.elapsed() >= UNREADABLE_TIMEOUT) {
            attach_again(
                state,
                &format!(
                    "the log at {} cannot be compared with the volume's: {error}",
                    record.start
                ),
            );
        }
        if began.elapsed() >= REPORT_AFTER {
            let text = format!(
                "the storage nodes have not confirmed the log at {}: {error}",
                record.start
            );
            if problem.get().is_empty() {
                pgrx::log!("pg_quorum: {text}");
            }
            problem.set(&text);
        }
        sleep_or_stop(state, pause);
        pause = LONGEST_PAUSE.min(pause * 2);
    }
}

fn ask_nodes(record: Fingerprint) -> anyhow::Result<VecDeque<Fingerprint>> {
    let (attached, mut config) = LinkSettings::attached_volume()?;
    // Each node is asked once, because the epoch may change.
    config.transport.timeouts.quorum = Duration::ZERO;
    block_on_quiet_thread("log check", async move || {
        let mut volume = observe_volume(&config).await?;
        // Nodes that have restarted may know a lower VDL than at the attach.
        volume.vdl = volume.vdl.max(attached.vdl);
        anyhow::ensure!(volume.vdl > record.start, "the volume ends at {}", volume.vdl);
        Ok(read_fingerprints(&volume, record, &config.transport).await?)
    })?
}

async fn read_fingerprints(
    volume: &Attachment,
    first: Fingerprint,
    transport: &Transport,
) -> Result<VecDeque<Fingerprint>, StateError> {
    let start = WalLayout::new(&volume.facts).end_of_records_below(first.start);
    let mut records = WalSplitter::new(volume.facts, start);
    let end = volume.vdl.min(first.end + READ_AHEAD_BYTES);
    let mut wal = read_wal(volume, records.fed_up_to(), end, transport)?;
    let mut fingerprints = VecDeque::new();
    while let Some(chunk) = wal.next().await? {
        records.feed(chunk.wal);
        while let Some(record) = records.next_record()? {
            fingerprints.push_back(Fingerprint::of(&record));
        }
    }
    Ok(fingerprints)
}

fn reject(state: &SharedState, record: Fingerprint) -> ! {
    let reason = format!(
        "the log that this replica has received at {} is not the volume's",
        record.start
    );
    // The attach has just written this part, so another attach would end in the same way.
    if record.start < state.read_floor() {
        report::fatal(PgSqlErrorCode::ERRCODE_DATA_CORRUPTED, reason, |report| {
            report.set_hint(
                "Check that restore_command provides the log of this volume, and not that of an export.",
            )
        });
    }
    attach_again(state, &reason)
}

fn attach_again(state: &SharedState, reason: &str) -> ! {
    state.log_source.reject(reason);
    loop {
        sleep_or_stop(state, INTERRUPT_POLL);
    }
}

fn sleep_or_stop(state: &SharedState, pause: Duration) {
    if state.is_stopping() || state.link_gone() {
        report::fatal(
            PgSqlErrorCode::ERRCODE_ADMIN_SHUTDOWN,
            "terminating process because the server is shutting down",
            |report| report,
        );
    }
    std::thread::sleep(pause);
}
