//! Puts a supervisor together, and runs it until a signal arrives.

use std::fs::{self, File, TryLockError};
use std::io::Write;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf, absolute};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use client::ClientConfig;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::command_line::Flags;
use crate::decide::growth::GrowthSettings;
use crate::http;
use crate::keys::{self, Keys};
use crate::peers::{self, AllRegions, Election, Group};
use crate::processes::{self, Processes};
use crate::service::{Parts, Service};
use crate::volumes::{self, Volumes};

const NODE_TIMEOUT: Duration = Duration::from_secs(1);
const DISCOVERY_PAUSE: Duration = Duration::from_secs(1);

pub async fn run(flags: Flags) -> Result<()> {
    let (listen, tls) = (flags.listen, flags.tls_cert.clone().zip(flags.tls_key.clone()));
    ensure!(
        tls.is_some() || listen.ip().is_loopback(),
        "--listen {listen} would send tokens and passwords in the clear: add --tls-cert and --tls-key"
    );
    fs::create_dir_all(&flags.data_dir)
        .with_context(|| format!("cannot create {}", flags.data_dir.display()))?;
    let _lock = lock(&flags.data_dir)?;
    processes::release_reserve(&flags.data_dir);
    let metrics = match flags.metrics {
        Some(address) => Some(
            TcpListener::bind(address)
                .await
                .with_context(|| format!("cannot listen on {address}"))?,
        ),
        None => None,
    };
    let peers = flags.own_region.as_ref().map(|own_region| peers::Options {
        own_region: own_region.trim().to_owned(),
        supervisors: flags.supervisors.clone(),
        authority: flags.supervisors_ca.clone(),
        compute_host: flags.compute_host.clone(),
        gateways: flags.gateway.hosts().split(',').map(str::to_owned).collect(),
    });
    peers.iter().try_for_each(peers::Options::check)?;
    let (parts, processes) = assemble(flags)?;
    let listener = TcpListener::bind(listen)
        .await
        .with_context(|| format!("cannot listen on {listen}"))?;
    let options = http::Options {
        admin_token: parts.keys.admin_token_file(),
        gateway_token: parts.keys.gateway_token_file(),
        tls,
    };
    for warning in parts.driver.warnings() {
        tracing::warn!("{warning}");
    }
    tracing::info!(%listen, admin_token_file = %options.admin_token.display(), "serving the API and the console");
    let mut terminate = signal(SignalKind::terminate())?;
    let stopped = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };
    let group = peers
        .map(|peers| Group::new(peers, &parts.keys, processes))
        .transpose()?;
    notify_systemd();
    let Some(group) = group else {
        let service = Service::run(parts);
        if let Some(listener) = metrics {
            let service = service.clone();
            tokio::spawn(http::metrics::serve(listener, move || Some(service.clone())));
        }
        return tokio::select! {
            result = http::serve(listener, service.clone(), Arc::new(service), options) => result,
            () = stopped => Ok(()),
        };
    };
    if let Some(listener) = metrics {
        let group = Arc::clone(&group);
        tokio::spawn(http::metrics::serve(listener, move || {
            group.service.get().cloned()
        }));
    }
    let front = http::Front::new(Arc::clone(&group), options, parts.keys.has_strict_defaults());
    let election = Election::new(Arc::clone(&group), &parts.keys)?;
    let outcome = tokio::select! {
        result = Arc::clone(&front).serve(listener) => result,
        result = stand_by_and_lead(&group, &election, &front, parts) => result,
        () = stopped => Ok(()),
    };
    election.resign().await;
    outcome
}

/// Returns only with an error. A leader that loses its lock starts again as a standby.
async fn stand_by_and_lead(
    group: &Arc<Group>,
    election: &Election,
    front: &http::Front,
    parts: Parts,
) -> Result<()> {
    // After an upgrade of the package, the path would name the deleted file.
    let program = std::env::current_exe()?;
    group.join().await?;
    tokio::spawn(Arc::clone(group).keep_polling());
    tracing::info!("standing by for the region {}", group.own_region());
    let (keys, volumes) = (Arc::clone(&parts.keys), parts.volumes.clone());
    let taken_at = tokio::select! {
        taken_at = election.win(&keys) => taken_at,
        never = volumes.keep_catalog() => match never {},
    };
    tracing::info!("this supervisor leads");
    let leading = async {
        // The last leader may have given a name to another volume since the last survey.
        while let Err(problem) = volumes.discover().await {
            tracing::warn!(%problem, "cannot list the volumes");
            tokio::time::sleep(DISCOVERY_PAUSE).await;
        }
        let service = Service::run(Parts {
            driver: Arc::new(AllRegions(Arc::clone(group))),
            awake: group.last_awake(),
            ..parts
        });
        front.lead(group.service.get_or_init(|| service).clone())?;
        std::future::pending().await
    };
    tokio::select! {
        failure = leading => failure,
        () = election.keep(&keys, taken_at) => {
            tracing::warn!("too few storage nodes confirm that this supervisor leads: it starts again as a standby");
            peers::restart(&program)
        }
    }
}

/// Reports readiness as `sd_notify(3)` does, if systemd has asked for it.
fn notify_systemd() {
    if let Some(path) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) = UnixDatagram::unbound().and_then(|socket| socket.send_to(b"READY=1", path))
    {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

pub async fn stop_computes(data_dir: &Path) -> Result<()> {
    let _lock = lock(data_dir)?;
    processes::stop_all(&absolute(data_dir)?).await
}

fn lock(data_dir: &Path) -> Result<File> {
    let path = data_dir.join("LOCK");
    let file = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            bail!("a supervisor is running in {}: stop it first", data_dir.display())
        }
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("cannot lock {}", path.display()))
        }
    }
}

fn assemble(flags: Flags) -> Result<(Parts, Processes)> {
    let optional = |path: Option<PathBuf>| path.map(absolute).transpose();
    let (data_dir, authority) = (absolute(flags.data_dir)?, optional(flags.authority)?);
    let keys = Arc::new(Keys::open(keys::Options {
        directory: optional(flags.keys)?
            .or_else(|| Some(authority.as_ref()?.join("supervisor")))
            .unwrap_or_else(|| data_dir.join("keys")),
        data_dir: data_dir.clone(),
        authority: authority.clone(),
        nodes: ClientConfig::parse(&flags.nodes.unwrap_or_default())
            .context("--nodes")?
            .nodes,
        gateway_host: flags.gateway.hosts(),
        token_lifetime: flags.token_lifetime,
    })?);
    if let Some(user) = &flags.gateway_user {
        share_token(&keys.gateway_token_file(), &data_dir, user).context("--gateway-user")?;
    }
    let mut secrets = vec![keys.admin_token_file(), keys.gateway_token_file()];
    secrets.extend(
        authority
            .iter()
            .flat_map(|dir| [dir.join("ca.key"), dir.join("token.key")]),
    );
    let volumes = volumes::Options {
        data_dir: data_dir.clone(),
        quorumctl: PathBuf::new(),
        node_timeout: NODE_TIMEOUT,
        replace_after: flags.replace_after.0,
        growth: GrowthSettings {
            grow_after: flags.grow_after.0,
            max_share_bytes: flags.max_share_bytes,
        },
        archive_credentials: optional(flags.archive_credentials)?,
        archive_key: optional(flags.archive_key)?,
        source_credentials: optional(flags.source_credentials)?,
    };
    let processes = processes::Options {
        data_dir: data_dir.clone(),
        agent: sibling("quorum-agent")?,
        quorumctl: PathBuf::new(),
        user: flags.compute_user,
        host: flags.compute_host.clone(),
        ports: flags.compute_ports,
        installations: flags
            .postgres
            .into_iter()
            .map(absolute)
            .collect::<Result<_, _>>()?,
        cgroup: optional(flags.cgroup)?,
        cache_budget: flags.cache_budget.0,
        max_computes: flags.max_computes.get(),
        secrets,
    };
    let usage_dir = data_dir.join("usage");
    fs::create_dir_all(&usage_dir).with_context(|| format!("cannot create {}", usage_dir.display()))?;
    let volumes = Volumes::new(Arc::clone(&keys), volumes)?;
    volumes.name_regions(flags.region);
    let processes = Processes::open(processes, !flags.shared_account)?;
    let parts = Parts {
        volumes,
        driver: Arc::new(processes.clone()),
        keys,
        usage_dir,
        awake: None,
        gateway: flags.gateway,
        compute_host: Some(flags.compute_host),
    };
    Ok((parts, processes))
}

fn sibling(program: &str) -> Result<PathBuf> {
    let path = std::env::current_exe()?.with_file_name(program);
    ensure!(
        path.exists(),
        "cannot find {}: install it beside quorum-supervisor",
        path.display()
    );
    Ok(path)
}

/// Copies the gateways' token to a file that only `user` can read.
fn share_token(token: &Path, data_dir: &Path, user: &str) -> Result<()> {
    let id = Command::new("id").args(["-u", "--", user]).output()?.stdout;
    let uid = String::from_utf8(id)?
        .trim()
        .parse()
        .ok()
        .with_context(|| format!("there is no account {user}"))?;
    let mut copy = tempfile::NamedTempFile::new_in(data_dir)?;
    copy.write_all(&fs::read(token)?)?;
    std::os::unix::fs::fchown(&copy, Some(uid), None)?;
    copy.persist(data_dir.join("gateway.token"))?;
    Ok(())
}
