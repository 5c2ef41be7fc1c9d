//! Refuses to extend relations while the volume exceeds its quota, and local ones while the server exceeds its disk budget.
//!
//! The error is raised where `md.c` reports a full disk, so every caller is prepared for it.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use pgrx::{PgSqlErrorCode, pg_sys};
use quorum::quota::QuotaUsage;
use types::{ForkNumber, RelFileNode};

use crate::link::pacing::full_storage::{COMMAND, Command};
use crate::local::md_files::Target;
use crate::pg::report;
use crate::shared;

/// `FirstNormalObjectId`. A catalog has a lower file number until it is rewritten.
const FIRST_USER_FILE: u32 = 16384;
/// `LargeObjectRelationId`: the catalog that holds users' data.
const LARGE_OBJECTS: u32 = 2613;
/// How long a process relies on its last look at the agent's mark.
const BUDGET_INTERVAL: Duration = Duration::from_millis(20);

/// Raises an ERROR unless a fork of a temporary relation may grow.
pub fn admit_temporary_growth() {
    if is_over_disk_budget() && !is_exempt() {
        report::error(
            PgSqlErrorCode::ERRCODE_DISK_FULL,
            "could not extend relation: temporary files and unlogged tables exceed the budget for the local disk",
            |report| {
                report.set_hint("Use DROP or TRUNCATE, or run \"quorumctl database set\" with --local-disk.")
            },
        );
    }
}

fn is_over_disk_budget() -> bool {
    thread_local! {
        static LAST: Cell<Option<(Instant, bool)>> = const { Cell::new(None) };
    }
    let recent = LAST.get().filter(|(at, _)| at.elapsed() < BUDGET_INTERVAL);
    let look = recent.unwrap_or_else(|| (Instant::now(), Path::new(pgdata::OVER_DISK_BUDGET).exists()));
    LAST.set(Some(look));
    look.1
}

/// Raises an ERROR unless the fork may grow.
pub fn admit_growth(target: Target) {
    if target.fork.fork == ForkNumber::Main && is_over_disk_budget() && target.is_local() {
        admit_temporary_growth();
    }
    let Some(usage) = shared::state().quota.usage().filter(QuotaUsage::is_exceeded) else {
        return;
    };
    if target.fork.fork != ForkNumber::Main || is_catalog(target.fork.rel) || is_exempt() || target.is_local()
    {
        return;
    }
    let detail = format!(
        "The volume has {} MB of tables and indexes, and a quota of {} MB.",
        usage.used_bytes.unwrap_or(0).div_ceil(1 << 20),
        usage.limit_bytes.get() >> 20
    );
    report::error(
        PgSqlErrorCode::ERRCODE_DISK_FULL,
        "could not extend relation: the volume exceeds its quota",
        |report| {
            report
                .set_detail(detail)
                .set_hint("Use DROP, TRUNCATE, or DELETE and VACUUM, or raise the quota.")
        },
    )
}

/// Catalogs must grow for passwords, grants and temporary tables. The copies that `CREATE DATABASE` makes do not count as catalogs.
fn is_catalog(rel: RelFileNode) -> bool {
    // SAFETY: a plain variable of this process.
    let own_database = unsafe { pg_sys::MyDatabaseId }.to_u32();
    let is_shared = rel.db == 0;
    is_shared || (rel.db == own_database && rel.rel < FIRST_USER_FILE && rel.rel != LARGE_OBJECTS)
}

/// Whether this process is freeing space, or must not fail. `TRUNCATE` builds empty indexes, and `VACUUM` extends GIN and BRIN indexes.
/// It is also the only command whose parallel workers extend relations.
fn is_exempt() -> bool {
    // SAFETY: plain variables of this process.
    let (kind, parallel_worker) = unsafe { (pg_sys::MyBackendType, pg_sys::ParallelWorkerNumber) };
    matches!(COMMAND.get(), Command::FreesSpace | Command::Vacuum)
        || kind == pg_sys::BackendType::B_AUTOVAC_WORKER
        || parallel_worker >= 0
        || report::must_not_fail()
}
