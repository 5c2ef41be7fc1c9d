//! A deployment's supervisor and its gateways.

use std::fs::{self, Permissions};
use std::ops::RangeInclusive;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use crate::process::{all_processes, is_alive_as, kill};
use crate::{Account, Binaries, Daemon, DeploymentLayout, Server, capture};

/// The description of a supervisor, whether or not it runs. It runs as the caller.
#[derive(Clone, Debug)]
pub struct Supervisor {
    pub layout: DeploymentLayout,
    /// The result of [`Binaries::copy_all_to`].
    pub binaries: Binaries,
    pub nodes: Vec<String>,
    /// Whether the nodes have certificates of the layout's authority.
    pub has_tls: bool,
    /// The first port is the gateway's, the second is the API's, and the others are for computes.
    pub ports: RangeInclusive<u16>,
    /// The account of the nodes and the gateways.
    pub account: Account,
    pub compute_account: Account,
}

impl Supervisor {
    pub fn process(&self) -> Daemon {
        Daemon {
            program: "quorum-supervisor",
            port: self.ports.start() + 1,
            data: self.layout.root.join("supervisor"),
        }
    }

    /// Returns the gateway that URIs name.
    pub fn gateway(&self) -> Daemon {
        Daemon {
            program: "quorum-gateway",
            port: *self.ports.start(),
            data: self.layout.root.join("gateway"),
        }
    }

    /// Returns the address of the API and the console.
    pub fn url(&self) -> String {
        format!("http://{}", self.process().address())
    }

    /// Returns the directory with the supervisor's own keys.
    pub fn keys(&self) -> PathBuf {
        if self.has_tls {
            self.layout.pki().join("supervisor")
        } else {
            self.process().data.join("keys")
        }
    }

    pub fn admin_token_file(&self) -> PathBuf {
        self.keys().join("admin.token")
    }

    pub fn gateway_token_file(&self) -> PathBuf {
        self.keys().join("gateway.token")
    }

    /// Starts the supervisor and waits until it listens.
    ///
    /// # Errors
    /// If computes cannot access the deployment, or the process does not start.
    pub fn start(&self, flags: &[String]) -> Result<()> {
        self.start_with_environment(flags, &[])
    }

    /// Like [`Supervisor::start`], with more variables in the environment.
    #[doc(hidden)]
    pub fn start_with_environment(&self, flags: &[String], variables: &[(&str, &Path)]) -> Result<()> {
        self.set_permissions()?;
        let (first_port, last_port) = (self.ports.start() + 2, self.ports.end());
        let mut command = self.command();
        command.envs(variables.iter().copied());
        // Flags take precedence over the environment, so the caller can replace these.
        command
            .env("QUORUM_SUPERVISOR_GATEWAY", self.gateway().address())
            .env("QUORUM_SUPERVISOR_COMPUTE_USER", &self.compute_account.name)
            .env(
                "QUORUM_SUPERVISOR_COMPUTE_PORTS",
                format!("{first_port}-{last_port}"),
            )
            .args(["--nodes", &self.nodes.join(","), "--postgres"])
            .arg(&self.binaries.postgres);
        if self.has_tls {
            command.arg("--authority").arg(self.layout.pki());
        }
        if !self.account.is_caller() {
            command.args(["--gateway-user", &self.account.name]);
        }
        self.process().start(command.args(flags), &Account::caller())
    }

    /// Returns the flags for one of the supervisors of several regions.
    #[doc(hidden)]
    pub fn region_flags(names: &[&str], all: &[Supervisor], own: usize) -> Vec<String> {
        let urls = Vec::from_iter(
            names
                .iter()
                .zip(all)
                .map(|(name, it)| format!("{name}={}", it.url())),
        );
        let gateways = Vec::from_iter(all.iter().map(|it| it.gateway().address()));
        vec![
            format!("--supervisors={}", urls.join(",")),
            format!("--own-region={}", names[own]),
            format!("--gateway={}", gateways.join(",")),
        ]
    }

    fn command(&self) -> Command {
        Account::caller().command(self.binaries.ours.join(self.process().program))
    }

    /// Lets the computes' account reach the programs, but not the nodes' data. Keys are private from their creation.
    fn set_permissions(&self) -> Result<()> {
        if self.compute_account.is_caller() {
            return Ok(());
        }
        self.account.create_dir(&self.layout.nodes())?;
        change_mode(&self.layout.nodes(), |mode| mode & !0o007)?;
        for directory in [&self.layout.root, &self.binaries.ours] {
            change_mode(directory, |mode| mode | 0o001)?;
            ensure!(
                self.compute_account.can_enter(directory),
                "the user {}, which runs the computes, cannot access {}",
                self.compute_account.name,
                directory.display()
            );
        }
        Ok(())
    }

    /// Starts a gateway of this supervisor and waits until it listens.
    ///
    /// # Errors
    /// If the process does not start.
    pub fn start_gateway(&self, gateway: &Daemon, flags: &[String]) -> Result<()> {
        self.account.create_dir(&gateway.data)?;
        change_mode(&gateway.data, |_| 0o700)?;
        let token = if self.account.is_caller() {
            self.gateway_token_file()
        } else {
            self.process().data.join("gateway.token")
        };
        let mut command = self.account.command(self.binaries.ours.join(gateway.program));
        command
            .env("QUORUM_GATEWAY_SUPERVISOR", self.url())
            .env("QUORUM_GATEWAY_TOKEN_FILE", token);
        if crate::pgbouncer().exists() {
            // The gateway's account may be unable to reach the original.
            let copy = gateway.data.with_extension("pgbouncer");
            drop(std::fs::remove_file(&copy));
            std::fs::copy(crate::pgbouncer(), &copy)?;
            command.env("QUORUM_GATEWAY_PGBOUNCER", copy);
        }
        gateway.start(command.args(flags), &self.account)
    }

    /// Returns a `quorumctl` command for this supervisor, to be run as the caller.
    pub fn quorumctl(&self) -> Command {
        let mut command = Account::caller().command(self.binaries.quorumctl());
        command
            .env("PG_QUORUM_SUPERVISOR", self.url())
            .env("PG_QUORUM_ADMIN_TOKEN", self.admin_token_file());
        command
    }

    /// Returns the servers of the running computes, without their ports and logs.
    pub fn servers(&self) -> Vec<Server> {
        let data = self.process().data;
        let data = data.canonicalize().unwrap_or(data);
        let server = |pid: u32| {
            let server = Server {
                pgdata: fs::read_link(format!("/proc/{pid}/cwd")).ok()?,
                port: 0,
                log: PathBuf::new(),
                binaries: self.binaries.clone(),
                account: Account::of_process(pid)?,
            };
            (server.pgdata.starts_with(&data) && server.postmaster() == Some(pid)).then_some(server)
        };
        all_processes().filter_map(server).collect()
    }

    /// Returns the IDs of the agents, the servers and their children.
    pub fn compute_processes(&self) -> Vec<u32> {
        let data = self.process().data;
        let is_inside = |pid: u32, link: &str, directory: &Path| {
            let target = fs::read_link(format!("/proc/{pid}/{link}"));
            matches!((target, directory.canonicalize()), (Ok(target), Ok(directory)) if target.starts_with(&directory))
        };
        let is_compute = |pid: &u32| {
            is_alive_as(*pid, "quorum-agent") && is_inside(*pid, "exe", &self.binaries.ours)
                || is_alive_as(*pid, "postgres") && is_inside(*pid, "cwd", &data)
        };
        all_processes().filter(is_compute).collect()
    }

    /// Stops the gateway, the supervisor and then the computes, which need the nodes for that.
    ///
    /// # Errors
    /// If a compute does not stop.
    pub fn stop(&self) -> Result<()> {
        self.gateway().stop(Signal::TERM);
        self.process().stop(Signal::TERM);
        self.stop_computes()
    }

    fn stop_computes(&self) -> Result<()> {
        let data = self.process().data;
        if data.exists() {
            capture(self.command().args(["stop-computes", "--data-dir"]).arg(&data))?;
        }
        // The next supervisor creates them again. The directory may be deleted instead.
        let volumes = fs::read_dir(data.join("computes"))
            .into_iter()
            .flatten()
            .flatten();
        for account in volumes.filter_map(|volume| Account::of_database(&volume.path().join("log"))) {
            capture(Command::new("/usr/sbin/userdel").args(["--force", &account.name]))?;
        }
        Ok(())
    }

    /// Kills the gateway, the supervisor and the computes, and removes their shared memory and cgroups.
    ///
    /// # Errors
    /// If any of these remains.
    pub fn discard(&self) -> Result<()> {
        let killed = self.kill();
        self.stop_computes().and(killed)
    }

    /// Kills the gateway, the supervisor and the computes, as the loss of their machine would. The accounts stay.
    #[doc(hidden)]
    pub fn kill(&self) -> Result<()> {
        self.gateway().stop(Signal::KILL);
        self.process().stop(Signal::KILL);
        let signal_all = |signal| {
            self.compute_processes()
                .into_iter()
                .for_each(|pid| kill(pid, signal))
        };
        signal_all(Signal::STOP);
        let discarded = self.servers().iter().try_for_each(Server::discard);
        signal_all(Signal::KILL);
        discarded
    }
}

fn change_mode(path: &Path, change: fn(u32) -> u32) -> Result<()> {
    let mode = fs::metadata(path).map(|metadata| change(metadata.permissions().mode()));
    mode.and_then(|mode| fs::set_permissions(path, Permissions::from_mode(mode)))
        .with_context(|| format!("chmod {}", path.display()))
}
