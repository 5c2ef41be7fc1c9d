//! `quorumd`: a storage node, or all six of them in one process.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use anyhow::{Context, bail};
use clap::{Parser, ValueEnum};
use input::{Milliseconds, Period, Seconds, Size};
use quorum::write_quorum;
use serde::Deserialize;
use storage_service::derived::RedoThreads;
use storage_service::descriptors;
use storage_service::disk::{Disk, DiskLimit, RealDisk};
use storage_service::memory::MemoryBudget;
use storage_service::metrics::{Endpoint, log_warnings};
use storage_service::node::{ArchiveOptions, Node, NodeConfig, downgrade};
use tls::{Tls, TlsFiles};
use token::TokenKeys;
use tokio::signal::unix::{Signal, SignalKind, signal};
use toml::Spanned;
use toml::de::DeTable;
use tracing_subscriber::EnvFilter;
use types::Lsn;

/// It returns free pages to the kernel within ten seconds, whichever thread has freed them.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// A storage node of pg_quorum.
///
/// Sizes and durations take a unit, as in 16GB or 30s. A bare number has the unit that the flag shows.
///
/// Examples:
///   quorumd --node az1-1 --az az1 --listen 127.0.0.1:7101 --data /var/lib/quorumd
///   quorumd --config /etc/quorumd/az1-1.toml
///   quorumd --embedded --dir ./nodes --port-base 7100
#[derive(Parser, Debug)]
#[command(name = "quorumd", version, verbatim_doc_comment)]
struct Flags {
    /// Read settings from this TOML file. It takes the same settings as the flags (node, az, listen, data, …); flags
    /// win.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The node's name. It is written into the data directory, which then belongs to this node.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// The node's availability zone.
    #[arg(long, value_name = "NAME")]
    az: Option<String>,
    /// The address to listen on.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// The data directory. An empty or missing one is formatted.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,

    /// Run six nodes in this process: az1-1, az1-2, az2-1, az2-2, az3-1, az3-2.
    #[arg(long, requires = "dir", conflicts_with_all = ["config", "node", "az", "listen", "data"])]
    embedded: bool,
    /// The parent directory for the data of the embedded nodes: DIR/NAME/data.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The first embedded node's port; the others follow.
    #[arg(long, value_name = "PORT", default_value_t = 7100)]
    port_base: u16,
    /// The address that the embedded nodes listen on.
    #[arg(long, value_name = "HOST", default_value = "127.0.0.1")]
    host: String,

    /// Serve metrics for Prometheus at this address: GET http://HOST:PORT/metrics. By default, no metrics are served.
    #[arg(long, value_name = "HOST:PORT")]
    metrics: Option<String>,
    /// Certificates (PEM) of the authority that issues the certificates of nodes and computes. With this, --tls-cert
    /// and --tls-key, the node accepts only mutual TLS. Without all three, it accepts connections in the clear from
    /// anyone.
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// The node's certificate (PEM), which it uses as a server and as a client. If the file is replaced, new
    /// connections use the new certificate.
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// The certificate's key (PEM).
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Public keys that verify tokens (token.pub of quorumctl pki init). With this, computes and tools may do only what
    /// their tokens permit. Requires TLS. If the file is replaced, the new keys are used without a restart.
    #[arg(long, value_name = "FILE")]
    token_key: Option<PathBuf>,

    #[command(flatten)]
    archive: ArchiveOptions,

    /// Treat a silent owner as alive for this long while it starts. A running server sets its own lease.
    #[arg(long, value_name = "MS")]
    lease_ms: Option<Milliseconds>,
    /// Close a segment that has had no request for this long (default: ten minutes). The next request opens it.
    #[arg(long, value_name = "MS")]
    close_after_ms: Option<Milliseconds>,
    /// Keep snapshots and log so that `quorumctl volume clone --until` can go back this far (default: 0).
    #[arg(long, value_name = "SECONDS")]
    backtrack_seconds: Option<Seconds>,
    /// The same for a supervisor's databases, if it is longer (default: one hour).
    #[arg(long, value_name = "SECONDS")]
    database_backtrack_seconds: Option<Seconds>,
    /// Keep at least this much log, even if nothing needs it.
    #[arg(long, value_name = "BYTES")]
    log_retention_bytes: Option<Size>,
    /// Keep at most this much log for a member or an archive that is away (default: a fifth of the disk, at least 16GB). A member that lacks more must
    /// be replaced, and the archive gets a gap. The last tenth of the disk is never used for this.
    #[arg(long, value_name = "BYTES")]
    kept_log: Option<Size>,
    /// Let each segment take at most this much of the disk, with its log, pages and snapshots (default: no limit). Near it, the
    /// volume's writes fail as on a full disk.
    #[arg(long, value_name = "BYTES")]
    max_segment_bytes: Option<Size>,
    /// Divide this much memory among the open segments of the process (default: each takes what it needs, up to about 500MB). From 4GB on,
    /// pages are built in larger rounds.
    #[arg(long, value_name = "BYTES")]
    memory_bytes: Option<Size>,
    /// Read all log and all pages this often, and mend what is damaged (default: 604800, one week). 0 turns this off.
    #[arg(long, value_name = "SECONDS")]
    scrub_seconds: Option<Seconds>,
    /// Send pages to a peer at no more than this rate. The node also slows down by itself when commits suffer.
    #[arg(long, value_name = "BYTES")]
    copy_bytes_per_second: Option<Size>,
    /// Keep pages readable for a replica that lags by up to this much log (default: 16GB).
    #[arg(long, value_name = "SIZE")]
    max_replica_lag: Option<Size>,
    /// Use at most this many threads of the process to turn log into pages (default: one per core). Those that work in
    /// the background have a lower priority than everything else.
    #[arg(long, value_name = "N")]
    redo_threads: Option<NonZeroUsize>,
    /// Skip the WAL record that starts at this LSN, if the node is stuck because it cannot index it. The pages that the
    /// record changes are refused until they are rewritten as a whole. May be given several times.
    #[arg(long, value_name = "LSN")]
    skip_record: Vec<Lsn>,
    /// Convert the data of the stopped node to the formats of release 0.2.0, and exit.
    #[arg(long)]
    downgrade: bool,
    /// The format of the log messages on stderr.
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    log_format: LogFormat,

    /// Test only: lose unsynced writes when the process is killed.
    #[arg(long)]
    test_lossy_disk: bool,
    /// Test only: delay each sync of the log by this much.
    #[arg(long, value_name = "MS")]
    test_append_delay_ms: Option<Milliseconds>,
    /// Test only: close the log's files at this size.
    #[arg(long, value_name = "BYTES")]
    test_log_file_bytes: Option<Size>,
    /// Test only: treat the log's disk as full once it holds this many bytes.
    #[arg(long, value_name = "BYTES")]
    test_disk_quota_bytes: Option<Size>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum LogFormat {
    Text,
    Json,
}

/// The configuration file.
#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields)]
struct ConfigFile {
    node: Option<String>,
    az: Option<String>,
    listen: Option<String>,
    data: Option<PathBuf>,
    metrics: Option<String>,
    tls_ca: Option<PathBuf>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    token_key: Option<PathBuf>,
    lease_ms: Option<Milliseconds>,
    close_after_ms: Option<Milliseconds>,
    backtrack_seconds: Option<Seconds>,
    database_backtrack_seconds: Option<Seconds>,
    log_retention_bytes: Option<Size>,
    kept_log: Option<Size>,
    max_segment_bytes: Option<Size>,
    memory_bytes: Option<Size>,
    scrub_seconds: Option<Seconds>,
    copy_bytes_per_second: Option<Size>,
    redo_threads: Option<NonZeroUsize>,
    max_replica_lag: Option<Size>,
    #[serde(default)]
    skip_record: Vec<String>,
    #[serde(flatten)]
    archive: ArchiveOptions,
}

fn main() -> ExitCode {
    let flags = Flags::parse();
    start_logging(&flags);
    match run(&flags) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn start_logging(flags: &Flags) {
    let default = match flags.downgrade {
        true => "error,storage_service=info",
        false => "info",
    };
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default));
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        // Otherwise a log line that finds no room on the disk makes the thread panic, and a panic may end the node.
        .log_internal_errors(false)
        .with_target(false);
    match flags.log_format {
        LogFormat::Text => subscriber.with_ansi(false).init(),
        LogFormat::Json => subscriber.json().init(),
    }
}

fn run(flags: &Flags) -> anyhow::Result<()> {
    let file = match &flags.config {
        Some(path) => read_config(path)?,
        None => ConfigFile::default(),
    };
    let nodes = nodes(flags, &file)?;
    if flags.downgrade {
        return nodes.iter().try_for_each(downgrade);
    }
    let metrics = flags.metrics.as_ref().or(file.metrics.as_ref());
    match descriptors::raise_limit() {
        Ok(limit) => tracing::info!("the process may use {limit} file descriptors"),
        Err(error) => tracing::warn!("could not raise the limit of file descriptors: {error}"),
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(worker_threads())
        .enable_all()
        .build()
        .context("starting the runtime")?;
    runtime.block_on(serve(flags, nodes, metrics.map(String::as_str)))
}

/// Returns at least two, even on one core, so that a task that blocks for a moment does not hold up the others.
fn worker_threads() -> usize {
    std::thread::available_parallelism().map_or(2, |cores| cores.get().max(2))
}

async fn serve(flags: &Flags, configs: Vec<NodeConfig>, metrics: Option<&str>) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::spawn(ignore_hangups(signal(SignalKind::hangup())?));
    let mut nodes = Vec::new();
    // If two of six nodes fail to start, the others still form a write quorum.
    let mut spare = configs.len() - write_quorum(configs.len());
    for config in configs {
        let pid_file = flags.embedded.then(|| config.data.with_file_name("quorumd.pid"));
        match Node::start(config).await {
            Ok(node) => nodes.push(node),
            Err(error) if spare > 0 => {
                spare -= 1;
                tracing::error!("{error}");
                continue;
            }
            Err(error) => {
                stop(nodes).await;
                return Err(error.into());
            }
        }
        if let Some(path) = pid_file {
            std::fs::write(&path, format!("{}\n", std::process::id()))
                .with_context(|| format!("writing {}", path.display()))?;
        }
    }
    let _endpoint = match metrics {
        Some(address) => match serve_metrics(address, &nodes).await {
            Ok(endpoint) => Some(endpoint),
            Err(error) => {
                stop(nodes).await;
                return Err(error);
            }
        },
        None => None,
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        () = log_warnings(nodes.iter().map(Node::observed).collect()) => {}
    }
    tracing::info!("stopping");
    stop(nodes).await;
    Ok(())
}

/// By default the signal ends the process, and systemd would not restart it.
async fn ignore_hangups(mut hangups: Signal) {
    while hangups.recv().await.is_some() {
        tracing::info!(
            "ignoring SIGHUP: certificates and token keys are reloaded when they change; settings need a restart"
        );
    }
}

/// Starts the endpoint for Prometheus.
async fn serve_metrics(address: &str, nodes: &[Node]) -> anyhow::Result<Endpoint> {
    let observed = nodes.iter().map(Node::observed).collect();
    let endpoint = Endpoint::start(address, observed)
        .await
        .with_context(|| format!("could not listen on {address} for Prometheus"))?;
    tracing::info!(
        "serving metrics for Prometheus at http://{}/metrics",
        endpoint.address()
    );
    Ok(endpoint)
}

async fn stop(nodes: Vec<Node>) {
    futures::future::join_all(nodes.into_iter().map(Node::stop)).await;
}

fn nodes(flags: &Flags, file: &ConfigFile) -> anyhow::Result<Vec<NodeConfig>> {
    let mut nodes = match &flags.dir {
        Some(dir) if flags.embedded => {
            if flags.port_base > u16::MAX - 5 {
                bail!("--port-base {} leaves no room for six ports", flags.port_base);
            }
            NodeConfig::embedded(dir, &flags.host, flags.port_base)
        }
        _ => vec![single(flags, file)?],
    };
    let tls = tls(flags, file)?;
    let token_keys = token_keys(flags, file, tls.is_some())?;
    let redo_threads = flags.redo_threads.or(file.redo_threads);
    let redo_threads = redo_threads.map(RedoThreads::new);
    let skipped_records = skipped_records(flags, file)?;
    flags.archive.apply(&file.archive, &mut nodes)?;
    for node in &mut nodes {
        node.tls.clone_from(&tls);
        node.token_keys.clone_from(&token_keys);
        if let Some(threads) = &redo_threads {
            node.derived.redo_threads = threads.clone();
        }
        node.derived.skipped_records.clone_from(&skipped_records);
        apply_quantities(flags, file, node);
        node.lossy_disk = flags.test_lossy_disk;
    }
    apply_limits(flags, file, &mut nodes)?;
    check_quantities(&nodes[0])?;
    Ok(nodes)
}

fn apply_limits(flags: &Flags, file: &ConfigFile, nodes: &mut [NodeConfig]) -> anyhow::Result<()> {
    let at_least = |name: &str, size: Option<Size>, min_bytes: u64| match size {
        Some(Size(bytes)) if bytes < min_bytes => {
            bail!("invalid {name}: expected at least {}MB", min_bytes >> 20)
        }
        size => Ok(size.map(|Size(bytes)| bytes)),
    };
    let disk = flags.max_segment_bytes.or(file.max_segment_bytes);
    let disk = at_least("max_segment_bytes", disk, DiskLimit::MIN_BYTES)?;
    let memory = flags.memory_bytes.or(file.memory_bytes);
    let memory = at_least("memory_bytes", memory, MemoryBudget::MIN_BYTES)?;
    if let Some((bytes, present)) = memory.zip(physical_memory_bytes())
        && bytes > present
    {
        tracing::warn!(
            "memory_bytes exceeds the machine's {}MB: the kernel may kill the node",
            present >> 20
        );
    }
    let budget = memory.map(|bytes| Arc::new(MemoryBudget::new(bytes as usize)));
    for node in nodes {
        node.max_segment_bytes = disk;
        if let Some(budget) = &budget {
            node.derived.set_memory_budget(Arc::clone(budget));
        }
    }
    Ok(())
}

fn physical_memory_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(line.strip_suffix("kB")?.trim().parse::<u64>().ok()? << 10)
}

fn apply_quantities(flags: &Flags, file: &ConfigFile, node: &mut NodeConfig) {
    if let Some(Period(lease)) = flags.lease_ms.or(file.lease_ms) {
        node.lease = lease;
    }
    if let Some(Period(idle)) = flags.close_after_ms.or(file.close_after_ms) {
        node.close_after = idle;
    }
    if let Some(Period(window)) = flags.backtrack_seconds.or(file.backtrack_seconds) {
        node.backtrack = window;
    }
    if let Some(Period(window)) = flags
        .database_backtrack_seconds
        .or(file.database_backtrack_seconds)
    {
        node.database_backtrack = window;
    }
    if let Some(Size(bytes)) = flags.log_retention_bytes.or(file.log_retention_bytes) {
        node.log.retention_bytes = bytes;
    }
    node.log.kept_bytes = match flags.kept_log.or(file.kept_log) {
        Some(Size(bytes)) => bytes,
        None => {
            // The data directory may not exist yet.
            let room = node.data.ancestors().find_map(|path| RealDisk.room(path));
            node.log
                .kept_bytes
                .max(room.map_or(0, |room| room.total_bytes / 5))
        }
    };
    if let Some(Period(period)) = flags.scrub_seconds.or(file.scrub_seconds) {
        node.derived.scrub_period = period;
    }
    if let Some(Size(rate)) = flags.copy_bytes_per_second.or(file.copy_bytes_per_second) {
        node.derived.copy_bytes_per_second = rate;
    }
    if let Some(Size(bytes)) = flags.max_replica_lag.or(file.max_replica_lag) {
        node.derived.max_replica_lag_bytes = bytes;
    }
    if let Some(Period(delay)) = flags.test_append_delay_ms {
        node.log.sync_delay = delay;
    }
    if let Some(Size(bytes)) = flags.test_log_file_bytes {
        node.log.file_bytes = bytes;
    }
    node.disk_quota_bytes = flags
        .test_disk_quota_bytes
        .map(|Size(bytes)| Arc::new(AtomicU64::new(bytes)));
}

/// Warns of values that were probably meant in another unit. Zero is left out where it turns something off.
fn check_quantities(node: &NodeConfig) -> anyhow::Result<()> {
    if node.derived.copy_bytes_per_second == 0 {
        bail!("invalid copy_bytes_per_second: expected more than 0");
    }
    for (name, bytes, absurd) in [
        ("max_replica_lag", node.derived.max_replica_lag_bytes, 1..1 << 20),
        ("kept_log", node.log.kept_bytes, 0..1 << 20),
        ("log_retention_bytes", node.log.retention_bytes, 1..1 << 16),
        (
            "copy_bytes_per_second",
            node.derived.copy_bytes_per_second,
            1..1 << 16,
        ),
    ] {
        if absurd.contains(&bytes) {
            tracing::warn!("{name} is {bytes} bytes; is a unit missing, as in \"500MB\"?");
        }
    }
    for (name, duration, absurd_ms) in [
        ("lease_ms", node.lease, 0..500),
        ("close_after_ms", node.close_after, 0..1000),
        ("backtrack_seconds", node.backtrack, 1..60_000),
        ("database_backtrack_seconds", node.database_backtrack, 1..60_000),
        ("scrub_seconds", node.derived.scrub_period, 1..600_000),
    ] {
        if absurd_ms.contains(&duration.as_millis()) {
            tracing::warn!("{name} is {duration:?}; is a unit missing, as in \"30s\" or \"7d\"?");
        }
    }
    Ok(())
}

fn skipped_records(flags: &Flags, file: &ConfigFile) -> anyhow::Result<BTreeSet<Lsn>> {
    let mut records: BTreeSet<Lsn> = flags.skip_record.iter().copied().collect();
    for lsn in &file.skip_record {
        records.insert(
            lsn.parse()
                .context("invalid skip_record in the configuration file")?,
        );
    }
    Ok(records)
}

fn tls(flags: &Flags, file: &ConfigFile) -> anyhow::Result<Option<Tls>> {
    let chosen = |flag: &Option<PathBuf>, in_file: &Option<PathBuf>| flag.clone().or_else(|| in_file.clone());
    let files = TlsFiles::from_settings(
        chosen(&flags.tls_ca, &file.tls_ca),
        chosen(&flags.tls_cert, &file.tls_cert),
        chosen(&flags.tls_key, &file.tls_key),
    )
    .context("--tls-ca, --tls-cert and --tls-key must be given together")?;
    if files.is_none() {
        tracing::warn!(
            "connections are neither encrypted nor authenticated, because --tls-ca, --tls-cert and --tls-key are not set"
        );
    }
    Ok(files.map(Tls::load).transpose()?)
}

fn token_keys(flags: &Flags, file: &ConfigFile, has_tls: bool) -> anyhow::Result<Option<TokenKeys>> {
    let Some(path) = flags.token_key.clone().or_else(|| file.token_key.clone()) else {
        return Ok(None);
    };
    if !has_tls {
        bail!(
            "--token-key requires --tls-ca, --tls-cert and --tls-key, because tokens must not be sent in the clear"
        );
    }
    TokenKeys::load(path).map(Some).context("--token-key")
}

fn single(flags: &Flags, file: &ConfigFile) -> anyhow::Result<NodeConfig> {
    let needed = |flag: &Option<String>, in_file: &Option<String>, name: &str| {
        let value = flag.clone().or_else(|| in_file.clone());
        value.with_context(|| format!("--{name} is required (or {name} in the configuration file)"))
    };
    let data = flags.data.clone().or_else(|| file.data.clone());
    Ok(NodeConfig::new(
        &needed(&flags.node, &file.node, "node")?,
        &needed(&flags.az, &file.az, "az")?,
        needed(&flags.listen, &file.listen, "listen")?,
        data.context("--data is required (or data in the configuration file)")?,
    ))
}

fn read_config(path: &Path) -> anyhow::Result<ConfigFile> {
    let text = input::read_text(path).with_context(|| format!("reading {}", path.display()))?;
    parse_config(&text).with_context(|| format!("{} is not a valid configuration file", path.display()))
}

fn parse_config(text: &str) -> anyhow::Result<ConfigFile> {
    // Serde loses the position of flattened and unknown keys, so each entry is first read alone.
    for (key, value) in DeTable::parse(text)?.into_inner() {
        let alone = Spanned::new(key.span(), DeTable::from_iter([(key.clone(), value)]));
        if let Err(error) = ConfigFile::deserialize(toml::Deserializer::from(alone)) {
            let line = text[..key.span().start].matches('\n').count() + 1;
            bail!("line {line}, {}: {}", key.get_ref(), error.message());
        }
    }
    Ok(toml::from_str(text)?)
}
