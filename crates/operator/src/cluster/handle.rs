//! The options of an installation, and the tasks that maintain it.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use input::Seconds;
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::certificates::Certificates;
use super::keys;
use super::nodes::Nodes;
use super::objects::KEYS_SECRET;

/// How often to check the Secrets.
const SECRETS_INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait for the API server during one check.
const SECRETS_TIMEOUT: Duration = Duration::from_secs(60);
const LIFETIMES: RangeInclusive<Duration> = Duration::from_secs(30)..=Duration::from_hours(3650 * 24);

#[derive(Args, Clone, Debug)]
#[group(id = "cluster")]
pub struct Options {
    /// Addresses of the storage nodes, each beginning with the name of its pod
    #[arg(long, env = "QUORUM_OPERATOR_NODES", value_name = "HOST:PORT,…")]
    #[arg(required = true, value_delimiter = ',')]
    pub nodes: Vec<String>,
    /// The image that the storage nodes must run before computes are replaced
    #[arg(long, env = "QUORUM_OPERATOR_NODE_IMAGE", value_name = "IMAGE")]
    pub node_image: String,
    /// Empty all nodes but the first N of each zone, so that they can be removed
    #[arg(long, env = "QUORUM_OPERATOR_KEPT_NODES_PER_ZONE", value_name = "N", value_parser = clap::value_parser!(u32).range(2..))]
    pub kept_nodes_per_zone: Option<u32>,
    /// The size to which the nodes' claims are enlarged, such as 200Gi
    #[arg(long, env = "QUORUM_OPERATOR_NODE_DISK", value_name = "QUANTITY")]
    pub node_disk: Option<String>,
    /// The name at which gateways reach the API, for its certificate
    #[arg(long, env = "QUORUM_OPERATOR_API_HOST", value_name = "HOST")]
    pub api_host: String,
    /// The lifetime of certificates, which are renewed after a third of it
    #[arg(long, env = "QUORUM_OPERATOR_CERTIFICATE_LIFETIME", value_name = "DURATION")]
    #[arg(default_value = "90d", value_parser = parse_lifetime)]
    pub certificate_lifetime: Duration,
}

fn parse_lifetime(text: &str) -> Result<Duration> {
    let lifetime = text.parse::<Seconds>()?.0;
    ensure!(LIFETIMES.contains(&lifetime), "expected 30s to 3650d");
    Ok(lifetime)
}

/// The keys, certificates and storage nodes of one namespace.
pub struct Cluster {
    secrets: Api<Secret>,
    certificates: Certificates,
    nodes: Nodes,
}

impl Cluster {
    /// Loads or creates the keys, and unpacks them below `data_dir`. The caller must have the Lease.
    ///
    /// # Errors
    /// The API server fails, or the keys are damaged, or missing beside existing data.
    pub async fn open(client: Client, namespace: &str, options: Options, data_dir: &Path) -> Result<Cluster> {
        let secrets = Api::namespaced(client.clone(), namespace);
        let claims = Api::namespaced(client.clone(), namespace);
        let loading = timeout(SECRETS_TIMEOUT, keys::load_or_create(&secrets, &claims, data_dir));
        let keys = loading.await.context("the API server does not answer")??;
        let directory = data_dir.join("pki");
        keys::unpack(&keys, &directory)?;
        let mut certificates = Certificates {
            options,
            keys,
            directory,
            own_issued_at: None,
        };
        certificates
            .renew_own()
            .with_context(|| format!("cannot use the Secret {KEYS_SECRET}"))?;
        Ok(Cluster {
            nodes: Nodes::new(
                client,
                namespace,
                certificates.observer()?,
                certificates.options.clone(),
            ),
            secrets,
            certificates,
        })
    }

    /// Returns the directory of the nodes' authority.
    pub fn authority_dir(&self) -> PathBuf {
        self.certificates.directory.join(keys::AUTHORITY_DIR)
    }

    /// Returns the directory of the supervisor's keys.
    pub fn keys_dir(&self) -> PathBuf {
        self.certificates.directory.join(keys::KEYS_DIR)
    }

    /// Returns the files with the API's certificate and its key.
    pub fn api_certificate(&self) -> (PathBuf, PathBuf) {
        (self.certificates.api_file(), self.certificates.api_file())
    }

    /// Returns a value that is true while all storage nodes are up to date and ready.
    pub fn nodes_are_current(&self) -> watch::Receiver<bool> {
        self.nodes.are_current.subscribe()
    }

    /// Renews certificates and replaces outdated nodes.
    ///
    /// # Errors
    /// The keys have changed or cannot be used, so the process must start again.
    pub async fn run(self) -> Result<()> {
        tokio::select! {
            result = keep_secrets(self.secrets, self.certificates) => result,
            never = self.nodes.run() => match never {},
        }
    }
}

async fn keep_secrets(secrets: Api<Secret>, mut certificates: Certificates) -> Result<()> {
    loop {
        certificates.renew_own()?;
        let check = async {
            let are_same = keys::load_or_restore(&secrets, &certificates.keys).await? == certificates.keys;
            if are_same {
                certificates.publish(&secrets).await?;
            }
            anyhow::Ok(are_same)
        };
        match timeout(SECRETS_TIMEOUT, check)
            .await
            .context("the API server does not answer")
            .flatten()
        {
            Ok(true) => {}
            Ok(false) => bail!("the Secret {KEYS_SECRET} has changed: exiting, to start again with its keys"),
            Err(error) => tracing::warn!("cannot check the Secrets: {error:#}"),
        }
        sleep(SECRETS_INTERVAL).await;
    }
}
