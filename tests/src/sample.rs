//! The sample database that an earlier release writes, and that the current build must open whole.

use std::fs;
use std::process::Command;
use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode, capture, workspace_root};
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Plan, parse_lsn};
use crate::{checks, replica, sql, wait_for};

/// The name of a release's fixture: the directories of its nodes, its server and its archive.
pub const FIXTURE: &str = "cluster.tar.xz";
/// The name of the file with the [`Sample`] that a fixture holds.
pub const EXPECTED: &str = "expected.json";
/// The location of the sample's tablespace, relative to the data directory.
pub const TABLESPACE: &str = "elsewhere";

/// Queries for the content besides tables.
const OTHER_CONTENT: [&str; 4] = [
    "SELECT 'large object: ' || md5(lo_get(4711))",
    "SELECT 'prepared: ' || string_agg(gid || ' ' || transaction, ', ') FROM pg_prepared_xacts",
    "SELECT 'origin: ' || pg_replication_origin_progress('upstream', false)",
    "SELECT 'sequence covers its table: ' || (last_value >= (SELECT max(id) FROM indexed)) FROM indexed_id_seq",
];
const SLOTS: &str = "SELECT (SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots) || ': ' || count(*) \
     || ' changes, ' || md5(string_agg(data, '')) FROM pg_logical_slot_peek_changes('logical', NULL, NULL, 'skip-empty-xacts', '1')";
const UNLOGGED: &str = "SELECT count(*) FROM unlogged";

/// The sample, as the release that wrote it has read it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Sample {
    pub volume: String,
    segments: Vec<String>,
    content: Vec<String>,
    slots: String,
    unlogged_rows: String,
}

/// Returns the plan of a cluster that can hold the sample.
pub fn plan() -> Plan {
    Plan {
        initdb: vec!["--wal-segsize=1", "--data-checksums"],
        settings: Settings::default()
            .with("wal_level", "logical")
            .with("max_prepared_transactions", 2)
            .with("autovacuum", "off"),
        ..Plan::default()
    }
}

/// These functions panic if a step or a check fails.
impl Sample {
    /// Writes the sample under two epochs.
    pub fn write(cluster: &Cluster) -> Sample {
        let server = &cluster.server;
        server
            .account
            .create_dir(&server.pgdata.join(TABLESPACE))
            .expect("create the location");
        run_script(server, "in_page_store.sql");
        let end = parse_lsn(&sql::value(&mut cluster.connect(), "SELECT quorum.durable_lsn()"));
        wait_for(
            "the nodes have stored the pages",
            Duration::from_secs(120),
            || cluster.status().iter().all(|node| Some(node.applied_lsn) >= end),
        );
        server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
        cluster.start_server();
        run_script(server, "in_log.sql");
        let client = &mut cluster.connect();
        Sample {
            volume: sql::value(client, "SELECT volume FROM quorum.volume"),
            segments: segments(cluster),
            content: content(server),
            slots: sql::value(client, SLOTS),
            unlogged_rows: sql::value(client, UNLOGGED),
        }
    }

    /// Checks all that a restored volume has.
    pub fn check_content(&self, server: &Server) {
        assert_eq!(content(server), self.content);
    }

    /// Checks content and replication slots, and that no node has needed a repair.
    pub fn check_volume(&self, cluster: &Cluster) {
        self.check_content(&cluster.server);
        assert_eq!(sql::value(&mut cluster.connect(), SLOTS), self.slots);
        assert_eq!(segments(cluster), self.segments);
        for node in &cluster.nodes {
            let log = fs::read_to_string(node.log()).expect("read a node's log");
            assert!(!log.contains("damaged") && !log.contains("ERROR"), "{log}");
        }
    }

    /// Checks what only the data directory has.
    pub fn check_unlogged(&self, cluster: &Cluster) {
        assert_eq!(sql::value(&mut cluster.connect(), UNLOGGED), self.unlogged_rows);
    }

    /// Checks the volume in a new data directory, whose pages all come from the nodes. Then changes the sample.
    pub fn check_on_nodes(&self, cluster: &mut Cluster) {
        cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
        cluster.create_compute();
        cluster.start_server();
        self.check_volume(cluster);
        println!("equal when read from the nodes: {:#?}", self.content);
        let client = &mut cluster.connect();
        sql::execute(client, "COMMIT PREPARED 'pending'");
        let states = sql::value(client, "SELECT string_agg(state, ' ' ORDER BY id) FROM two_phase");
        assert_eq!(states, "updated prepared");
        sql::execute(
            client,
            "INSERT INTO indexed (word, tags, spot) SELECT word, tags, spot FROM indexed",
        );
        sql::execute(client, "ALTER EXTENSION pg_quorum UPDATE");
        let version = sql::value(
            client,
            "SELECT extversion FROM pg_extension WHERE extname = 'pg_quorum'",
        );
        assert_eq!(version, env!("CARGO_PKG_VERSION"));
        checks::check_everything(&cluster.server);
    }
}

fn run_script(server: &Server, name: &str) {
    let mut psql = Command::new(server.binaries.postgres("psql"));
    psql.args(["-Xq", "--set=ON_ERROR_STOP=1", &server.uri(), "--file"]);
    capture(psql.arg(workspace_root().join("tests/releases").join(name))).expect("write the sample");
}

fn segments(cluster: &Cluster) -> Vec<String> {
    cluster
        .status()
        .into_iter()
        .filter_map(|node| node.segment)
        .collect()
}

fn content(server: &Server) -> Vec<String> {
    let client = &mut sql::connect(&server.uri());
    let mut lines = replica::content(client);
    lines.extend(OTHER_CONTENT.map(|query| sql::value(client, query)));
    lines
}
