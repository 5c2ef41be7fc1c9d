//! A cluster whose nodes have an archive.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use deployment::{Account, NodeFlags, Server, Settings, ShutdownMode, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::scratch::Scratch;
use pg_quorum_tests::{sql, wait_for};
use serde_json::Value;

pub const PATIENCE: Duration = Duration::from_secs(180);

pub struct Archived {
    pub cluster: Cluster,
    pub volume: String,
    pub node_flags: NodeFlags,
    /// The flags with which `quorumctl` finds the volume's archive.
    pub from: String,
}

pub fn folder() -> Scratch {
    Scratch::new(&Account::for_servers().expect("an account"), "archive")
}

pub fn value(server: &Server, query: &str) -> String {
    sql::value(&mut sql::connect(&server.uri()), query)
}

pub fn execute(server: &Server, statements: &str) {
    sql::execute(&mut sql::connect(&server.uri()), statements);
}

/// Returns the server's time, as one word.
pub fn now(server: &Server) -> String {
    value(server, "SELECT to_json(clock_timestamp()) #>> '{}'")
}

/// Returns the entries of a directory in the order of their names.
pub fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = directory
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}

impl Archived {
    /// Starts nodes and server, and waits for the first snapshot. `place` is a URL, and flags for credentials and key.
    pub fn start(name: &str, place: &str, flags: &str) -> Archived {
        Archived::start_with(name, place, flags, Plan::default())
    }

    pub fn start_with(name: &str, place: &str, flags: &str, plan: Plan) -> Archived {
        Archived::start_by(place, flags, plan, |plan| Cluster::start_with(name, plan))
    }

    pub fn start_with_shares(name: &str, place: &str, flags: &str, shares: usize) -> Archived {
        Archived::start_by(place, flags, Plan::default(), |plan| {
            Cluster::start_with_shares(name, shares, plan)
        })
    }

    fn start_by(place: &str, flags: &str, plan: Plan, start: impl FnOnce(Plan) -> Cluster) -> Archived {
        let node_flags: NodeFlags = format!("--archive {place} --archive-delay 1 {flags}")
            .split_whitespace()
            .map(str::to_owned)
            .collect();
        let settings = Settings::default().with(
            "autovacuum",
            if pg_quorum_tests::is_full() { "on" } else { "off" },
        );
        let plan = Plan {
            node_flags: node_flags.clone(),
            initdb: vec!["--wal-segsize=1"],
            settings,
            ..plan
        };
        let cluster = start(plan);
        execute(&cluster.server, "CREATE EXTENSION pg_quorum");
        let volume = value(&cluster.server, "SELECT volume FROM quorum.volume");
        let archived = Archived {
            from: format!("--from {place} --volume {volume}"),
            cluster,
            volume,
            node_flags,
        };
        archived.wait_until("oldest_restore_time <= now()");
        archived
    }

    pub fn command(&self, arguments: &str) -> Command {
        let mut command = self.cluster.quorumctl();
        command
            .env("XDG_CONFIG_HOME", self.cluster.layout.sockets())
            .args(arguments.split_whitespace());
        command
    }

    #[track_caller]
    pub fn run(&self, arguments: &str) -> String {
        capture(&mut self.command(arguments)).expect("quorumctl succeeds")
    }

    #[track_caller]
    pub fn json(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.run(&format!("--json {arguments}"))).expect("JSON")
    }

    #[track_caller]
    pub fn assert_refused(&self, arguments: &str, words: &str) {
        let output = self.command(arguments).output().expect("run quorumctl");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(1) && said.contains(words),
            "{arguments}: {said}"
        );
        print!("{said}");
    }

    pub fn succeeds(&self, arguments: &str) -> bool {
        capture(&mut self.command(arguments)).is_ok()
    }

    /// Returns the arguments for a drill.
    pub fn drill(&self) -> String {
        format!(
            "archive drill --bindir {} --scratch {}",
            self.cluster.server.binaries.postgres.display(),
            self.cluster.layout.computes().display()
        )
    }

    pub fn restart_nodes(&mut self, flags: &str) {
        let flags = flags.split(' ').map(str::to_owned).collect();
        (0..6).for_each(|node| self.cluster.stop_node(node));
        (0..6).for_each(|node| self.cluster.start_node_with(node, &flags));
    }

    /// Waits until everything so far can be restored, and no problem is left.
    pub fn wait_until_well(&self) {
        wait_for("the archive is well", PATIENCE, || {
            self.succeeds("archive status --wait 1min")
        });
    }

    /// Waits for a condition on the row of `quorum.archive`.
    pub fn wait_until(&self, condition: &str) {
        let (mut client, query) = (
            self.cluster.connect(),
            format!("SELECT count(*) FROM quorum.archive WHERE {condition}"),
        );
        wait_for(condition, PATIENCE, || sql::value(&mut client, &query) == "1");
    }

    /// Waits until everything so far can be restored.
    pub fn wait_until_archived(&self) {
        self.wait_for_archive_of(&self.volume);
    }

    /// The exit status is ignored, because it also stands for gaps and for problems that have just passed.
    pub fn wait_for_archive_of(&self, volume: &str) {
        let mut status = self.command(&format!("--volume {volume} archive status --wait 60"));
        wait_for("everything is archived", PATIENCE, || {
            !status.output().expect("run quorumctl").stdout.is_empty()
        });
    }

    /// Makes the nodes turn their log into pages, as they do before they copy a database.
    pub fn force_round(&self) {
        let mut client = self.cluster.connect();
        for statement in [
            "SET allow_in_place_tablespaces = on",
            "CREATE TABLESPACE other LOCATION ''",
            "ALTER DATABASE template1 SET TABLESPACE other",
            "ALTER DATABASE template1 SET TABLESPACE pg_default",
            "DROP TABLESPACE other",
        ] {
            sql::execute(&mut client, statement);
        }
        let end = self
            .cluster
            .status()
            .iter()
            .map(|node| node.scl)
            .max()
            .unwrap_or(0);
        wait_for("the log is indexed", PATIENCE, || {
            self.cluster.status().iter().all(|node| node.indexed_lsn >= end)
        });
    }

    /// Restores the volume, and returns the new one.
    pub fn restore(&self, flags: &str) -> String {
        self.run(&format!("volume restore {} {flags}", self.from))
            .trim()
            .to_owned()
    }

    /// Creates a data directory with this command of `quorumctl`.
    pub fn directory(&self, command: &str) -> Server {
        let (port, layout) = (free_ports(1), &self.cluster.layout);
        let name = format!("restored-{port}");
        let server = Server {
            pgdata: layout.compute(&name),
            log: layout.compute_log(&name),
            port,
            ..self.cluster.server.clone()
        };
        self.run(&format!("{command} -D {}", server.pgdata.display()));
        server.trust_loopback().expect("write pg_hba.conf");
        server
            .configure(&Settings::local(port, &layout.sockets()))
            .expect("write postgresql.conf");
        server
    }

    pub fn attach(&self, volume: &str) -> Server {
        let server = self.directory(&format!("--volume {volume} compute create"));
        server.start().expect("start a server on the restored volume");
        server
    }

    pub fn delete(&self, server: &Server, volume: &str) {
        server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
        self.run(&format!("--volume {volume} volume delete --yes"));
    }

    /// Returns the nodes in the order of their turns.
    pub fn turns(&self) -> Vec<usize> {
        let (status, mut nodes) = (self.cluster.status(), Vec::from_iter(0..6));
        nodes.sort_by_key(|node| status[*node].segment.clone());
        nodes
    }
}
