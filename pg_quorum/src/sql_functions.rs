//! The functions of schema `quorum`, thin ones over shared memory. They get their names and columns in `sql/`.

mod followers;
mod orphans;

use std::time::{Duration, Instant};

use pgrx::datum::Interval;
use pgrx::iter::TableIterator;
use pgrx::pg_sys::{self, Oid};
use pgrx::{name, pg_extern};
use quorum::succession::ServerReport;
use types::{BLOCK_SIZE, Lsn};

use crate::local::{cache_files, presence_file, prewarm as pg_prewarm};
use crate::pg::config;
use crate::pg::session::snapshot;
use crate::shared::{self, Histogram, LinkState};

/// SQL declares it `pg_lsn`, which has the same datum.
type PgLsn = i64;

fn pg_lsn(lsn: Lsn) -> PgLsn {
    lsn.0.cast_signed()
}

fn count(counter: &std::sync::atomic::AtomicU64) -> i64 {
    counter.load(std::sync::atomic::Ordering::Relaxed).cast_signed()
}

/// Returns the volume durable LSN.
#[pg_extern]
fn durable_lsn() -> PgLsn {
    pg_lsn(shared::state().vdl())
}

/// Waits until everything below `lsn` is durable. Returns false if `timeout` was over first, and null for a null LSN.
#[pg_extern]
#[allow(unsafe_code)] // passes PostgreSQL's pointer on
fn wait_for_lsn(
    lsn: Option<PgLsn>,
    timeout: Option<Interval>,
    call: pg_sys::FunctionCallInfo,
) -> Option<bool> {
    let micros = timeout.map(|timeout| u64::try_from(timeout.as_micros()).unwrap_or(0));
    let deadline = micros.and_then(|micros| Instant::now().checked_add(Duration::from_micros(micros)));
    let end = config::wal_layout().end_of_records_below(Lsn(lsn?.cast_unsigned()));
    if shared::state().is_replica() && shared::state().vdl() < end {
        // SAFETY: this function's own call, and it only waits.
        unsafe { snapshot::release_if_unused(call) }
    }
    Some(shared::wait_until_durable(end, deadline))
}

#[pg_extern]
#[allow(clippy::type_complexity)] // a row of named columns
fn volume_state() -> TableIterator<
    'static,
    (
        name!(volume, String),
        name!(epoch, i64),
        name!(durable_lsn, PgLsn),
        name!(state, &'static str),
        name!(has_quorum, bool),
        name!(message, String),
        name!(cached_chunks, i64),
    ),
> {
    let shared = shared::state();
    let state = match shared.link() {
        LinkState::Starting => "starting",
        LinkState::Running => "running",
        LinkState::Gone => "stopping",
        LinkState::Fenced => "fenced",
    };
    TableIterator::once((
        shared.volume.get(),
        shared.epoch().cast_signed(),
        pg_lsn(shared.vdl()),
        state,
        !shared.quorum_lost(),
        shared.link_message.get(),
        presence_file::table().live_entries().cast_signed(),
    ))
}

#[pg_extern]
fn quota_state() -> TableIterator<
    'static,
    (
        name!(quota_bytes, i64),
        name!(used_bytes, Option<i64>),
        name!(exceeded, bool),
    ),
> {
    let bigint = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let usage = shared::state().quota.usage();
    TableIterator::new(usage.map(|usage| {
        (
            bigint(usage.limit_bytes.get()),
            usage.used_bytes.map(bigint),
            usage.is_exceeded(),
        )
    }))
}

#[pg_extern]
#[allow(clippy::type_complexity)] // a row of named columns
fn segment_states() -> TableIterator<
    'static,
    (
        name!(node, String),
        name!(az, String),
        name!(address, String),
        name!(segment, String),
        name!(state, String),
        name!(message, String),
        name!(epoch, i64),
        name!(scl, PgLsn),
        name!(lag_bytes, i64),
        name!(append_p50_us, i64),
        name!(append_p99_us, i64),
        name!(pages_served, i64),
    ),
> {
    let shared = shared::state();
    let reports = shared.segments.reports();
    let furthest = reports
        .iter()
        .map(|report| report.scl)
        .max()
        .unwrap_or(Lsn::INVALID);
    TableIterator::new(reports.into_iter().map(move |report| {
        (
            report.node,
            report.az,
            report.address,
            report.segment,
            report.state,
            report.message,
            report.epoch.cast_signed(),
            pg_lsn(report.scl),
            furthest.bytes_since(report.scl).cast_signed(),
            report.append_p50_us.cast_signed(),
            report.append_p99_us.cast_signed(),
            report.pages_served.cast_signed(),
        )
    }))
}

#[pg_extern]
#[allow(clippy::type_complexity)] // a row of named columns
fn share_states() -> TableIterator<
    'static,
    (
        name!(share, String),
        name!(holders, Vec<String>),
        name!(serving, Vec<String>),
        name!(serving_zones, i32),
        name!(bytes, i64),
    ),
> {
    TableIterator::new(shared::state().segments.shares().into_iter().map(|report| {
        (
            report.share.to_string(),
            report.holders,
            report.serving,
            i32::try_from(report.zones).unwrap_or(i32::MAX),
            report.bytes.cast_signed(),
        )
    }))
}

#[pg_extern]
#[allow(clippy::type_complexity)] // a row of named columns
fn setting_states() -> TableIterator<
    'static,
    (
        name!(name, String),
        name!(volume_value, Option<String>),
        name!(local_value, Option<String>),
        name!(reason, String),
    ),
> {
    let state = pgdata::configuration::ConfigurationState::load(&config::data_directory());
    let state = state.unwrap_or_else(|error| pgrx::error!("could not read the volume's settings: {error}"));
    let rows = state
        .differences()
        .into_iter()
        .filter(|_| crate::settings::volume_settings());
    TableIterator::new(rows.map(|row| (row.name, row.of_volume, row.local, row.reason)))
}

#[pg_extern]
#[allow(clippy::type_complexity)] // a row of named columns
fn healing_states() -> TableIterator<
    'static,
    (
        name!(node, String),
        name!(segment, String),
        name!(way, String),
        name!(state, String),
        name!(copied_bytes, Option<i64>),
        name!(total_bytes, Option<i64>),
        name!(activity, String),
    ),
> {
    let segments = &shared::state().segments;
    let activity = segments.healing.get();
    let mut reports = segments.reports();
    reports.retain(|report| !activity.is_empty() && report.needs_healing());
    TableIterator::new(reports.into_iter().map(move |report| {
        (
            report.node,
            report.segment,
            report.way,
            report.state,
            report.copy.map(|copy| copy.copied_bytes.cast_signed()),
            report.copy.map(|copy| copy.total_bytes.cast_signed()),
            activity.clone(),
        )
    }))
}

#[pg_extern]
#[allow(clippy::type_complexity)] // a row of named columns
fn replica_states() -> TableIterator<
    'static,
    (
        name!(name, String),
        name!(state, &'static str),
        name!(read_point, PgLsn),
        name!(lag_bytes, i64),
        name!(lag_ms, f64),
        name!(holds, i32),
        name!(priority, i32),
        name!(host, Option<String>),
        name!(port, i32),
        name!(compute, String),
    ),
> {
    let servers = shared::state().succession.servers().into_iter();
    TableIterator::new(servers.filter(ServerReport::is_replica).map(|replica| {
        (
            replica.name.clone(),
            replica.state_name(),
            pg_lsn(replica.read_point),
            replica.lag_bytes.cast_signed(),
            replica.lag_ms(),
            replica.holds.cast_signed(),
            replica.priority.cast_signed(),
            replica.host,
            replica.port.into(),
            replica.compute.to_string(),
        )
    }))
}

#[pg_extern]
#[allow(clippy::type_complexity)] // a row of named columns
fn server_details() -> TableIterator<
    'static,
    (
        name!(compute, String),
        name!(reason, Option<String>),
        name!(fit, Option<bool>),
        name!(obstacles, Vec<String>),
        name!(warnings, Vec<String>),
        name!(version, Option<String>),
    ),
> {
    let servers = shared::state().succession.servers().into_iter();
    TableIterator::new(servers.map(|server| {
        (
            server.compute.to_string(),
            server.waiting_reason().map(str::to_owned),
            server.is_fit(),
            server.obstacles().to_vec(),
            server.warnings().to_vec(),
            server.release().map(str::to_owned),
        )
    }))
}

/// Times are microseconds since 1970.
#[pg_extern]
#[allow(clippy::type_complexity)] // a row of named columns
fn archive_state() -> TableIterator<
    'static,
    (
        name!(url, String),
        name!(archived_lsn, Option<PgLsn>),
        name!(archived_at_us, Option<i64>),
        name!(oldest_restore_time_us, Option<i64>),
        name!(bytes, i64),
        name!(gaps, i64),
        name!(lag_seconds, f64),
        name!(verified_at_us, Option<i64>),
        name!(problem, Option<String>),
    ),
> {
    TableIterator::new(shared::state().segments.archive().map(|report| {
        let summary = report.summary;
        (
            report.url,
            summary
                .archived_lsn
                .is_valid()
                .then(|| pg_lsn(summary.archived_lsn)),
            summary.archived_at_us,
            summary.oldest_restore_time_us,
            summary.bytes.cast_signed(),
            summary.gaps.cast_signed(),
            report.lag.as_secs_f64(),
            summary.verified_at_us,
            report.problem,
        )
    }))
}

#[pg_extern]
fn counters() -> TableIterator<'static, (name!(name, &'static str), name!(value, i64))> {
    let counters = &shared::state().counters;
    let rows = [
        ("wal_bytes_shipped", &counters.wal_bytes_shipped),
        ("records_shipped", &counters.records_shipped),
        ("batches_shipped", &counters.batches_shipped),
        ("batches_delayed", &counters.batches_delayed),
        ("bulk_rests", &counters.bulk_rests),
        ("messages_sent", &counters.messages_sent),
        ("bytes_sent", &counters.bytes_sent),
        ("page_requests", &counters.page_requests),
        ("pages_fetched", &counters.pages_fetched),
        ("page_errors", &counters.page_errors),
        ("cache_misses", &counters.cache_misses),
        ("pages_dropped", &counters.pages_dropped),
        ("pages_refetched", &counters.pages_refetched),
        ("pages_passed_by", &counters.pages_passed_by),
        ("kept_good", &counters.kept_good),
        ("kept_gone", &counters.kept_gone),
        ("pages_read_ahead", &counters.pages_read_ahead),
        ("pages_warmed", &counters.pages_warmed),
        ("pages_prefetched", &counters.pages_prefetched),
        ("misses_in_flight", &counters.misses_in_flight),
        ("commit_waits", &counters.commit_waits),
        ("index_waits", &counters.index_waits),
        ("free_space_pages_logged", &counters.free_space_pages_logged),
        ("free_space_rounds", &counters.free_space_rounds),
        ("records_replayed", &counters.records_replayed),
        ("records_replayed_in_part", &counters.records_replayed_in_part),
        ("records_passed_over", &counters.records_passed_over),
        ("pages_fetched_by_redo", &counters.pages_fetched_by_redo),
        ("reads_raced", &counters.reads_raced),
    ];
    let hits = [("cache_hits", counters.cache_hits.total().cast_signed())];
    let rows = rows.into_iter().map(|(name, counter)| (name, count(counter)));
    TableIterator::new(rows.chain(hits))
}

/// Bucket `n` of `buckets` (from zero) counts waits below `2^n` microseconds.
#[pg_extern]
#[allow(clippy::type_complexity)] // a row of named columns
fn latencies() -> TableIterator<
    'static,
    (
        name!(name, &'static str),
        name!(samples, i64),
        name!(total_us, i64),
        name!(p50_us, Option<i64>),
        name!(p99_us, Option<i64>),
        name!(buckets, Vec<i64>),
    ),
> {
    let counters = &shared::state().counters;
    let rows = [
        ("commit_wait", &counters.commit_wait),
        ("page_wait", &counters.page_wait),
        ("quorum", &counters.quorum_latency),
    ];
    TableIterator::new(
        rows.into_iter()
            .map(|(name, histogram)| latency_row(name, histogram)),
    )
}

fn latency_row(
    name: &'static str,
    histogram: &Histogram,
) -> (&'static str, i64, i64, Option<i64>, Option<i64>, Vec<i64>) {
    let buckets: Vec<i64> = histogram
        .counts()
        .iter()
        .map(|count| count.cast_signed())
        .collect();
    let micros = |duration: Duration| i64::try_from(duration.as_micros()).unwrap_or(i64::MAX);
    (
        name,
        buckets.iter().sum(),
        micros(histogram.total()),
        histogram.quantile(0.5).map(micros),
        histogram.quantile(0.99).map(micros),
        buckets,
    )
}

/// Returns what the local page cache holds, in bytes.
#[pg_extern]
#[allow(clippy::type_complexity)] // a row of named columns
fn cache_state() -> TableIterator<
    'static,
    (
        name!(size_limit, Option<i64>),
        name!(cached, i64),
        name!(only_here, i64),
        name!(awaiting, i64),
        name!(working_set_1min, i64),
        name!(working_set_10min, i64),
        name!(working_set_1h, i64),
    ),
> {
    let bytes = |pages: u64| pages.saturating_mul(BLOCK_SIZE as u64).cast_signed();
    let usage = cache_files::usage();
    let [minute, ten_minutes, hour] = usage.working_sets.map(bytes);
    let limit = cache_files::limit_pages();
    TableIterator::once((
        (limit != u64::MAX).then(|| bytes(limit)),
        bytes(usage.present),
        bytes(usage.local),
        bytes(usage.awaiting),
        minute,
        ten_minutes,
        hour,
    ))
}

/// Reads absent blocks of a relation's fork into the local page cache. Returns how many were absent.
#[pg_extern]
fn prewarm(relation: Oid, fork: &str, first_block: Option<i64>, last_block: Option<i64>) -> i64 {
    pg_prewarm::prewarm(relation, fork, first_block, last_block).cast_signed()
}

/// Drops what may be dropped from the local page cache, for one relation or for all. Returns how many pages were
/// dropped.
#[pg_extern]
fn drop_cache(relation: Option<Oid>) -> i64 {
    pg_prewarm::drop_cache(relation).cast_signed()
}
