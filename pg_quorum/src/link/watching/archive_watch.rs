//! The state of the volume's archive for SQL, and the warnings for when it falls behind.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{ArchiveWatch, Attachment, Transport};
use pgrx::{PgLogLevel, PgSqlErrorCode};
use tokio::sync::watch;
use types::{ArchiveReport, Lsn};

use crate::pg::report;
use crate::shared::SharedState;

/// How often to ask the nodes.
const INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause while they have no archive.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// How often to repeat a warning.
const WARNING_INTERVAL: Duration = Duration::from_mins(5);

/// Runs as long as the runtime, which must be that of the link worker's main thread.
pub async fn run(
    state: &'static SharedState,
    epochs: watch::Receiver<Arc<Attachment>>,
    transport: Transport,
) {
    let (mut nodes, mut warnings, mut pause) = (ArchiveWatch::default(), Warnings::default(), INTERVAL);
    loop {
        tokio::time::sleep(pause).await;
        let attachment = epochs.borrow().clone();
        let mut membership = attachment.membership.clone();
        state.segments.locate(&mut membership);
        let report = nodes.query(attachment.volume, &membership, &transport).await;
        state.segments.publish_archive(report.as_ref());
        pause = if report.is_some() {
            INTERVAL
        } else {
            (pause * 2).min(MAX_PAUSE)
        };
        if let Some(report) = report.filter(|_| !state.is_replica()) {
            warnings.look(&report);
        }
    }
}

#[derive(Default)]
struct Warnings {
    warned_at: Option<Instant>,
    /// Where the archive ended, if the last message was a warning.
    stuck_at: Option<Lsn>,
    gaps: u64,
}

impl Warnings {
    fn look(&mut self, archive: &ArchiveReport) {
        match &archive.problem {
            Some(problem)
                if self
                    .warned_at
                    .is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) =>
            {
                (self.warned_at, self.stuck_at) = (Some(Instant::now()), Some(archive.summary.archived_lsn));
                let detail = format!(
                    "The archive ends at {}, and is {} seconds behind.",
                    archive.summary.archived_lsn,
                    archive.lag.as_secs()
                );
                warn(
                    format!("pg_quorum: the archive is falling behind or needs attention: {problem}"),
                    &detail,
                );
            }
            // A node that has just restarted knows of no problem either.
            None if self
                .stuck_at
                .is_some_and(|end| end < archive.summary.archived_lsn) =>
            {
                self.stuck_at = None;
                pgrx::log!("pg_quorum: the archive works again");
            }
            Some(_) | None => {}
        }
        if archive.summary.gaps > self.gaps {
            warn(
                "pg_quorum: the archive has a gap".to_owned(),
                "The moments from the gap to the next snapshot cannot be restored.",
            );
        }
        self.gaps = archive.summary.gaps;
    }
}

fn warn(message: String, detail: &str) {
    report::log(
        PgLogLevel::WARNING,
        PgSqlErrorCode::ERRCODE_WARNING,
        message,
        |report| {
            report
                .set_detail(detail)
                .set_hint("See quorum.archive, or run quorumctl archive status.")
        },
    );
}
