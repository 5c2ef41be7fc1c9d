//! The extension's own settings, and the server's settings that it forces.
//!
//! Server settings on which the design depends are either forced, with a higher priority than any configuration file
//! (so that a reload does not change them), or refused with a hint if the configuration contradicts the design.

pub mod forwarding;
pub mod sites;

use std::ffi::CString;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use client::{Timeouts, Transport};
use pgdata::BLOCKS_PER_FILE;
use pgrx::PgSqlErrorCode;
use pgrx::pg_sys;
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting};
use tls::{Tls, TlsError, TlsFiles};
use token::TokenFile;
use types::{BLOCK_SIZE, VolumeId};

use crate::os::disk::Disk;
use crate::pg::process::worker::needed_slots;
use crate::pg::version::{self, MAJOR, OLDEST_MINOR};
use crate::pg::versions::minor_release::Support;
use crate::pg::{config, config_files, report};

static NODES: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static VOLUME: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static TLS_CA_FILE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static TLS_CERT_FILE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static TLS_KEY_FILE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static TOKEN_FILE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static SHUTDOWN_TIMEOUT_S: GucSetting<i32> = GucSetting::<i32>::new(30);
static REPLACE_AFTER_S: GucSetting<i32> = GucSetting::<i32>::new(600);
static ATTACH_TIMEOUT_S: GucSetting<i32> = GucSetting::<i32>::new(60);
static MIN_BULK_RATE_MB: GucSetting<i32> = GucSetting::<i32>::new(2);
static MAX_UNSHIPPED_MB: GucSetting<i32> = GucSetting::<i32>::new(256);
static MAX_UNINDEXED_MB: GucSetting<i32> = GucSetting::<i32>::new(32);
static PAGE_THREADS: GucSetting<i32> = GucSetting::<i32>::new(0);
static STALE_READS_TIMEOUT_S: GucSetting<i32> = GucSetting::<i32>::new(600);
static LEASE_MS: GucSetting<i32> = GucSetting::<i32>::new(1500);
static FAILOVER_PRIORITY: GucSetting<i32> = GucSetting::<i32>::new(1);
static TAKEOVER_CACHE_TIME_MS: GucSetting<i32> = GucSetting::<i32>::new(150);
static FOLLOW_WRITER: GucSetting<bool> = GucSetting::<bool>::new(true);
static VOLUME_SETTINGS: GucSetting<bool> = GucSetting::<bool>::new(true);
static ADVERTISE_HOST: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static GATEWAY_KEY_FILE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static HIBERNATE_CACHE: GucSetting<bool> = GucSetting::<bool>::new(false);
static WARM_CACHE: GucSetting<bool> = GucSetting::<bool>::new(true);
static CACHE_SIZE_MB: GucSetting<i32> = GucSetting::<i32>::new(-1);
static MIN_FREE_SPACE_MB: GucSetting<i32> = GucSetting::<i32>::new(-1);

pub const MAX_PAGE_THREADS: usize = 16;
const CORES_PER_PAGE_THREAD: usize = 8;

/// The value of `synchronous_standby_names` with which commits wait. No standby can have the name in it, because the
/// name is longer than an `application_name`: a standby's reply must not release a commit.
const STANDBY_NAMES: &str =
    "\"pg_quorum: a commit waits for four of the six storage nodes of the volume, and for no standby\"";
const _: () = assert!(STANDBY_NAMES.len() > pg_sys::NAMEDATALEN as usize + 2);
/// The value that configuration files may have.
const STANDBY_ALIAS: &str = "pg_quorum";

/// Forced for every process and after every reload, whatever the configuration files say.
const HELD: [(&str, &str); 10] = [
    ("fsync", "on"),
    ("wal_sync_method", "fdatasync"),
    ("full_page_writes", "off"),
    ("wal_init_zero", "off"),
    ("wal_recycle", "off"),
    ("synchronous_standby_names", STANDBY_NAMES),
    ("recovery_prefetch", "off"),
    // A replica that lags behind loses its position at the nodes.
    ("recovery_min_apply_delay", "0"),
    // A volume has one timeline. Any other belongs to an export.
    ("recovery_target_timeline", "current"),
    // A server changes its role by a crash restart.
    ("restart_after_crash", "on"),
];

/// PostgreSQL's own defaults suit a disk. Over a network, it takes many advised pages to keep a few full requests in flight. A read
/// stream of 18 may pin `io_combine_limit` buffers for each, which must stay well below the 1,024 of `temp_buffers`.
const IO_CONCURRENCY: &str = if cfg!(feature = "pg18") { "32" } else { "128" };

fn held() -> impl Iterator<Item = &'static (&'static str, &'static str)> {
    HELD.iter().chain(version::HELD_SETTINGS)
}

/// Whether the setting is forced, so that `ALTER SYSTEM` may not change it.
pub fn is_held(name: &str) -> bool {
    held().any(|(held, _)| held.eq_ignore_ascii_case(name))
}

/// Returns the reason why a server would not start with this value of the setting.
pub fn would_be_refused(name: &str, value: &str) -> Option<&'static str> {
    let is_off = ["off", "false", "no", "0", ""].contains(&value);
    match name.to_ascii_lowercase().as_str() {
        "wal_level" if value == "minimal" => Some("Storage is built from the log."),
        "archive_mode" if !is_off => Some("The tail of the local log may be cut by a failover."),
        "max_wal_senders" if value == "0" => Some("Commits would not wait for the quorum."),
        "max_worker_processes" if value.parse().is_ok_and(|slots: usize| slots < needed_slots()) => Some(
            "The link to the storage nodes needs background workers, in addition to those of PostgreSQL and other libraries.",
        ),
        _ => None,
    }
}

/// The parts of a small disk that unshipped WAL and `max_wal_size` may take.
const UNSHIPPED_DISK_DIVISOR: u64 = 16;
const MAX_WAL_DISK_DIVISOR: u64 = 8;
/// The default of `max_wal_size`.
const DEFAULT_MAX_WAL_BYTES: u64 = 1 << 30;

/// Defines the `pg_quorum.*` settings. Called in `_PG_init`.
pub fn define() {
    GucRegistry::define_string_guc(
        c"pg_quorum.nodes",
        c"The storage nodes of the volume.",
        c"host:port of each node, separated by commas or blanks. If a node has moved, change its address and reload the configuration.",
        &NODES,
        GucContext::Sighup,
        GucFlags::default(),
    );
    GucRegistry::define_string_guc(
        c"pg_quorum.volume",
        c"The volume's UUID. If it is empty, the directory's own volume is used, or else the only one that the nodes keep.",
        c"The server refuses to start on any other volume.",
        &VOLUME,
        GucContext::Postmaster,
        GucFlags::default(),
    );
    GucRegistry::define_bool_guc(
        c"pg_quorum.volume_settings",
        c"Uses the parameters and access rules of the volume, and saves the writer's changes there.",
        c"If it is off, this server has only its own files.",
        &VOLUME_SETTINGS,
        GucContext::Postmaster,
        GucFlags::default(),
    );
    GucRegistry::define_string_guc(
        c"pg_quorum.tls_ca_file",
        c"Certificates of the authority that issues the storage nodes' certificates.",
        c"PEM. If this, tls_cert_file and tls_key_file are empty, connections to the nodes are not encrypted.",
        &TLS_CA_FILE,
        GucContext::Postmaster,
        GucFlags::default(),
    );
    GucRegistry::define_string_guc(
        c"pg_quorum.tls_cert_file",
        c"This server's certificate for connections to the storage nodes.",
        c"PEM. If the file is replaced, new connections use the new one.",
        &TLS_CERT_FILE,
        GucContext::Postmaster,
        GucFlags::default(),
    );
    GucRegistry::define_string_guc(
        c"pg_quorum.tls_key_file",
        c"The key of the certificate in pg_quorum.tls_cert_file.",
        c"PEM.",
        &TLS_KEY_FILE,
        GucContext::Postmaster,
        GucFlags::default(),
    );
    GucRegistry::define_string_guc(
        c"pg_quorum.token_file",
        c"File with the token that authorizes this server to use its volume.",
        c"Only for nodes that require a token. \"quorumctl pki token\" creates one. If the file is replaced, the new token is used from then on.",
        &TOKEN_FILE,
        GucContext::Postmaster,
        GucFlags::default(),
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.replace_after",
        c"How long a storage node may be unavailable before its segment is replaced on a spare node.",
        c"A segment that is lost or damaged is replaced without this wait. With -1, segments are replaced only on request.",
        &REPLACE_AFTER_S,
        -1,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_S,
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.shutdown_timeout",
        c"How long a shutdown waits for a lost quorum.",
        c"After that, sessions with waiting commits end without an acknowledgement.",
        &SHUTDOWN_TIMEOUT_S,
        0,
        86_400,
        GucContext::Sighup,
        GucFlags::UNIT_S,
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.stale_reads_timeout",
        c"How long statements are still answered after the last sign of life from the storage nodes' write quorum.",
        c"After that they fail, because another server may have taken the volume. A writer with replicas answers only as long as its lease lasts. 0 turns both limits off.",
        &STALE_READS_TIMEOUT_S,
        0,
        i32::MAX,
        GucContext::Suset,
        GucFlags::UNIT_S,
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.attach_timeout",
        c"How long a starting server tries to reach enough storage nodes.",
        c"After that, the start fails with a message that names the nodes. There is no limit with 0, and for the first start after a reboot.",
        &ATTACH_TIMEOUT_S,
        0,
        86_400,
        GucContext::Postmaster,
        GucFlags::UNIT_S,
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.cache_size",
        c"How much disk space the local page cache may take.",
        c"-1 means as much as the disk has room for. Unused pages are dropped; pages that exist only on this server stay, even beyond the limit.",
        &CACHE_SIZE_MB,
        -1,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MB,
    );
    GucRegistry::define_bool_guc(
        c"pg_quorum.warm_cache",
        c"Fills the local page cache in the background, while it has room.",
        c"The server fetches the pages that the volume's writer has used recently, and the neighbors of pages that queries miss.",
        &WARM_CACHE,
        GucContext::Sighup,
        GucFlags::default(),
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.min_free_space",
        c"How much space the local page cache leaves free on each disk that it uses.",
        c"-1 means a fiftieth of the disk plus the space by which pg_wal may still grow, but at most a quarter of the disk.",
        &MIN_FREE_SPACE_MB,
        -1,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MB,
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.min_bulk_rate",
        c"Has no effect.",
        c"Bulk loads have no rate limit. The setting is accepted for existing configurations.",
        &MIN_BULK_RATE_MB,
        1,
        i32::MAX,
        GucContext::Suset,
        GucFlags::UNIT_MB,
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.max_unshipped_wal",
        c"How far the WAL may run ahead of the quorum before statements wait at their start.",
        c"At twice this distance plus wal_buffers, writing WAL waits, too.",
        &MAX_UNSHIPPED_MB,
        64,
        1 << 20,
        GucContext::Postmaster,
        GucFlags::UNIT_MB,
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.max_unindexed_wal",
        c"How much durable WAL the storage nodes may still have to index before statements wait at their start.",
        c"Server starts and page reads wait until this WAL is indexed. At twice this amount, writing WAL waits, too.",
        &MAX_UNINDEXED_MB,
        1,
        1 << 20,
        GucContext::Sighup,
        GucFlags::UNIT_MB,
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.page_threads",
        c"The number of threads that fetch pages from the storage nodes. With 0, there is one for each eight cores.",
        c"Each has 16 MB of shared memory. With shares, as many further threads send WAL to the nodes that do not vote.",
        &PAGE_THREADS,
        0,
        MAX_PAGE_THREADS as i32,
        GucContext::Postmaster,
        GucFlags::default(),
    );
    define_for_failovers();
    define_for_serverless();
    forwarding::define();
    sites::define();
}

/// The postmaster decides this once, before it starts any process or thread.
pub fn page_threads() -> usize {
    static THREADS: std::sync::OnceLock<usize> = std::sync::OnceLock::new();
    *THREADS.get_or_init(|| match usize::try_from(PAGE_THREADS.get()).unwrap_or(0) {
        0 => {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            cores.div_ceil(CORES_PER_PAGE_THREAD).min(MAX_PAGE_THREADS)
        }
        threads => threads,
    })
}

fn define_for_serverless() {
    GucRegistry::define_string_guc(
        c"pg_quorum.gateway_key_file",
        c"File with the key with which gateways sign the addresses of their clients.",
        c"If it is empty, connections through a gateway are refused. If the file is replaced, new connections use the new key.",
        &GATEWAY_KEY_FILE,
        GucContext::Postmaster,
        GucFlags::default(),
    );
    GucRegistry::define_bool_guc(
        c"pg_quorum.hibernate_cache",
        c"Makes a writer's clean stop write out the local page cache and compress its table.",
        c"The stop then waits for the disk instead of the next start, and the stopped server takes little memory in /dev/shm.",
        &HIBERNATE_CACHE,
        GucContext::Postmaster,
        GucFlags::default(),
    );
}

fn define_for_failovers() {
    GucRegistry::define_int_guc(
        c"pg_quorum.lease",
        c"How long the storage nodes treat this server as alive after its last message, while it is the writer.",
        c"After that, a replica may take the volume.",
        &LEASE_MS,
        1000,
        600_000,
        GucContext::Postmaster,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.failover_priority",
        c"The priority of this replica when the writer is lost.",
        c"The replica with the highest priority becomes the writer. With 0, it does so only if it is ordered to.",
        &FAILOVER_PRIORITY,
        0,
        u16::MAX.into(),
        GucContext::Sighup,
        GucFlags::default(),
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.takeover_cache_time",
        c"How long a replica that becomes the writer may take to move its shared buffers to the local page cache.",
        c"The most used pages come first. With 0, the new writer keeps only the pages that are already there.",
        &TAKEOVER_CACHE_TIME_MS,
        0,
        5000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_bool_guc(
        c"pg_quorum.follow_writer",
        c"Replaces host and port in primary_conninfo with those of the volume's current writer.",
        c"Turn this off to get the log from another replica.",
        &FOLLOW_WRITER,
        GucContext::Sighup,
        GucFlags::default(),
    );
    GucRegistry::define_string_guc(
        c"pg_quorum.advertise_host",
        c"The host name or address at which replicas reach this server.",
        c"If it is empty, an entry of listen_addresses is used, or the machine's name for a wildcard.",
        &ADVERTISE_HOST,
        GucContext::Postmaster,
        GucFlags::default(),
    );
}

/// Returns `None` if this server is not behind a gateway.
pub fn gateway_key_file() -> Option<PathBuf> {
    file(&GATEWAY_KEY_FILE)
}

pub fn warm_cache() -> bool {
    WARM_CACHE.get()
}

pub fn hibernate_cache() -> bool {
    HIBERNATE_CACHE.get()
}

pub fn takeover_cache_time() -> Duration {
    Duration::from_millis(TAKEOVER_CACHE_TIME_MS.get().unsigned_abs().into())
}

pub fn lease() -> Duration {
    Duration::from_millis(LEASE_MS.get().unsigned_abs().into())
}

pub fn failover_priority() -> u32 {
    FAILOVER_PRIORITY.get().unsigned_abs()
}

pub fn volume_settings() -> bool {
    VOLUME_SETTINGS.get()
}

pub fn follow_writer() -> bool {
    FOLLOW_WRITER.get()
}

/// Returns the host at which replicas reach this server. `None`: it follows from `listen_addresses`.
pub fn advertise_host() -> Option<String> {
    Some(text(&ADVERTISE_HOST)).filter(|host| !host.is_empty())
}

/// The value of `primary_conninfo` with which a replica always gets its log from the nodes. libpq would refuse it.
pub const NODES_AS_UPSTREAM: &str = "pg_quorum.nodes";

/// Makes the nodes the default upstream, because PostgreSQL starts no walreceiver without `primary_conninfo`. Called in the postmaster.
pub fn follow_nodes_by_default() {
    config::set_default("primary_conninfo", NODES_AS_UPSTREAM);
}

/// Whether this server does not know how to connect to a writer, but can get the log from the nodes.
pub fn follows_only_nodes() -> bool {
    config::get("primary_conninfo") == NODES_AS_UPSTREAM
}

/// Whether this server can get a writer's log, and so becomes a replica when another compute has the volume.
pub fn can_follow() -> bool {
    !config::get("primary_conninfo").is_empty()
}

/// Returns the addresses of the storage nodes, as `host:port`.
pub fn nodes() -> Vec<String> {
    input::split_addresses(&text(&NODES)).map(str::to_owned).collect()
}

/// Returns the volume that this server is meant for. `None`: whatever the nodes hold.
pub fn volume() -> Option<VolumeId> {
    text(&VOLUME).trim().parse().ok().map(VolumeId)
}

/// Returns the files for TLS connections to the nodes. `None`: connections are not encrypted.
///
/// # Errors
/// Only some of the three settings are set.
pub fn tls_files() -> Result<Option<TlsFiles>, TlsError> {
    TlsFiles::from_settings(file(&TLS_CA_FILE), file(&TLS_CERT_FILE), file(&TLS_KEY_FILE))
}

/// Returns how to reach the nodes.
///
/// # Errors
/// The files for TLS cannot be used.
pub fn transport() -> Result<Transport, TlsError> {
    Ok(Transport {
        timeouts: Timeouts::default(),
        tls: tls_files()?.map(Tls::load).transpose()?,
        token: token_file().map(TokenFile::new),
    })
}

/// Returns the file with the token for the nodes. `None`: they require none.
pub fn token_file() -> Option<PathBuf> {
    file(&TOKEN_FILE)
}

fn file(setting: &GucSetting<Option<CString>>) -> Option<PathBuf> {
    Some(PathBuf::from(text(setting))).filter(|path| !path.as_os_str().is_empty())
}

/// Returns how long a member may be unavailable. `None`: members are replaced only on request.
pub fn replace_after() -> Option<Duration> {
    u64::try_from(REPLACE_AFTER_S.get()).ok().map(Duration::from_secs)
}

pub fn shutdown_timeout() -> Duration {
    Duration::from_secs(u64::try_from(SHUTDOWN_TIMEOUT_S.get()).unwrap_or(0))
}

/// Returns how long this session accepts answers without a quorum. `None`: forever.
pub fn stale_reads_timeout() -> Option<Duration> {
    let seconds = u64::try_from(STALE_READS_TIMEOUT_S.get()).ok()?;
    (seconds > 0).then(|| Duration::from_secs(seconds))
}

pub fn attach_timeout() -> Option<Duration> {
    let seconds = u64::try_from(ATTACH_TIMEOUT_S.get()).ok()?;
    (seconds > 0).then(|| Duration::from_secs(seconds))
}

/// Returns how many pages the local page cache may hold. `None`: as many as the disk has room for.
pub fn cache_size_pages() -> Option<u64> {
    let megabytes = u64::try_from(CACHE_SIZE_MB.get()).ok()?;
    Some(megabytes * ((1 << 20) / BLOCK_SIZE as u64))
}

/// Returns how many bytes the local page cache leaves free on each disk. `None`: this depends on the disk and the
/// server's other settings.
pub fn min_free_bytes() -> Option<u64> {
    Some(u64::try_from(MIN_FREE_SPACE_MB.get()).ok()? << 20)
}

/// Returns how many bytes there may be between insert position and VDL before statements wait at their start. There are
/// fewer on a small disk, because the log must have room for more than twice as much.
pub fn max_unshipped_bytes() -> u64 {
    let configured = u64::try_from(MAX_UNSHIPPED_MB.get()).unwrap_or(0) << 20;
    configured.min(wal_disk_bytes() / UNSHIPPED_DISK_DIVISOR)
}

/// Returns the size that the disk with `pg_wal` had when the server started.
fn wal_disk_bytes() -> u64 {
    static BYTES: OnceLock<u64> = OnceLock::new();
    *BYTES.get_or_init(|| {
        let disk = Disk::of(&config::data_directory().join("pg_wal"));
        disk.map_or(u64::MAX, |disk| disk.bytes)
    })
}

/// Returns how many bytes there may be between write position and VDL before writing WAL waits. This exceeds the soft
/// limit by more than the WAL buffers hold, so that one write of all of them never waits for itself.
pub fn hard_unshipped_bytes() -> u64 {
    2 * max_unshipped_bytes() + config::wal_buffers_bytes()
}

/// Returns how many bytes of durable WAL may be left to index before statements wait at their start.
pub fn max_unindexed_bytes() -> u64 {
    u64::try_from(MAX_UNINDEXED_MB.get()).unwrap_or(0) << 20
}

/// The same for sessions that write a lot. The limit is lower, so that one of them alone does not make others wait.
pub fn backpressure_unindexed_bytes() -> u64 {
    max_unindexed_bytes() / 2
}

/// The same for writing WAL.
pub fn hard_unindexed_bytes() -> u64 {
    2 * max_unindexed_bytes()
}

fn text(setting: &GucSetting<Option<CString>>) -> String {
    setting
        .get()
        .map_or_else(String::new, |value| value.to_string_lossy().into_owned())
}

/// Warns of misspelt settings. The prefix is not reserved, because a reload would then fail on a setting of a later release.
pub fn warn_of_unknown() {
    for name in config_files::undefined()
        .iter()
        .filter(|name| name.starts_with("pg_quorum."))
    {
        report::log(
            pgrx::PgLogLevel::WARNING,
            PgSqlErrorCode::ERRCODE_UNDEFINED_OBJECT,
            format!("unrecognized configuration parameter \"{name}\" has no effect"),
            |report| report,
        );
    }
}

/// Refuses settings that contradict the design, then forces the rest. Called in `_PG_init`; a refusal is a FATAL error.
pub fn force() {
    let setting = text(&VOLUME);
    if !setting.trim().is_empty() && volume().is_none() {
        refuse(
            format!("pg_quorum.volume is not a UUID: \"{setting}\""),
            "\"quorumctl volume show\" prints the UUID.",
        );
    }
    match tls_files() {
        Err(error) => refuse(
            format!("the TLS settings of pg_quorum are incomplete: {error}"),
            "Set all of pg_quorum.tls_ca_file, pg_quorum.tls_cert_file and pg_quorum.tls_key_file, or none of them.",
        ),
        Ok(None) if token_file().is_some() => refuse(
            "pg_quorum.token_file requires TLS, because a token must not be sent unencrypted",
            "Set pg_quorum.tls_ca_file, pg_quorum.tls_cert_file and pg_quorum.tls_key_file.",
        ),
        Ok(_) => {}
    }
    if Support::of_this_server() == Support::TooOld {
        refuse(
            format!(
                "pg_quorum requires PostgreSQL {MAJOR}.{OLDEST_MINOR} or a later {MAJOR} release, but this is {}",
                config::get("server_version")
            ),
            "Update the server's package.",
        );
    }
    if !version::ALLOWS_ASSERTIONS && config::get("debug_assertions") == "on" {
        refuse(
            format!("pg_quorum needs a PostgreSQL {MAJOR} that was built without --enable-cassert"),
            "Use the distribution's PostgreSQL.",
        );
    }
    if config::get("block_size") != BLOCK_SIZE.to_string() {
        refuse(
            "pg_quorum needs a server with 8 kB blocks",
            "Use the distribution's PostgreSQL.",
        );
    }
    if config::get("segment_size") != BLOCKS_PER_FILE.to_string() {
        refuse(
            "pg_quorum needs a server that keeps relations in files of 1 GB",
            "Use the distribution's PostgreSQL.",
        );
    }
    if config::get("wal_level") == "minimal" {
        refuse(
            "pg_quorum does not work with wal_level = minimal: storage is built from the log",
            "Set wal_level to replica or logical.",
        );
    }
    if config::get("archive_mode") != "off" {
        refuse(
            "pg_quorum does not work with archive_mode: the tail of the local log may be cut by a failover",
            "Set archive_mode to off, and start the storage nodes with --archive.",
        );
    }
    if config::get("max_wal_senders") == "0" {
        refuse(
            "pg_quorum does not work with max_wal_senders = 0: commits would not wait for the quorum",
            "Set max_wal_senders to 1 or more.",
        );
    }
    if config::get("fsync") == "off" {
        refuse(
            "pg_quorum does not work with fsync = off: a commit would not wait for anything",
            "Remove the setting. The local disk is not synced in any case, but the storage nodes' disks are.",
        );
    }
    let names = config::get("synchronous_standby_names");
    if !["", STANDBY_NAMES, STANDBY_ALIAS].contains(&names.as_str()) {
        refuse(
            format!("pg_quorum does not work with synchronous_standby_names = '{names}'"),
            "Remove the setting; every commit waits for four of the six storage nodes.",
        );
    }
    for (name, value) in held() {
        config::force(name, value);
    }
    for name in ["effective_io_concurrency", "maintenance_io_concurrency"] {
        config::set_default(name, IO_CONCURRENCY);
    }
    force_wal_keep_size();
    force_max_wal_size();
}

/// Logs which settings differ from the configuration files.
pub fn explain_held() {
    let held: Vec<String> = held().map(|(name, value)| format!("{name} = {value}")).collect();
    pgrx::log!(
        "pg_quorum forces these settings, whatever the configuration says: {}, wal_keep_size = {}MB",
        held.join(", "),
        config::get_number("wal_keep_size")
    );
    if wal_disk_bytes() / MAX_WAL_DISK_DIVISOR < DEFAULT_MAX_WAL_BYTES {
        pgrx::log!(
            "pg_quorum: the disk of pg_wal is small, so max_wal_size is {}MB, and statements wait when more than {}MB of WAL waits for the storage nodes",
            config::get_number("max_wal_size"),
            max_unshipped_bytes() >> 20
        );
    }
}

/// Logs a warning if this server's minor release is not the one that was tested.
pub fn warn_of_untested_server() {
    if let Support::Untested { advice } = Support::of_this_server() {
        pgrx::warning!(
            "pg_quorum: redo was tested with PostgreSQL {MAJOR}.{}, not with {}, whose WAL may differ; {advice}",
            MAJOR.tested_minor(),
            config::get("server_version")
        );
    }
}

/// Makes the server keep at least what may be unshipped, plus two segments, because unshipped segments must not be
/// removed.
fn force_wal_keep_size() {
    let needed_mb =
        hard_unshipped_bytes().div_ceil(1 << 20) + 2 * config::wal_segment_bytes().div_ceil(1 << 20);
    let configured_mb = config::get_number("wal_keep_size");
    config::force("wal_keep_size", &format!("{}MB", needed_mb.max(configured_mb)));
}

/// Limits `max_wal_size` on a small disk, so that checkpoints remove WAL in time.
fn force_max_wal_size() {
    // PostgreSQL requires two segments.
    let least_mb = 2 * config::wal_segment_bytes().div_ceil(1 << 20);
    let most_mb = (wal_disk_bytes() / MAX_WAL_DISK_DIVISOR) >> 20;
    if config::get_number("max_wal_size") > most_mb.max(least_mb) {
        config::force("max_wal_size", &format!("{}MB", most_mb.max(least_mb)));
    }
}

fn refuse(message: impl Into<String>, hint: &str) -> ! {
    report::fatal(
        PgSqlErrorCode::ERRCODE_INVALID_PARAMETER_VALUE,
        message,
        |report| report.set_hint(hint),
    )
}
