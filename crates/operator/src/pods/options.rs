//! The flags that describe the pods of computes.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use input::Seconds;
use quorum::succession::STANDBY_LIMITS;
use types::PgMajor;

/// The agent derives these parameters from a database's policy and settings.
const OF_DATABASE: [&str; 3] = ["autovacuum_naptime", "shared_buffers", "shared_preload_libraries"];

#[derive(Clone, Debug, clap::Args)]
#[group(id = "pods")]
pub struct Options {
    /// The image for a major version of PostgreSQL; the first one is for new databases
    #[arg(long, env = "QUORUM_OPERATOR_COMPUTE_IMAGE", value_name = "MAJOR=IMAGE", value_delimiter = ',', value_parser = parse_image, required = true)]
    pub compute_image: Vec<(PgMajor, String)>,
    /// The ConfigMap that owns the computes' pods and Secrets, which are deleted with it
    #[arg(
        long,
        env = "QUORUM_OPERATOR_COMPUTE_OWNER",
        value_name = "NAME",
        default_value = "pg-quorum-computes"
    )]
    pub compute_owner: String,
    /// The values of --zone-label in which a database can choose to run its computes
    #[arg(
        long,
        env = "QUORUM_OPERATOR_ZONE",
        value_name = "NAME",
        value_delimiter = ','
    )]
    pub zone: Vec<String>,
    /// The machines' label for their zone or region
    #[arg(
        long,
        env = "QUORUM_OPERATOR_ZONE_LABEL",
        value_name = "KEY",
        default_value = "topology.kubernetes.io/zone"
    )]
    pub zone_label: String,
    /// A pod template (JSON) to merge into each compute's pod, whose container is named postgres
    #[arg(long, env = "QUORUM_OPERATOR_COMPUTE_TEMPLATE", value_name = "FILE")]
    pub compute_template: Option<PathBuf>,
    /// A default for a parameter of PostgreSQL; repeat the flag, or give one on each line
    #[arg(long, env = "QUORUM_OPERATOR_COMPUTE_PARAMETER", value_name = "NAME=VALUE", value_delimiter = '\n', value_parser = parse_parameter)]
    pub compute_parameter: Vec<(String, String)>,
    /// Make each database's maximum of CPU a limit. A throttled writer may lose its lease
    #[arg(long, env = "QUORUM_OPERATOR_COMPUTE_CPU_LIMIT")]
    pub compute_cpu_limit: bool,
    /// Leave the pods' user and groups to the cluster
    #[arg(long, env = "QUORUM_OPERATOR_COMPUTE_ANY_USER")]
    pub compute_any_user: bool,
    /// How often the requests of a pod follow its use; with 0, pods are never resized
    #[arg(
        long,
        env = "QUORUM_OPERATOR_COMPUTE_RESIZE_INTERVAL",
        value_name = "DURATION",
        default_value = "30s"
    )]
    pub compute_resize_interval: Seconds,
}

fn parse_image(text: &str) -> Result<(PgMajor, String)> {
    let (major, image) = text.trim().split_once('=').context("expected MAJOR=IMAGE")?;
    ensure!(
        !image.is_empty() && !image.contains(char::is_whitespace),
        "expected the name of an image after ="
    );
    Ok((major.parse()?, image.to_owned()))
}

fn parse_parameter(text: &str) -> Result<(String, String)> {
    let (name, value) = text.split_once('=').context("expected NAME=VALUE")?;
    let name = name.trim().to_ascii_lowercase();
    let is_word = |word: &str| {
        word.starts_with(|first: char| first.is_ascii_lowercase())
            && word
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    ensure!(
        name.splitn(2, '.').all(is_word),
        "expected the name of a parameter before ="
    );
    ensure!(
        !STANDBY_LIMITS.iter().chain(&OF_DATABASE).any(|own| *own == name),
        "set {name} for each database"
    );
    Ok((name, value.trim().to_owned()))
}
