//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, Parser};

use crate::protocol::MAX_PACKET_BYTES;

const MAX_TIMEOUT: Duration = Duration::from_secs(3600);

/// One address for the writers and readers of all databases of a pg_quorum supervisor.
///
/// Clients name their database after their role: app.shop reaches the writer of shop, and app.shop-ro a reader.
/// With ~pool after either, they share the connections to the servers.
#[derive(Parser, Debug)]
#[command(name = "quorum-gateway", version)]
pub struct Options {
    /// Accept clients at this address. May be repeated.
    #[arg(long, env = "QUORUM_GATEWAY_LISTEN", value_name = "HOST:PORT")]
    #[arg(required = true, value_delimiter = ',', value_parser = parse_address)]
    pub(crate) listen: Vec<String>,
    /// Keep routes and keys in this directory, to restart without the supervisor.
    #[arg(long, env = "QUORUM_GATEWAY_DATA_DIR", value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Get routes and wakes from this supervisor, such as `http://127.0.0.1:7180`.
    #[arg(long, env = "QUORUM_GATEWAY_SUPERVISOR", value_name = "URL", value_parser = parse_url)]
    pub(crate) supervisor: String,
    /// Read the supervisor's gateway.token from this file, which may appear later.
    #[arg(long, env = "QUORUM_GATEWAY_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: PathBuf,
    /// Verify the supervisor's HTTPS with this authority instead of the system's.
    #[arg(long, env = "QUORUM_GATEWAY_SUPERVISOR_CA", value_name = "FILE")]
    pub(crate) supervisor_ca: Option<PathBuf>,
    /// Show clients this certificate instead of the supervisor's. It is read again when it changes.
    #[arg(
        long,
        env = "QUORUM_GATEWAY_TLS_CERT",
        value_name = "FILE",
        requires = "tls_key"
    )]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Read that certificate's key from this file.
    #[arg(
        long,
        env = "QUORUM_GATEWAY_TLS_KEY",
        value_name = "FILE",
        requires = "tls_cert"
    )]
    pub(crate) tls_key: Option<PathBuf>,
    /// Pass cancel requests for unknown sessions to this other gateway. May be repeated.
    #[arg(long = "peer", env = "QUORUM_GATEWAY_PEER", value_name = "HOST:PORT")]
    #[arg(value_delimiter = ',', value_parser = parse_address)]
    pub(crate) peers: Vec<String>,
    /// Treat each IP address of this name as another gateway, as for a headless Service of Kubernetes.
    #[arg(long, env = "QUORUM_GATEWAY_DISCOVER_PEERS", value_name = "HOST:PORT")]
    #[arg(conflicts_with = "peers", value_parser = parse_address)]
    pub(crate) discover_peers: Option<String>,
    /// Serve metrics for Prometheus, and /readyz, at this address.
    #[arg(long, env = "QUORUM_GATEWAY_METRICS", value_name = "HOST:PORT", value_parser = parse_address)]
    pub(crate) metrics: Option<String>,
    /// Serve clients with this many threads [default: half of the cores].
    #[arg(long, env = "QUORUM_GATEWAY_THREADS", value_name = "N", value_parser = up_to(256))]
    pub(crate) threads: Option<usize>,
    /// Run this program for pooled clients [default: pgbouncer in PATH or /usr/sbin].
    #[arg(long, env = "QUORUM_GATEWAY_PGBOUNCER", value_name = "FILE")]
    pub(crate) pgbouncer: Option<PathBuf>,
    /// After a signal, give sessions this long to end. In the second half, each ends before its next transaction.
    #[arg(long, env = "QUORUM_GATEWAY_DRAIN_TIMEOUT", value_name = "DURATION", value_parser = parse_timeout)]
    pub(crate) drain_timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) limits: Limits,
}

#[derive(Args, Clone, Copy, Debug)]
#[command(next_help_heading = "Limits")]
pub(crate) struct Limits {
    /// Refuse clients above this number, held ones included.
    #[arg(long, env = "QUORUM_GATEWAY_MAX_CONNECTIONS", value_name = "N")]
    #[arg(default_value_t = 10_000, value_parser = up_to(1_000_000))]
    pub max_connections: usize,
    /// Keep at most this many connections that have not sent their startup packet.
    #[arg(long, env = "QUORUM_GATEWAY_MAX_HALF_OPEN", value_name = "N")]
    #[arg(default_value_t = 2000, value_parser = up_to(1_000_000))]
    pub max_half_open: usize,
    /// Hold at most this many clients of each database while it has no server.
    #[arg(long, env = "QUORUM_GATEWAY_MAX_HELD", value_name = "N")]
    #[arg(default_value_t = 2000, value_parser = up_to(1_000_000))]
    pub max_held: usize,
    /// Refuse longer startup packets. The default is PostgreSQL's own limit.
    #[arg(long, env = "QUORUM_GATEWAY_MAX_STARTUP_BYTES", value_name = "N")]
    #[arg(default_value_t = MAX_PACKET_BYTES, value_parser = up_to(MAX_PACKET_BYTES as u64))]
    pub max_startup_bytes: usize,
    /// Wait this long for a client's TLS handshake and startup packet.
    #[arg(long, env = "QUORUM_GATEWAY_STARTUP_TIMEOUT", value_name = "DURATION")]
    #[arg(default_value = "10s", value_parser = parse_timeout)]
    pub startup_timeout: Duration,
    /// Wait this long for a server to accept a client.
    #[arg(long, env = "QUORUM_GATEWAY_HOLD_TIMEOUT", value_name = "DURATION")]
    #[arg(default_value = "30s", value_parser = parse_timeout)]
    pub hold_timeout: Duration,
}

fn up_to(max: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=max)
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = text
        .parse::<input::Seconds>()
        .map_err(|error| error.to_string())?
        .0;
    if timeout.is_zero() || timeout > MAX_TIMEOUT {
        return Err("expected a duration above 0 and up to 1h".to_owned());
    }
    Ok(timeout)
}

fn parse_address(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok() => {
            Ok(text.to_owned())
        }
        _ => Err("expected host:port, such as 10.0.0.1:5432 or [::1]:5432"),
    }
}

fn parse_url(text: &str) -> Result<String, &'static str> {
    match text.split_once("://") {
        Some(("http" | "https", rest)) if !rest.is_empty() => Ok(text.to_owned()),
        _ => Err("expected a URL such as http://127.0.0.1:7180"),
    }
}
