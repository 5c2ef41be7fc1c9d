//! Keeps a server within its disk budget. Above it, temporary and unlogged tables cannot grow, and the session with the largest
//! temporary files ends.

use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::time::{ClockId, clock_gettime};

use super::session::Session;
use crate::directory::pgdata;
use crate::directory::usage::{Disk, Usage};
use crate::status::Status;

/// Files grow fast only with work. So the next measurement is due when the server has used a multiple of the CPU time of the last
/// one. Otherwise it is due after a pause of a larger multiple, within these bounds.
const WORK_PER_MEASUREMENT: u32 = 20;
const PAUSE_PER_MEASUREMENT: u32 = 500;
const MIN_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The longest pause above the budget.
const EXCEEDED_PAUSE: Duration = Duration::from_secs(1);
/// A session with less than this part of the budget is not the cause.
const CULPRIT_DIVISOR: u64 = 10;

/// Also returns the CPU time that this has taken, which does not grow on a busy machine. Blocks.
fn measure() -> (Usage, Duration) {
    let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let (before, usage) = (now(), Usage::measure(".".as_ref()));
    (usage, now().saturating_sub(before))
}

pub struct Budget {
    due_at: Instant,
    due_at_cpu_time: Duration,
    /// Present while the budget is exceeded.
    pub warning: Option<String>,
}

impl Budget {
    pub fn new() -> Budget {
        Budget {
            due_at: Instant::now(),
            due_at_cpu_time: Duration::ZERO,
            warning: None,
        }
    }

    pub async fn enforce(&mut self, session: &Session, status: &Status, postmaster: u32) -> Result<()> {
        let (began, cpu_time) = (Instant::now(), status.report().cpu_time);
        if began < self.due_at && cpu_time < self.due_at_cpu_time {
            return Ok(());
        }
        let limit = Disk::of_home()?.limit(status.isolation().disk_budget);
        let (usage, cost) = match limit {
            Some(_) => tokio::task::spawn_blocking(measure).await?,
            None => Default::default(),
        };
        self.due_at_cpu_time = cpu_time + cost * WORK_PER_MEASUREMENT;
        let mark = pgdata().join(pgdata::OVER_DISK_BUDGET);
        let Some(limit) = limit.filter(|limit| usage.bytes() > *limit) else {
            let pause = (cost * PAUSE_PER_MEASUREMENT).clamp(MIN_PAUSE, MAX_PAUSE);
            (self.due_at, self.warning) = (began + pause, None);
            return Ok(pgdata::remove_tree(&mark)?);
        };
        let excess = format!(
            "temporary files and unlogged tables take {} MB of the local disk, and may take {} MB",
            usage.bytes() >> 20,
            limit >> 20
        );
        self.warning = Some(format!("{excess}: drop or truncate some, or raise --local-disk"));
        self.due_at = began + EXCEEDED_PAUSE;
        let marked = std::fs::File::create(mark);
        let holders = crate::process::children(postmaster).into_iter();
        if let Some((bytes, pid)) = holders.map(|pid| (usage.held_by(pid), pid)).max()
            && bytes > limit / CULPRIT_DIVISOR
        {
            let end = format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                 WHERE pid = {pid} AND backend_type IN ('client backend', 'parallel worker', 'walsender')"
            );
            if session.first(&end).await?.is_some() {
                status.log.note(format!(
                    "ending process {pid}, which holds {} MB, because {excess}",
                    bytes >> 20
                ));
                self.due_at = began;
            }
        }
        Ok(marked.map(drop)?)
    }
}
