//! The command line of `quorum-supervisor`.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use anyhow::Result;
use clap::builder::BoolishValueParser;
use clap::{Args, Parser, Subcommand};
use input::{Seconds, Size};
use tracing_subscriber::EnvFilter;

use crate::service::Endpoint;
use crate::startup;

const DATA_DIR: &str = "/var/lib/quorum-supervisor";
/// A smaller limit for a share probably lacks its unit.
const MIN_SHARE_BYTES: u64 = 1 << 20;
const MAX_GROW_AFTER: Duration = Duration::from_hours(365 * 24);
const TOKEN_LIFETIMES: RangeInclusive<Duration> = Duration::from_secs(5)..=Duration::from_hours(3650 * 24);

/// Run pg_quorum databases on this machine, and serve their API and console.
///
/// Computes keep running when the supervisor ends, and the next supervisor adopts them.
#[derive(Parser)]
#[command(name = "quorum-supervisor", version, subcommand_negates_reqs = true)]
struct Cli {
    #[command(flatten)]
    flags: Flags,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Stop all computes of a supervisor that is not running
    StopComputes,
}

#[derive(Args)]
pub struct Flags {
    /// The directory for the computes' caches and logs
    #[arg(long, env = "QUORUM_SUPERVISOR_DATA_DIR", value_name = "DIR", default_value = DATA_DIR, global = true)]
    pub data_dir: PathBuf,
    /// Addresses of the storage nodes, including spare ones
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_NODES",
        value_name = "HOST:PORT,…",
        required = true
    )]
    pub nodes: Option<String>,
    /// The directory of `quorumctl pki init` [default: the nodes have no TLS]
    #[arg(long, env = "QUORUM_SUPERVISOR_AUTHORITY", value_name = "DIR")]
    pub authority: Option<PathBuf>,
    /// The directory for the supervisor's own keys [default: AUTHORITY/supervisor, or else DATA_DIR/keys]
    #[arg(long, env = "QUORUM_SUPERVISOR_KEYS", value_name = "DIR")]
    pub keys: Option<PathBuf>,
    /// The directory with ca.pem, compute.pem, compute.key and volume-UUID.token for the nodes of followers' sources [default: they trust --authority]
    #[arg(long, env = "QUORUM_SUPERVISOR_SOURCE_CREDENTIALS", value_name = "DIR")]
    pub source_credentials: Option<PathBuf>,
    /// The storage nodes of another region, for followers; repeat the flag, or separate regions by ';'
    #[arg(long, env = "QUORUM_SUPERVISOR_REGION", value_name = "NAME=HOST:PORT,…", value_delimiter = ';', value_parser = parse_region)]
    pub region: Vec<(String, Vec<String>)>,
    /// The supervisors of all regions that run computes on these nodes, including this one; databases prefer the first
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_SUPERVISORS",
        value_name = "REGION=URL,…",
        value_delimiter = ','
    )]
    #[arg(value_parser = parse_supervisor, requires = "own_region")]
    pub supervisors: Vec<(String, String)>,
    /// This supervisor's region among --supervisors
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_OWN_REGION",
        value_name = "REGION",
        requires = "supervisors"
    )]
    pub own_region: Option<String>,
    /// Verify the other supervisors' HTTPS with this authority instead of the system's
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_SUPERVISORS_CA",
        value_name = "FILE",
        requires = "supervisors"
    )]
    pub supervisors_ca: Option<PathBuf>,
    /// The address of API and console; any but a loopback address requires --tls-cert
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_LISTEN",
        value_name = "ADDRESS:PORT",
        default_value = "127.0.0.1:7180"
    )]
    pub listen: SocketAddr,
    /// Serve metrics for Prometheus at this address, without a token; they have the databases' names
    #[arg(long, env = "QUORUM_SUPERVISOR_METRICS", value_name = "ADDRESS")]
    pub metrics: Option<SocketAddr>,
    /// The certificate of API and console (PEM)
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_TLS_CERT",
        value_name = "FILE",
        requires = "tls_key"
    )]
    pub tls_cert: Option<PathBuf>,
    /// The certificate's key (PEM)
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_TLS_KEY",
        value_name = "FILE",
        requires = "tls_cert"
    )]
    pub tls_key: Option<PathBuf>,
    /// The address at which clients reach the gateways, for URIs and certificates; separate those of several regions by commas
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_GATEWAY",
        value_name = "HOST:PORT",
        default_value = "localhost:7432"
    )]
    pub gateway: Endpoint,
    /// Write DATA_DIR/gateway.token for a gateway that runs under this account
    #[arg(long, env = "QUORUM_SUPERVISOR_GATEWAY_USER", value_name = "NAME")]
    pub gateway_user: Option<String>,
    /// The account that runs the computes if databases cannot have their own
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_COMPUTE_USER",
        value_name = "NAME",
        default_value = "postgres"
    )]
    pub compute_user: String,
    /// Run all computes as --compute-user, which lets each database's superuser read and change the others
    #[arg(long, env = "QUORUM_SUPERVISOR_SHARED_ACCOUNT", value_parser = BoolishValueParser::new())]
    pub shared_account: bool,
    /// The address at which computes listen, and gateways reach them
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_COMPUTE_HOST",
        value_name = "HOST",
        default_value = "127.0.0.1"
    )]
    pub compute_host: String,
    /// The ports for computes
    #[arg(long, env = "QUORUM_SUPERVISOR_COMPUTE_PORTS", value_name = "FIRST-LAST", default_value = "20000-21999", value_parser = parse_ports)]
    pub compute_ports: RangeInclusive<u16>,
    /// An installation of PostgreSQL with the extension; the first one is for new databases [default: those that are found]
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_POSTGRES",
        value_name = "BINDIR",
        value_delimiter = ','
    )]
    pub postgres: Vec<PathBuf>,
    /// The control group below which computes run [default: the supervisor's own]
    #[arg(long, env = "QUORUM_SUPERVISOR_CGROUP", value_name = "DIR")]
    pub cgroup: Option<PathBuf>,
    /// The disk space for the caches of sleeping databases
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_CACHE_BUDGET",
        value_name = "SIZE",
        default_value = "10GB"
    )]
    pub cache_budget: Size,
    /// The number of computes that may run at a time
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_MAX_COMPUTES",
        value_name = "N",
        default_value = "100"
    )]
    pub max_computes: NonZeroUsize,
    /// The lifetime of computes' and gateways' tokens, which are renewed after a third of it
    #[arg(long, env = "QUORUM_SUPERVISOR_TOKEN_LIFETIME", value_name = "DURATION", default_value = "90d", value_parser = parse_lifetime)]
    pub token_lifetime: Duration,
    /// Wait this long for a silent node before replacing its segments of sleeping databases
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_REPLACE_AFTER",
        value_name = "DURATION",
        default_value = "10min"
    )]
    pub replace_after: Seconds,
    /// Split a database that has shares, or move a segment, when that has been needed for this long; or never
    #[arg(
        long,
        env = "QUORUM_SUPERVISOR_GROW_AFTER",
        value_name = "DURATION",
        default_value = "5min"
    )]
    pub grow_after: GrowAfter,
    /// Split a database that has shares when one has more pages than this [default: by the size of its nodes]
    #[arg(long, env = "QUORUM_SUPERVISOR_MAX_SHARE_BYTES", value_name = "SIZE", value_parser = parse_share_size)]
    pub max_share_bytes: Option<u64>,
    /// The file with the settings of the archive's store, as for the nodes
    #[arg(long, env = "QUORUM_SUPERVISOR_ARCHIVE_CREDENTIALS", value_name = "FILE")]
    pub archive_credentials: Option<PathBuf>,
    /// The file with the key of an encrypted archive
    #[arg(long, env = "QUORUM_SUPERVISOR_ARCHIVE_KEY", value_name = "FILE")]
    pub archive_key: Option<PathBuf>,
}

/// The stack of a thread that runs the service. Without optimization, an operation needs more than the default of 2 MB.
#[doc(hidden)]
pub const STACK_BYTES: usize = 16 << 20;

/// Parses the value of `--region`.
#[doc(hidden)]
pub fn parse_region(text: &str) -> Result<(String, Vec<String>)> {
    let parts = text.split_once('=').filter(|(name, _)| !name.trim().is_empty());
    let (name, nodes) = parts.ok_or_else(|| anyhow::anyhow!("expected NAME=HOST:PORT,…"))?;
    Ok((name.trim().to_owned(), client::ClientConfig::parse(nodes)?.nodes))
}

fn parse_supervisor(text: &str) -> Result<(String, String)> {
    let is_name = |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
    let parts = text.split_once('=').filter(|(name, _)| is_name(name.trim()));
    let (name, url) = parts
        .ok_or_else(|| anyhow::anyhow!("expected REGION=URL, such as east=https://east.example:7180"))?;
    Ok((name.trim().to_owned(), api::parse_url(url.trim())?))
}

fn parse_ports(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    text.split_once('-')
        .and_then(|(first, last)| Some(first.trim().parse().ok()?..=last.trim().parse().ok()?))
        .filter(|ports| !ports.is_empty() && *ports.start() > 0)
        .ok_or("expected a range such as 20000-21999")
}

/// Parses the value of `--token-lifetime`.
pub fn parse_lifetime(text: &str) -> Result<Duration> {
    let lifetime = text.parse::<Seconds>()?.0;
    anyhow::ensure!(TOKEN_LIFETIMES.contains(&lifetime), "expected 5s to 3650d");
    Ok(lifetime)
}

/// The value of `--grow-after`: a duration, or never.
#[derive(Clone, Copy, Debug)]
pub struct GrowAfter(pub Option<Duration>);

impl FromStr for GrowAfter {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<GrowAfter, Self::Err> {
        match text.parse::<Seconds>() {
            Ok(period) if period.0 <= MAX_GROW_AFTER => Ok(GrowAfter(Some(period.0))),
            _ if text.trim().eq_ignore_ascii_case("never") => Ok(GrowAfter(None)),
            _ => Err("expected a duration of up to 365d, such as 5min, or never"),
        }
    }
}

/// Parses the value of `--max-share-bytes`.
pub fn parse_share_size(text: &str) -> Result<u64, &'static str> {
    match text.parse() {
        Ok(Size(bytes @ MIN_SHARE_BYTES..)) => Ok(bytes),
        _ => Err("expected a size of at least 1MB, such as 100GB"),
    }
}

/// Sends the log to standard error, and makes a panic end the process.
pub fn prepare_process() {
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info")))
        .with_writer(std::io::stderr)
        .log_internal_errors(false)
        .with_target(false)
        .with_ansi(false)
        .init();
    // A database whose task has panicked would silently stay as it is. A restart costs no query.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        if std::thread::current().name() != Some(crate::volumes::OPERATION_THREAD) {
            std::process::exit(1);
        }
    }));
}

/// Runs `quorum-supervisor` with the command line of the process.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    prepare_process();
    match run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quorum-supervisor: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: Cli) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_stack_size(STACK_BYTES)
        .enable_all()
        .build()?;
    match cli.command {
        Some(Command::StopComputes) => runtime.block_on(startup::stop_computes(&cli.flags.data_dir)),
        None => runtime.block_on(startup::run(cli.flags)),
    }
}
