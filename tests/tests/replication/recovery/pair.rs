//! A writer with one replica. Each call uses a new session, so that it does not depend on restarts.

use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode, Signal, kill};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::{replica, sql, wait_for};
use postgres::Client;

/// Creates more subtransactions than a snapshot can list. Each of them inserts one row into `t`.
pub const SUBTRANSACTIONS: &str = "DO $$ BEGIN FOR i IN 1..100 LOOP BEGIN INSERT INTO t VALUES (i);EXCEPTION WHEN division_by_zero THEN END;END LOOP;END $$";

pub struct Pair {
    pub cluster: Cluster,
    pub replica: Server,
}

impl Pair {
    /// Starts both servers. The database has an empty table `t (a int)`.
    pub fn start(name: &str) -> Pair {
        Pair::start_with(name, &Settings::default())
    }

    pub fn start_with(name: &str, settings: &Settings) -> Pair {
        let settings = Settings::default()
            .with("autovacuum", "off")
            .with("max_prepared_transactions", 10)
            .with("wal_receiver_status_interval", "1s")
            .with("wal_retrieve_retry_interval", "200ms")
            // Some stories use the writer while it has no quorum.
            .with("pg_quorum.stale_reads_timeout", 0)
            .and(settings);
        let mut cluster = Cluster::start_with(
            name,
            Plan {
                settings,
                ..Plan::default()
            },
        );
        sql::execute(
            &mut cluster.connect(),
            "CREATE EXTENSION pg_quorum; CREATE TABLE t (a int)",
        );
        let replica = cluster.create_replica();
        start(&replica);
        let pair = Pair { cluster, replica };
        // Until then, the replica gets its log from `restore_command`.
        replica::wait_until(
            &mut pair.cluster.connect(),
            "SELECT count(*) = 1 FROM pg_stat_replication WHERE state = 'streaming'",
        );
        pair.catch_up();
        pair
    }

    /// Runs statements on the writer, one at a time. They are separated by a semicolon and a space.
    pub fn write(&self, statements: &str) {
        self.write_in("postgres", statements);
    }

    pub fn write_in(&self, database: &str, statements: &str) {
        let mut client = sql::connect(&self.cluster.server.database_uri(database));
        for statement in statements.split("; ") {
            sql::execute(&mut client, statement);
        }
    }

    pub fn on_writer(&self, query: &str) -> String {
        sql::value(&mut self.cluster.connect(), query)
    }

    pub fn reader(&self) -> Client {
        replica::connect(&self.replica)
    }

    pub fn catch_up(&self) {
        replica::catch_up(&mut self.cluster.connect(), &mut self.reader());
    }

    /// Returns a query's value on the replica, after it has caught up.
    pub fn read(&self, query: &str) -> String {
        self.read_in("postgres", query)
    }

    pub fn read_in(&self, database: &str, query: &str) -> String {
        self.catch_up();
        sql::value(&mut sql::connect(&self.replica.database_uri(database)), query)
    }

    /// Waits until a replica that starts now attaches after everything that the writer has flushed.
    pub fn wait_until_nodes_know_the_end(&self) {
        self.write("SELECT quorum.wait_for_lsn(pg_current_wal_flush_lsn(), NULL)");
        let end: u64 = self
            .on_writer("SELECT quorum.durable_lsn() - '0/0'")
            .parse()
            .expect("a number");
        wait_for("the nodes know the VDL", PATIENCE, || {
            self.cluster.status().iter().all(|node| node.vdl >= end)
        });
    }

    /// Makes the replica attach at the end of the volume, with empty buffers.
    pub fn restart_replica(&self) {
        self.replica.stop(ShutdownMode::Immediate).expect("pg_ctl stop");
        self.wait_until_nodes_know_the_end();
        start(&self.replica);
    }

    /// Stops the writer, lets the replica take over, and starts a new replica.
    pub fn fail_over(&mut self, mode: ShutdownMode) {
        self.cluster.server.stop(mode).expect("pg_ctl stop");
        self.cluster.fail_over_to(self.replica.clone());
        self.replica = self.cluster.create_replica();
        start(&self.replica);
    }

    /// Runs `action`, with a session on the writer, while the commit of `statement` waits for three paused nodes.
    pub fn during_a_waiting_commit(&self, statement: &str, action: impl FnOnce(&mut Client)) {
        let waits = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND backend_xid IS NOT NULL";
        let (mut committer, mut other) = (self.cluster.connect(), self.cluster.connect());
        sql::execute(&mut other, waits);
        sql::execute(&mut committer, &format!("BEGIN; {statement}"));
        (0..3).for_each(|node| self.cluster.pause_node(node));
        let commit = std::thread::spawn(move || sql::execute(&mut committer, "COMMIT"));
        replica::wait_until(&mut other, waits);
        action(&mut other);
        (0..3).for_each(|node| self.cluster.resume_node(node));
        commit.join().expect("the commit succeeds");
    }

    /// Creates a tablespace in a new directory.
    pub fn create_tablespace(&self, name: &str) {
        let location = self.cluster.layout.root.join(name);
        self.replica
            .account
            .create_dir(&location)
            .expect("create a directory");
        self.write(&format!(
            "CREATE TABLESPACE {name} LOCATION '{}'",
            location.display()
        ));
    }
}

/// How long to wait for a condition.
pub const PATIENCE: Duration = Duration::from_secs(120);

pub fn start(server: &Server) {
    server.start().unwrap_or_else(|error| panic!("{error:#}"));
}

/// Changes a setting. A running server reloads its configuration.
pub fn set(server: &Server, name: &str, value: &str) {
    server
        .configure(&Settings::default().with(name, value))
        .expect("write postgresql.conf");
    if let Some(postmaster) = server.postmaster() {
        kill(postmaster, Signal::HUP);
    }
}

/// Makes a replica receive the log from another server.
pub fn follow(replica: &Server, sender: &Server) {
    let mut client = sql::connect(&replica.uri());
    let port = sender.port;
    sql::execute(&mut client, "ALTER SYSTEM SET pg_quorum.follow_writer = off");
    sql::execute(
        &mut client,
        &format!("ALTER SYSTEM SET primary_conninfo = 'host=127.0.0.1 port={port} user=postgres'"),
    );
    sql::execute(&mut client, "SELECT pg_reload_conf()");
}

pub fn wait_for_log(server: &Server, text: &str) {
    wait_for(text, PATIENCE, || {
        std::fs::read_to_string(&server.log).is_ok_and(|log| log.contains(text))
    });
}

/// Returns the message of statements that must fail.
pub fn failure(client: &mut Client, statements: &str) -> String {
    sql::message(&client.batch_execute(statements).expect_err(statements))
}

#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text}");
}
