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
use crate::processes::{self, Processes};
use crate::service::{Parts, Service};
use crate::volumes::{self, Volumes};

const NODE_TIMEOUT: Duration = Duration::from_secs(1);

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
    let parts = assemble(flags)?;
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
    notify_systemd();
    let service = Service::run(parts);
    if let Some(listener) = metrics {
        tokio::spawn(http::metrics::serve(listener, service.clone()));
    }
    tokio::select! {
        result = http::serve(listener, service.clone(), Arc::new(service), options) => result,
        _ = terminate.recv() => Ok(()),
        _ = tokio::signal::ctrl_c() => Ok(()),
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

fn assemble(flags: Flags) -> Result<Parts> {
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
        gateway_host: flags.gateway.host.clone(),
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
    Ok(Parts {
        volumes,
        driver: Arc::new(Processes::open(processes, !flags.shared_account)?),
        keys,
        usage_dir,
        awake: None,
        gateway: flags.gateway,
        compute_host: Some(flags.compute_host),
    })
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
