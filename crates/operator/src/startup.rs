//! Puts an operator together, and runs it until a signal arrives or the Lease is lost.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{PathBuf, absolute};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result};
use kube::api::ListParams;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config};
use supervisor::decide::growth::GrowthSettings;
use supervisor::http;
use supervisor::keys::{self, Keys};
use supervisor::service::{Parts, Service};
use supervisor::volumes::{self, Volumes};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use types::VolumeId;
use uuid::Uuid;

use crate::cluster::{ApiTokens, Cluster};
use crate::lease::{Checkpoint, Leadership, label_leader};
use crate::monitoring::{self, Monitor};
use crate::options::Options;
use crate::pods::Pods;
use crate::reconcile::{Reconciler, Requests};
use crate::request::send;
use crate::resource::{Database, State};

/// Independent of the machine's size, because each thread gets its own arena of memory.
const WORKER_THREADS: usize = 2;

pub fn run(options: Options) -> Result<()> {
    supervisor::prepare_process();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .thread_stack_size(supervisor::STACK_BYTES)
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(run_under_lease(options));
    // No work may go on without the Lease. Shutting the runtime down would wait for blocking tasks, or make them panic.
    std::mem::forget(runtime);
    outcome
}

async fn run_under_lease(options: Options) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let (client, monitor) = (connect(&options).await?, Monitor::default());
    tokio::spawn(monitoring::serve(
        listen(options.metrics_listen).await?,
        monitor.clone(),
    ));
    let identity = options.identity.clone().filter(|identity| !identity.is_empty());
    let identity = identity.unwrap_or_else(|| Uuid::new_v4().to_string());
    let leases = Api::default_namespaced(client.clone());
    monitor.is_standby.store(options.standby, Ordering::Relaxed);
    let mut leadership = tokio::select! {
        leadership = Leadership::acquire(leases, identity, options.lease_duration) => leadership,
        _ = terminate.recv() => return Ok(()),
    };
    monitor.is_standby.store(false, Ordering::Relaxed);
    let checkpoint = leadership.checkpoint.clone();
    let outcome = tokio::select! {
        error = leadership.keep() => return Err(error),
        outcome = lead(client, options, checkpoint, monitor) => outcome,
        _ = terminate.recv() => Ok(()),
    };
    leadership.release().await;
    outcome
}

/// Never falls back to the account's own kubeconfig, which may name any cluster.
async fn connect(options: &Options) -> Result<Client> {
    let mut config = match &options.kubeconfig {
        Some(path) => {
            Config::from_custom_kubeconfig(Kubeconfig::read_from(path)?, &KubeConfigOptions::default())
                .await?
        }
        None => Config::incluster().context("cannot find the cluster: run in a pod, or give --kubeconfig")?,
    };
    if let Some(namespace) = &options.namespace {
        config.default_namespace.clone_from(namespace);
    }
    Ok(config.try_into()?)
}

async fn listen(address: SocketAddr) -> Result<TcpListener> {
    TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}"))
}

async fn lead(client: Client, mut options: Options, checkpoint: Checkpoint, monitor: Monitor) -> Result<()> {
    options.data_dir = absolute(options.data_dir)?;
    let (data_dir, namespace) = (&options.data_dir, client.default_namespace());
    let usage_dir = data_dir.join("usage");
    fs::create_dir_all(&usage_dir).with_context(|| format!("cannot create {}", usage_dir.display()))?;
    let cluster = Cluster::open(client.clone(), namespace, options.cluster.clone(), data_dir).await?;
    let keys = Arc::new(Keys::open(keys::Options {
        directory: cluster.keys_dir(),
        data_dir: data_dir.clone(),
        authority: Some(cluster.authority_dir()),
        nodes: options.cluster.nodes.clone(),
        gateway_host: options.gateway.hosts(),
        token_lifetime: options.token_lifetime,
    })?);
    let authority = fs::read_to_string(cluster.keys_dir().join("ca.pem"))?;
    let tokens = ApiTokens::unpack(Api::default_namespaced(client.clone()), &cluster.keys_dir()).await?;
    let api = http::Options {
        admin_token: keys.admin_token_file(),
        gateway_token: keys.gateway_token_file(),
        tls: Some(cluster.api_certificate()),
    };
    let volumes = Volumes::new(
        Arc::clone(&keys),
        volume_options(&options, &cluster.authority_dir()),
    )?;
    volumes.name_regions(options.region.clone());
    if options.cluster.kept_nodes_per_zone.is_some() {
        tokio::spawn(volumes.clone().keep_emptying());
    }
    let pods = Pods::adopt(
        client.clone(),
        namespace,
        options.pods,
        &cluster.keys_dir(),
        cluster.nodes_are_current(),
    )
    .await?;
    let service = Service::run(Parts {
        keys,
        volumes,
        driver: Arc::new(pods),
        usage_dir,
        awake: Some(list_awake(&client, &checkpoint).await?),
        gateway: options.gateway,
        compute_host: None,
    });
    let listener = listen(options.listen).await?;
    if let Some(pod) = options.identity.filter(|_| options.standby) {
        label_leader(Api::default_namespaced(client.clone()), &pod)
            .await
            .context("cannot label the pod")?;
    }
    let reconciler = Reconciler::start(client, service.clone(), checkpoint, authority);
    monitor.reconciler.get_or_init(|| Arc::clone(&reconciler));
    tracing::info!(listen = %options.listen, "serving the API and the console");
    let changes = Arc::new(Requests(reconciler));
    tokio::select! {
        outcome = cluster.run() => outcome,
        outcome = http::serve_with_store(listener, service, changes, api, Some(Arc::new(tokens))) => outcome,
    }
}

fn volume_options(options: &Options, authority: &std::path::Path) -> volumes::Options {
    let own_key =
        Some(authority.join("archive.key")).filter(|key| options.default_archive_key && key.exists());
    volumes::Options {
        data_dir: options.data_dir.clone(),
        quorumctl: PathBuf::new(),
        node_timeout: options.node_timeout,
        replace_after: options.replace_after.0,
        growth: GrowthSettings {
            grow_after: options.grow_after.0,
            max_share_bytes: options.max_share_bytes,
        },
        archive_credentials: options.archive_credentials.clone(),
        archive_key: options.archive_key.clone().or(own_key),
        source_credentials: None,
    }
}

/// Returns the databases that get a writer even if no client asks. The first operator also gets its checkpoint from this list.
async fn list_awake(client: &Client, checkpoint: &Checkpoint) -> Result<BTreeSet<VolumeId>> {
    let resources = Api::<Database>::default_namespaced(client.clone());
    let list = send(resources.list(&ListParams::default())).await;
    let list = list.context("cannot list the Database resources")?;
    if checkpoint.borrow().is_none() {
        checkpoint.send_replace(list.metadata.resource_version);
    }
    let statuses = list.items.into_iter().filter_map(|resource| resource.status);
    let awake = statuses.filter(|status| !matches!(status.state, State::Sleeping | State::Stopped));
    Ok(awake
        .filter_map(|status| status.volume?.parse().map(VolumeId).ok())
        .collect())
}
