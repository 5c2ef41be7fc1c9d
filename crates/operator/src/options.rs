//! The command line of `quorum-operator`.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, Parser};
use input::Seconds;
use supervisor::GrowAfter;
use supervisor::service::Endpoint;

use crate::{cluster, pods};

const TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(1);

/// Run pg_quorum databases on Kubernetes.
#[derive(Parser)]
#[command(name = "quorum-operator", version)]
pub enum Command {
    /// Run the databases of one namespace, and serve their API and console
    Run(Box<Options>),
    /// Print the CustomResourceDefinition of Database
    Crd,
}

#[derive(Args)]
#[group(id = "operator")]
pub struct Options {
    /// The cluster and the credentials for it [default: those of the pod]
    #[arg(long, env = "QUORUM_OPERATOR_KUBECONFIG", value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// The namespace of the chart and its databases [default: that of the pod or the kubeconfig]
    #[arg(long, env = "QUORUM_OPERATOR_NAMESPACE", value_name = "NAME")]
    pub namespace: Option<String>,
    /// The pod's name, with which a restarted container keeps the Lease [default: a random one]
    #[arg(long, env = "QUORUM_OPERATOR_IDENTITY", value_name = "NAME")]
    pub identity: Option<String>,
    /// Count as ready while another operator has the Lease, and label the pod once this one serves
    #[arg(long, env = "QUORUM_OPERATOR_STANDBY", requires = "identity")]
    pub standby: bool,
    /// How long another operator waits for a silent one
    #[arg(long, env = "QUORUM_OPERATOR_LEASE_DURATION", value_name = "DURATION", default_value = "15s", value_parser = parse_timeout)]
    pub lease_duration: Duration,
    /// The directory for copies of keys and records; it may be lost
    #[arg(
        long,
        env = "QUORUM_OPERATOR_DATA_DIR",
        value_name = "DIR",
        default_value = "/var/lib/quorum-operator"
    )]
    pub data_dir: PathBuf,
    /// The address at which clients reach the gateways, for URIs and certificates
    #[arg(long, env = "QUORUM_OPERATOR_GATEWAY", value_name = "HOST:PORT")]
    pub gateway: Endpoint,
    /// The address of API and console, with TLS
    #[arg(
        long,
        env = "QUORUM_OPERATOR_LISTEN",
        value_name = "ADDRESS:PORT",
        default_value = "0.0.0.0:7180"
    )]
    pub listen: SocketAddr,
    /// The address of /healthz, /readyz and /metrics, without TLS
    #[arg(
        long,
        env = "QUORUM_OPERATOR_METRICS_LISTEN",
        value_name = "ADDRESS:PORT",
        default_value = "0.0.0.0:7181"
    )]
    pub metrics_listen: SocketAddr,
    /// The lifetime of computes' and gateways' tokens, which are renewed after a third of it
    #[arg(long, env = "QUORUM_OPERATOR_TOKEN_LIFETIME", value_name = "DURATION", default_value = "90d", value_parser = supervisor::parse_lifetime)]
    pub token_lifetime: Duration,
    /// How long to wait for a storage node's list of volumes
    #[arg(long, env = "QUORUM_OPERATOR_NODE_TIMEOUT", value_name = "DURATION", default_value = "5s", value_parser = parse_timeout)]
    pub node_timeout: Duration,
    /// Wait this long for a silent node before replacing its segments of sleeping databases
    #[arg(
        long,
        env = "QUORUM_OPERATOR_REPLACE_AFTER",
        value_name = "DURATION",
        default_value = "10min"
    )]
    pub replace_after: Seconds,
    /// Split a database that has shares, or move a segment, when that has been needed for this long; or never
    #[arg(
        long,
        env = "QUORUM_OPERATOR_GROW_AFTER",
        value_name = "DURATION",
        default_value = "5min"
    )]
    pub grow_after: GrowAfter,
    /// Split a database that has shares when one has more pages than this [default: by the size of its nodes]
    #[arg(long, env = "QUORUM_OPERATOR_MAX_SHARE_BYTES", value_name = "SIZE", value_parser = supervisor::parse_share_size)]
    pub max_share_bytes: Option<u64>,
    /// The file with the settings of the archive's store, as for the nodes
    #[arg(long, env = "QUORUM_OPERATOR_ARCHIVE_CREDENTIALS", value_name = "FILE")]
    pub archive_credentials: Option<PathBuf>,
    /// The file with the key of an encrypted archive
    #[arg(long, env = "QUORUM_OPERATOR_ARCHIVE_KEY", value_name = "FILE")]
    pub archive_key: Option<PathBuf>,
    /// Without --archive-key, use the one among the keys, if they have one
    #[arg(long, env = "QUORUM_OPERATOR_DEFAULT_ARCHIVE_KEY")]
    pub default_archive_key: bool,
    /// The storage nodes of another region, for followers; repeat the flag, or separate regions by ';'
    #[arg(long, env = "QUORUM_OPERATOR_REGION", value_name = "NAME=HOST:PORT,…", value_delimiter = ';', value_parser = supervisor::parse_region)]
    pub region: Vec<(String, Vec<String>)>,
    #[command(flatten)]
    pub cluster: cluster::Options,
    #[command(flatten)]
    pub pods: pods::Options,
}

fn parse_timeout(text: &str) -> Result<Duration> {
    let timeout = text.parse::<Seconds>()?.0;
    ensure!(TIMEOUTS.contains(&timeout), "expected 1s to 1h");
    Ok(timeout)
}
