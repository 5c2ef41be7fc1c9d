//! A writer and replicas that may all succeed each other.

use std::process::Command;
use std::time::Duration;

use deployment::{Server, Settings, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::{is_full, sql, wait_for};
use postgres::{Client, NoTls};

pub const PATIENCE: Duration = Duration::from_secs(60);
/// A replica logs this when it has decided to take the volume.
pub const TAKES_OVER: &str = "restarts its processes to become the writer";

pub struct Group {
    /// Its server is the current writer.
    pub cluster: Cluster,
    pub replicas: Vec<Server>,
}

impl Group {
    /// Starts a writer with priority 1, and replicas with these priorities. The table `t` has one row, with `a = 0`.
    pub fn start(name: &str, priorities: &[u16]) -> Group {
        Group::start_with(
            name,
            priorities,
            Plan {
                warms_cache: true,
                ..Plan::default()
            },
        )
    }

    pub fn start_with(name: &str, priorities: &[u16], mut plan: Plan) -> Group {
        if !is_full() {
            // Other suites run on the same machine, and a stall must not cause a failover.
            plan.settings = plan.settings.with("pg_quorum.lease", "3s");
        }
        let mut cluster = Cluster::nodes_only(name, plan);
        cluster.make_cluster();
        // The replicas have the other form of a connection string.
        let follows = Settings::default().with("primary_conninfo", cluster.server.uri());
        cluster.server.configure(&follows).expect("write postgresql.conf");
        start(&cluster.server);
        sql::execute(
            &mut cluster.connect(),
            "CREATE EXTENSION pg_quorum; CREATE TABLE t AS SELECT 0 AS a",
        );
        let replicas = priorities
            .iter()
            .map(|priority| cluster.create_successor(*priority));
        let replicas: Vec<Server> = replicas.inspect(start).collect();
        let group = Group { cluster, replicas };
        group.wait_until_all_follow();
        group
    }

    pub fn servers(&self) -> impl Iterator<Item = &Server> {
        std::iter::once(&self.cluster.server).chain(&self.replicas)
    }

    /// Waits until a replica has become the writer. The former writer takes its place among the replicas, and is returned.
    pub fn wait_for_successor(&mut self) -> Server {
        let mut found = None;
        wait_for("a replica is the writer", PATIENCE, || {
            found = self
                .replicas
                .iter()
                .position(|replica| is_true(replica, "NOT pg_is_in_recovery()"));
            found.is_some()
        });
        let place = &mut self.replicas[found.expect("the wait has ended")];
        std::mem::swap(&mut self.cluster.server, place);
        place.clone()
    }

    /// Waits until all replicas stream from the writer, and have replayed what it has committed.
    pub fn wait_until_all_follow(&self) {
        let end = sql::value(&mut self.cluster.connect(), "SELECT quorum.durable_lsn()");
        let port = self.cluster.server.port;
        let follows =
            format!("pg_last_wal_replay_lsn() >= '{end}' AND sender_port = {port} FROM pg_stat_wal_receiver");
        for replica in &self.replicas {
            wait_until(replica, &follows);
        }
        let count = self.replicas.len();
        wait_until(
            &self.cluster.server,
            &format!("count(*) = {count} FROM quorum.replicas WHERE state = 'streaming'"),
        );
    }

    /// Runs `quorumctl failover --to`.
    pub fn order(&self, name: &str) -> anyhow::Result<String> {
        capture(self.cluster.quorumctl().args(["failover", "--to", name]))
    }

    /// Returns how often the servers have decided to take the volume.
    pub fn takeovers(&self) -> usize {
        self.servers()
            .map(|server| log(server).matches(TAKES_OVER).count())
            .sum()
    }
}

/// Starts a server and waits until it answers. A writer does so only when its lease has been confirmed.
pub fn start(server: &Server) {
    server.start().unwrap_or_else(|error| panic!("{error:#}"));
    wait_until(server, "true");
}

pub fn log(server: &Server) -> String {
    std::fs::read_to_string(&server.log).expect("read a server's log")
}

/// Whether the server answers, and `SELECT condition` is true.
pub fn is_true(server: &Server, condition: &str) -> bool {
    let query = format!("SELECT {condition}");
    let row = Client::connect(&server.uri(), NoTls).and_then(|mut client| client.query_one(&query, &[]));
    row.is_ok_and(|row| row.get::<_, Option<bool>>(0) == Some(true))
}

pub fn wait_until(server: &Server, condition: &str) {
    wait_for(&format!("{}: {condition}", server.name()), PATIENCE, || {
        is_true(server, condition)
    });
}

/// Runs statements through libpq.
pub fn psql(server: &Server, conninfo: &str, statements: &str) -> anyhow::Result<String> {
    let mut command = Command::new(server.binaries.postgres("psql"));
    Ok(capture(command.args(["-XqAt", "-c", statements, conninfo]))?
        .trim()
        .to_owned())
}
