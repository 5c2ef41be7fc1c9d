//! The clusters that are measured: ours and a plain one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, Result, bail};
use deployment::{
    Account, Binaries, Certificates, DeploymentLayout, NodeFlags, NodeProcess, Release, Server, Settings,
    ShutdownMode, Signal, kill, run, six_nodes, workspace_root,
};

use super::BenchOptions;
use super::psql::fill;
use crate::report;
use crate::setup::install_optimized_release;

/// The state shared by all benchmarks.
#[derive(Clone)]
pub struct Bench<'a> {
    pub options: &'a BenchOptions,
    pub account: Account,
    pub binaries: Binaries,
    pub root: PathBuf,
    /// The directory with the programs of `--baseline`.
    pub baseline: Option<PathBuf>,
    /// The whole installation, if that is a release.
    pub release: Option<Binaries>,
}

/// A server with everything that it depends on. Dropping it stops all processes and removes their files.
pub struct Rig {
    pub server: Server,
    pub nodes: Vec<NodeProcess>,
    pub standbys: Vec<Server>,
    pub layout: DeploymentLayout,
    pub processes: Vec<Child>,
}

impl<'a> Bench<'a> {
    pub fn prepare(options: &'a BenchOptions, built: &Binaries) -> Result<Bench<'a>> {
        let account = Account::for_servers()?;
        let root = options
            .dir
            .clone()
            .unwrap_or_else(|| workspace_root().join("target/bench"));
        account.create_dir(&root)?;
        if !account.can_enter(&root) {
            bail!(
                "the user {} cannot access {}: choose another directory with --dir",
                account.name,
                root.display()
            );
        }
        let binaries = built.copy_to(&root.join("bin"), &account)?;
        let is_release = options.baseline.as_deref() == Some(Path::new(Release::LATEST.commit));
        let release = is_release.then(|| install_optimized_release(built)).transpose()?;
        Ok(Bench {
            baseline: release
                .as_ref()
                .map(|it| &it.ours)
                .or(options.baseline.as_ref())
                .cloned(),
            release,
            options,
            account,
            binaries,
            root,
        })
    }

    /// Makes a new cluster in `root`, in place of what is there.
    pub fn rig(&self, root: &Path, port: u16) -> Result<Rig> {
        if root.exists() {
            fs::remove_dir_all(root).with_context(|| format!("remove {}", root.display()))?;
        }
        let layout = DeploymentLayout::new(root);
        self.account.create_dir(root)?;
        self.account.create_dir(&layout.computes())?;
        self.account.create_dir(&layout.sockets())?;
        let server = Server {
            pgdata: layout.compute("primary"),
            port,
            log: layout.compute_log("primary"),
            binaries: self.binaries.clone(),
            account: self.account.clone(),
        };
        server.initdb(&[])?;
        server.trust_loopback()?;
        Ok(Rig {
            server,
            nodes: Vec::new(),
            standbys: Vec::new(),
            layout,
            processes: Vec::new(),
        })
    }

    /// Returns the settings that all servers share, so that they differ only in how commits become durable.
    pub fn common_settings(rig: &Rig) -> Settings {
        Settings::local(rig.server.port, &rig.layout.sockets()).and(&tuning())
    }

    /// Starts stock PostgreSQL with fsync.
    pub fn plain(&self) -> Result<Rig> {
        let rig = self.rig(&self.root.join("plain"), self.options.port_base)?;
        rig.server.configure(&Self::common_settings(&rig))?;
        rig.server.start()?;
        fill(&rig.server, self.options.scale)?;
        Ok(rig)
    }

    /// Returns a stopped stock server that `prepare` has filled, whose data each peer can copy.
    pub fn template(&self, prepare: impl FnOnce(&Server) -> Result<()>) -> Result<Rig> {
        let rig = self.rig(&self.root.join("template"), self.options.port_base)?;
        rig.server.configure(&Self::common_settings(&rig))?;
        let path = rig.server.pgdata.join("postgresql.conf");
        let usual = fs::read(&path)?;
        let fast = Settings::default()
            .with("wal_level", "minimal")
            .with("max_wal_senders", 0)
            .with("full_page_writes", "off")
            .with("fsync", "off");
        rig.server.configure(&fast)?;
        rig.server.start()?;
        prepare(&rig.server)?;
        super::psql::psql(&rig.server, "VACUUM ANALYZE")?;
        fs::write(&path, usual)?;
        rig.restart_with(&[])?;
        rig.server.stop(ShutdownMode::Fast)?;
        Ok(rig)
    }

    /// Starts pg_quorum on six node processes.
    pub fn quorum(&self) -> Result<Rig> {
        let rig = self.adopted("quorum", |_| Ok(()))?;
        rig.server.start()?;
        super::psql::psql(&rig.server, "CREATE EXTENSION pg_quorum")?;
        fill(&rig.server, self.options.scale)?;
        Ok(rig)
    }

    /// Sets up a cluster that `prepare` fills and stops while it is still a stock server's. Starts six node processes
    /// without a volume, and adds the settings with which the next start imports the cluster.
    pub fn adopted(&self, name: &str, prepare: impl FnOnce(&Rig) -> Result<()>) -> Result<Rig> {
        let mut rig = self.rig(&self.root.join(name), self.options.port_base + 2)?;
        rig.server.configure(&Self::common_settings(&rig))?;
        prepare(&rig)?;
        rig.nodes = six_nodes(&rig.layout, self.options.port_base + 10);
        for node in &rig.nodes {
            rig.processes
                .push(node.start(&self.binaries, &self.account, &NodeFlags::new())?);
        }
        let addresses: Vec<String> = rig.nodes.iter().map(NodeProcess::address).collect();
        rig.server
            .configure(&Settings::default().with_quorum(&addresses))?;
        Ok(rig)
    }
}

impl Rig {
    /// Returns a `quorumctl` that reaches the nodes.
    pub fn quorumctl(&self) -> Result<Command> {
        let Server {
            account, binaries, ..
        } = &self.server;
        let mut command = account.command(binaries.quorumctl());
        if self.layout.pki().exists() {
            command.args(Certificates::make(&self.layout.pki(), binaries, account)?.tool_flags());
        }
        let nodes: Vec<String> = self.nodes.iter().map(NodeProcess::address).collect();
        command.args(["--nodes", &nodes.join(",")]);
        Ok(command)
    }

    /// Restarts the server after changing these settings permanently.
    pub fn restart_with(&self, settings: &[(&str, &str)]) -> Result<()> {
        for (name, value) in settings {
            super::psql::psql(&self.server, &format!("ALTER SYSTEM SET {name} = '{value}'"))?;
        }
        self.server.stop(ShutdownMode::Fast)?;
        self.server.start()
    }

    /// Copies the stopped server's files, as the base for replaying what the server writes next.
    pub fn copy_of_stopped_server(&self) -> Result<Server> {
        let mut copy = self.server.clone();
        copy.pgdata = self.server.pgdata.with_file_name("base");
        copy.log = self.server.log.with_file_name("base.log");
        copy_tree(&self.server, &self.server.pgdata, &copy.pgdata)?;
        Ok(copy)
    }

    /// Kills a node that has a process of its own.
    pub fn kill_node(&mut self, index: usize) -> Result<()> {
        self.processes[index].kill()?;
        self.processes[index].wait()?;
        Ok(())
    }

    /// Starts a node that was killed.
    pub fn start_node(&mut self, index: usize, flags: &[&str]) -> Result<()> {
        let flags = flags.iter().map(ToString::to_string).collect();
        self.processes[index] =
            self.nodes[index].start(&self.server.binaries, &self.server.account, &flags)?;
        Ok(())
    }

    /// Returns the directory that contains all files of the rig.
    pub fn root(&self) -> &Path {
        &self.layout.root
    }

    /// Returns one node, not started.
    pub fn single_node(&self, bench: &Bench<'_>) -> Result<NodeProcess> {
        let nodes = six_nodes(&self.layout, bench.options.port_base + 10);
        nodes.into_iter().next().context("no nodes")
    }
}

/// Returns the settings in which all measured servers differ from the defaults.
pub fn tuning() -> Settings {
    Settings::default()
        .with("shared_buffers", "256MB")
        .with("max_wal_size", "4GB")
}

pub fn copy_tree(server: &Server, from: &Path, to: &Path) -> Result<()> {
    run(server.account.command("cp").args(["-a", "--"]).arg(from).arg(to))
}

impl Drop for Rig {
    fn drop(&mut self) {
        for server in self.standbys.iter().chain([&self.server]) {
            if server.postmaster().is_some()
                && let Err(error) = server.stop(ShutdownMode::Immediate)
            {
                report::detail(&format!("{error:#}"));
            }
        }
        for process in &mut self.processes {
            kill(process.id(), Signal::KILL);
            // It is gone either way.
            let _ = process.wait();
        }
        if let Err(error) = fs::remove_dir_all(&self.layout.root) {
            report::detail(&format!("cannot remove {}: {error}", self.layout.root.display()));
        }
    }
}
