//! WAL from the nodes. They keep records, not WAL files, but must return what the server wrote, byte for byte.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::{Attachment, Transport, read_wal};
use deployment::{Settings, ShutdownMode};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::{c_library, sql, wait_for};
use postgres::{Client, NoTls};
use types::Lsn;

const SEGMENT_BYTES: u64 = 16 << 20;
const PAGE_BYTES: usize = 8192;
/// Offset of the low byte of `xlp_info` in a page's header, and `XLP_BKP_REMOVABLE` in it. The flag depends on whether
/// a backup was running when the page was begun, which cannot be derived from records.
const INFO_OFFSET: usize = 2;
const BKP_REMOVABLE: u8 = 0x04;

/// Copies of `pg_wal` as servers left them.
#[derive(Default)]
struct LeftBehind {
    directories: Vec<PathBuf>,
}

impl LeftBehind {
    fn keep(&mut self, cluster: &Cluster) {
        let copy = cluster
            .layout
            .root
            .join(format!("pg_wal-{}", self.directories.len() + 1));
        fs::create_dir(&copy).expect("make a directory");
        for (name, path) in segments(&cluster.server.pgdata.join("pg_wal")) {
            fs::copy(path, copy.join(name)).expect("copy a segment");
        }
        self.directories.push(copy);
    }
}

fn segments(directory: &Path) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(directory).expect("read pg_wal");
    let mut segments: Vec<(String, PathBuf)> = entries
        .filter_map(|entry| {
            let entry = entry.ok()?;
            let name = entry.file_name().into_string().ok()?;
            (name.len() == 24).then(|| (name, entry.path()))
        })
        .collect();
    segments.sort();
    segments
}

fn segment_start(name: &str) -> Lsn {
    let number = |from: usize| u64::from_str_radix(&name[from..from + 8], 16).expect("a segment's name");
    Lsn((number(8) << 32) | (number(16) * SEGMENT_BYTES))
}

fn attachment(cluster: &Cluster) -> Attachment {
    pgdata::load_attachment(&cluster.server.pgdata)
        .expect("read attach.json")
        .expect("the server is attached")
}

/// Returns the WAL of `[start, end)` as rebuilt from the nodes.
fn rebuilt(attachment: &Attachment, start: Lsn, end: Lsn) -> Vec<u8> {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let mut reader =
            read_wal(attachment, start, end, &Transport::default()).expect("the nodes' addresses");
        let mut bytes = Vec::new();
        while let Some(chunk) = reader.next().await.expect("WAL from the nodes") {
            bytes.extend_from_slice(&chunk.wal);
        }
        bytes
    })
}

/// Clears the flag that the nodes do not keep, in the header of each page. `wal` begins at the start of a page.
fn without_flag(mut wal: Vec<u8>) -> Vec<u8> {
    for page in wal.chunks_mut(PAGE_BYTES) {
        if let Some(info) = page.get_mut(INFO_OFFSET) {
            *info &= !BKP_REMOVABLE;
        }
    }
    wal
}

fn work(cluster: &Cluster) {
    let mut client = cluster.connect();
    for statement in [
        "CREATE TABLE IF NOT EXISTS t (a int, b text)",
        "INSERT INTO t SELECT g, repeat(md5(g::text), 10) FROM generate_series(1, 40000) g",
        // A record that spans many pages, the end of a segment, and a record after it.
        "SELECT pg_logical_emit_message(false, 'long', repeat('x', 300000))",
        "SELECT pg_switch_wal()",
        "UPDATE t SET b = 'y' WHERE a % 3 = 0",
        "CHECKPOINT",
        "VACUUM t",
    ] {
        sql::execute(&mut client, statement);
    }
}

/// Compares every segment of `directory` that the volume has, up to `end`. Returns the number of bytes compared.
fn compare(attachment: &Attachment, directory: &Path, end: Lsn) -> u64 {
    let base_segment = Lsn(attachment.base.lsn.0 - attachment.base.lsn.0 % SEGMENT_BYTES);
    let mut compared = 0;
    for (name, path) in segments(directory) {
        let start = segment_start(&name);
        if start < base_segment || start >= end {
            continue;
        }
        let until = end.min(start + SEGMENT_BYTES);
        let mut servers = fs::read(&path).expect("read a segment");
        servers.truncate(until.bytes_since(start) as usize);
        let servers = without_flag(servers);
        let ours = without_flag(rebuilt(attachment, start, until));
        assert_eq!(ours.len(), servers.len(), "bytes of {name}");
        if let Some(at) = (0..ours.len()).find(|at| ours[*at] != servers[*at]) {
            panic!(
                "{name} of {} differs at {}: {:#04x} from the nodes, {:#04x} from the server",
                directory.display(),
                start + at as u64,
                ours[at],
                servers[at]
            );
        }
        compared += ours.len() as u64;
    }
    compared
}

#[test]
fn wal_rebuilt_from_the_nodes_equals_the_servers_byte_for_byte() {
    // The test reads WAL with a client of its own, which is not encrypted.
    let plan = Plan {
        plain: true,
        ..Plan::default()
    };
    let cluster = Cluster::start_with("wal", plan);
    let mut left = LeftBehind::default();
    work(&cluster);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    left.keep(&cluster);
    cluster.start_server();
    work(&cluster);
    cluster.server.kill_everything().expect("kill the server");
    left.keep(&cluster);
    cluster.start_server();
    work(&cluster);
    let end = sql::value(&mut cluster.connect(), "SELECT pg_current_wal_insert_lsn()");
    let wait = format!("CREATE EXTENSION pg_quorum; SELECT quorum.wait_for_lsn('{end}')");
    sql::execute(&mut cluster.connect(), &wait);
    left.keep(&cluster);

    let attachment = attachment(&cluster);
    // Each epoch but the first one starts where the log of the one before it ends.
    let starts = attachment
        .history
        .entries()
        .iter()
        .skip(1)
        .map(|entry| entry.start_lsn);
    let ends: Vec<Lsn> = starts.chain([end.parse().expect("an LSN")]).collect();
    assert_eq!(ends.len(), left.directories.len(), "one directory for each epoch");
    for (directory, end) in left.directories.iter().zip(ends) {
        let bytes = compare(&attachment, directory, end);
        assert!(
            bytes > SEGMENT_BYTES,
            "only {bytes} bytes were compared up to {end}"
        );
        println!("{bytes} bytes of WAL up to {end} are the server's");
    }
}

/// Returns by how much the index lags behind the log that a node knows to be durable: the fourth smallest lag of six.
fn bytes_a_quorum_has_to_index(cluster: &Cluster) -> u64 {
    let nodes = cluster.status();
    let mut behind: Vec<u64> = nodes
        .iter()
        .map(|node| node.vdl.saturating_sub(node.indexed_lsn))
        .collect();
    behind.sort_unstable();
    behind[3]
}

/// A start waits for the index, and so does a read of a page. Neither may wait for long just because a lot was written.
#[test]
fn writing_waits_for_the_index_of_what_is_durable() {
    const LIMIT: u64 = 2 << 20;
    /// WAL that was written but not durable when the limit was reached, plus the delay of the nodes' reports.
    const UNDER_WAY: u64 = 32 << 20;
    let plan = Plan {
        settings: Settings::default()
            .with("pg_quorum.max_unindexed_wal", "1MB")
            .with("wal_buffers", "1MB")
            .with("autovacuum", "off"),
        ..Plan::default()
    };
    let cluster = Cluster::start_with("index-waits", plan);
    let mut observer = cluster.connect();
    sql::execute(
        &mut observer,
        "CREATE EXTENSION pg_quorum; CREATE TABLE t (a int, b text)",
    );
    let mut writer = cluster.connect();
    let writing = std::thread::spawn(move || {
        sql::execute(
            &mut writer,
            "INSERT INTO t SELECT g, repeat('x', 200) FROM generate_series(1, 300000) g; UPDATE t SET a = a + 1",
        );
    });
    let mut looks = 0;
    while !writing.is_finished() {
        let behind = bytes_a_quorum_has_to_index(&cluster);
        assert!(behind <= LIMIT + UNDER_WAY, "{behind} bytes are not indexed");
        looks += 1;
    }
    writing.join().expect("writing goes on as the index does");
    assert!(looks > 3, "{looks} looks");
    let waits = sql::value(&mut observer, "SELECT index_waits FROM quorum.stat");
    assert_ne!(waits, "0", "writing never waited");
}

/// The index of all six nodes would stop at such a record forever, and no server could start.
#[test]
fn a_record_that_no_node_can_index_is_never_acknowledged_and_stops_nothing() {
    let mut cluster = Cluster::start("unknown-record");
    let mut client = cluster.connect();
    c_library::install(
        &cluster,
        "unknown_record",
        &["write_unknown_record() RETURNS pg_lsn"],
    );
    sql::execute(&mut client, "CREATE TABLE t AS SELECT 1 AS a");
    let together = "BEGIN; INSERT INTO t VALUES (2); SELECT write_unknown_record(); COMMIT";
    client.simple_query(together).expect_err("it is not acknowledged");
    let uri = cluster.server.uri();
    wait_for(
        "the server accepts connections again",
        Duration::from_secs(60),
        || Client::connect(&uri, NoTls).is_ok(),
    );
    let log = cluster.server_log();
    let reason = "XLOG has no records of kind C0";
    let panic = log
        .lines()
        .find(|line| line.contains("PANIC") && line.contains(reason));
    println!("{}", panic.unwrap_or_else(|| panic!("{log}")));

    let mut client = cluster.connect();
    sql::execute(&mut client, "INSERT INTO t VALUES (3)");
    drop(client);
    cluster.burn_compute();
    cluster.create_compute();
    cluster.start_server();
    let rows = "SELECT string_agg(a::text, ' ' ORDER BY a) FROM t";
    assert_eq!(sql::value(&mut cluster.connect(), rows), "1 3");
}
