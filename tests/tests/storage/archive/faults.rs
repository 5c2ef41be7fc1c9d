//! A store that is away or refuses, members that are replaced, a volume that is idle, and snapshots that expire.

use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use deployment::ShutdownMode;
use pg_quorum_tests::cluster::parse_lsn;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::s3::{S3Server, SECRET};
use pg_quorum_tests::{is_full, members, sql, wait_for};

use crate::archive::archived::{Archived, PATIENCE, entries, execute, folder, now, value};

/// Runs `work` while the nodes cannot enter the archive's folder.
fn while_away(archive: &Path, work: impl FnOnce()) {
    fs::set_permissions(archive, Permissions::from_mode(0o000)).expect("chmod");
    work();
    fs::set_permissions(archive, Permissions::from_mode(0o755)).expect("chmod");
}

#[test]
fn commits_go_on_while_the_store_is_away_and_the_log_waits_up_to_its_limit() {
    const KEPT_LOG: u64 = 16 << 20;
    let folder = folder();
    let flags = format!("--log-retention-bytes 0 --kept-log {KEPT_LOG} --test-log-file-bytes 1000000");
    let mut archived = Archived::start("archive-away", &folder.path().to_string_lossy(), &flags);
    let server = archived.cluster.server.clone();
    let write = |megabytes: u32| {
        execute(
            &server,
            &format!(
                "SELECT pg_logical_emit_message(true, '', repeat('x', 100000)) FROM generate_series(1, {megabytes}0)"
            ),
        )
    };
    execute(&server, "CREATE TABLE t AS SELECT 1 a");
    archived.wait_until_archived();

    // The uploader's replacement does not have the log that the others keep for the archive.
    while_away(folder.path(), || {
        write(12);
        archived.force_round();
        archived.wait_until("problem LIKE '%Permission denied%' AND lag > '4 s'");
        let uploader = archived.turns()[0];
        let lost = members::member_on(&archived.cluster, uploader).expect("a member");
        archived.cluster.wipe_node(uploader);
        members::wait_until_healed(&server, &[lost]);
    });
    wait_for("the warning", PATIENCE, || {
        archived
            .cluster
            .server_log()
            .contains("WARNING:  pg_quorum: the archive is falling behind")
    });
    archived.wait_until_archived();
    archived.run("archive verify");

    let mut in_gap = String::new();
    while_away(folder.path(), || {
        write(1);
        in_gap = now(&server);
        write(if is_full() { 300 } else { 30 });
        execute(&server, "INSERT INTO t VALUES (2)");
        archived.force_round();
        archived.cluster.wait_until_caught_up();
        wait_for("the logs are trimmed", PATIENCE, || {
            archived.cluster.nodes.iter().all(|node| {
                entries(&node.segment_dir().join("log"))
                    .iter()
                    .filter_map(|file| Some(file.metadata().ok()?.len()))
                    .sum::<u64>()
                    < KEPT_LOG + (10 << 20)
            })
        });
    });
    archived.wait_until_archived();
    archived.wait_until("gaps > 0");
    wait_for("the warning", PATIENCE, || {
        archived
            .cluster
            .server_log()
            .contains("WARNING:  pg_quorum: the archive has a gap")
    });
    archived.assert_refused(&format!("volume restore --time {in_gap}"), "has a gap");
    assert_eq!(
        value(&archived.attach(&archived.restore("")), "SELECT sum(a) FROM t"),
        "3"
    );
}

/// Returns a metric of the six nodes whose endpoints begin at `port`.
fn metric(port: u16, name: &str) -> Vec<u64> {
    let mut text = String::new();
    for port in port..port + 6 {
        let mut scrape = || -> std::io::Result<usize> {
            let mut stream = TcpStream::connect(("127.0.0.1", port))?;
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
            stream.read_to_string(&mut text)
        };
        wait_for("the metrics", PATIENCE, || scrape().is_ok());
    }
    let lines = text
        .lines()
        .filter(|line| line.starts_with(&format!("pg_quorum_{name}{{")));
    lines
        .map(|line| {
            line.rsplit(' ')
                .next()
                .and_then(|number| number.parse().ok())
                .expect("a number")
        })
        .collect()
}

/// Longer than the delay and the wait for a turn.
const QUIET: Duration = Duration::from_secs(5);

fn archived_lsn(archived: &Archived) -> u64 {
    archived.json(&format!("archive status {}", archived.from))["archived_lsn"]
        .as_u64()
        .expect("an LSN")
}

fn durable_lsn(archived: &Archived) -> u64 {
    parse_lsn(&value(&archived.cluster.server, "SELECT quorum.durable_lsn()")).expect("an LSN")
}

#[test]
fn an_idle_volume_makes_no_request() {
    let (folder, port) = (folder(), free_ports(6));
    let mut archived = Archived::start("archive-idle", &folder.path().to_string_lossy(), "");
    let restart = |archived: &mut Archived, close_after_ms: u32| {
        for node in 0..6 {
            let flags = [
                format!("--metrics=127.0.0.1:{}", port + node as u16),
                format!("--close-after-ms={close_after_ms}"),
            ];
            archived.cluster.kill_node(node);
            archived
                .cluster
                .start_node_with(node, &[&archived.node_flags[..], &flags].concat());
        }
    };
    // Segments stay open until the last WAL is archived, also without a server and after a restart.
    let mut durable = 0;
    while_away(folder.path(), || {
        execute(&archived.cluster.server, "CREATE TABLE t ()");
        durable = durable_lsn(&archived);
        archived
            .cluster
            .server
            .stop(ShutdownMode::Fast)
            .expect("pg_ctl stop");
        restart(&mut archived, 1000);
        wait_for("requests are counted", PATIENCE, || {
            metric(port, "archive_requests_total").iter().sum::<u64>() > 3
        });
    });
    wait_for("the segments are closed", PATIENCE, || {
        metric(port, "segments_closed") == [1; 6]
    });
    assert!(archived_lsn(&archived) >= durable);

    restart(&mut archived, 600_000);
    wait_for("the segments are open", PATIENCE, || {
        metric(port, "archived_lsn").len() == 6
    });
    std::thread::sleep(QUIET);
    assert_eq!(metric(port, "archive_requests_total"), [0; 6]);
}

#[test]
fn wal_above_the_vdl_is_not_archived() {
    let folder = folder();
    let mut archived = Archived::start("archive-tail", &folder.path().to_string_lossy(), "");
    let (turns, mut client) = (archived.turns(), archived.cluster.connect());
    let mut lsn = |query: &str| parse_lsn(&sql::value(&mut client, query)).expect("an LSN");
    let emit = "SELECT pg_logical_emit_message(false, '', repeat('x', 1500000))";
    // Whatever the session reads is cached afterwards.
    lsn(emit);
    turns[3..]
        .iter()
        .for_each(|node| archived.cluster.kill_node(*node));
    let undurable = lsn(emit);
    // Only complete pages of WAL are written without a commit.
    lsn(emit);
    wait_for("the uploader has the tail", PATIENCE, || {
        archived.cluster.status()[turns[0]].scl >= undurable
    });
    std::thread::sleep(QUIET / 2);
    assert!(archived_lsn(&archived) <= undurable - 1_500_000);
    archived.cluster.start_node(turns[3]);
    wait_for("the tail is archived", PATIENCE, || {
        archived_lsn(&archived) >= undurable
    });
}

#[test]
fn another_member_steps_in_for_one_whose_snapshots_fail() {
    let folder = folder();
    let archived = Archived::start(
        "archive-turn",
        &folder.path().to_string_lossy(),
        "--archive-snapshot-seconds 1",
    );
    let links = archived.cluster.nodes[archived.turns()[0]]
        .segment_dir()
        .join("uploading");
    wait_for("a file is in the way of the links", PATIENCE, || {
        fs::write(&links, "").is_ok()
    });
    execute(&archived.cluster.server, "CREATE TABLE t ()");
    let durable = durable_lsn(&archived);
    archived.force_round();
    wait_for("a later snapshot", PATIENCE, || {
        execute(&archived.cluster.server, "INSERT INTO t DEFAULT VALUES");
        // Asks the archive, because the nodes report the failures as a problem.
        let status = archived.json(&format!("archive status {}", archived.from));
        status["snapshot_lsn"].as_u64() >= Some(durable)
    });
    assert!(links.is_file());
    archived.run("archive verify");
}

mod needs_s3 {
    use super::*;

    #[test]
    fn nodes_report_a_store_that_refuses_them_and_outlast_one_that_hangs() {
        let weed = deployment::seaweedfs().expect("SeaweedFS is installed");
        let (s3, port) = (S3Server::start(&weed), free_ports(6));
        let mut archived = Archived::start("archive-refusing", &s3.place("backups", SECRET), "");
        execute(&archived.cluster.server, "CREATE TABLE t (a int)");
        let restart = |archived: &mut Archived, place: &str| {
            for node in 0..6 {
                let flags = format!(
                    "--archive {place} --archive-delay 1 --metrics=127.0.0.1:{}",
                    port + node as u16
                );
                archived.cluster.kill_node(node);
                archived
                    .cluster
                    .start_node_with(node, &flags.split(' ').map(str::to_owned).collect());
            }
            execute(&archived.cluster.server, "INSERT INTO t VALUES (1)");
        };
        for (place, words) in [
            (s3.place("backups", "wrong"), "does not accept the credentials"),
            (s3.place("absent", SECRET), "does not exist"),
        ] {
            restart(&mut archived, &place);
            archived.wait_until(&format!("problem LIKE '%{words}%'"));
            assert!(metric(port, "archive_problem").contains(&1));
        }
        restart(&mut archived, &s3.place("backups", SECRET));
        archived.wait_until(
            "problem IS NULL AND bytes > 0 AND archived_at BETWEEN oldest_restore_time AND now()",
        );
        s3.while_frozen(|| {
            execute(&archived.cluster.server, "INSERT INTO t VALUES (1)");
            archived.wait_until("lag > '3 s'");
            execute(&archived.cluster.server, "INSERT INTO t VALUES (1)");
        });
        archived.wait_until_archived();
        archived.wait_until("gaps = 0");
        assert_eq!(
            value(&archived.attach(&archived.restore("")), "SELECT sum(a) FROM t"),
            "5"
        );
    }
}

#[test]
fn what_has_expired_is_deleted_and_the_rest_can_be_restored() {
    let folder = folder();
    let flags = "--archive-snapshot-seconds 1 --test-archive-seconds 1";
    let mut archived = Archived::start("archive-expiry", &folder.path().to_string_lossy(), flags);
    let (server, own) = (
        &archived.cluster.server.clone(),
        folder.path().join(&archived.volume),
    );
    execute(server, "CREATE TABLE t AS SELECT generate_series(1, 50000) a");
    archived.wait_until_archived();
    let (early, first_wal) = (now(server), entries(&own.join("wal")).remove(0));
    let has_expired = format!("SELECT oldest_restore_time > '{early}' FROM quorum.archive");
    wait_for("the first snapshot and its WAL have expired", PATIENCE, || {
        archived.force_round();
        archived.wait_until_archived();
        value(server, &has_expired) == "t" && !first_wal.exists()
    });
    archived.run("archive verify");
    // With that retention, a snapshot could expire while it is restored.
    let usual = archived.node_flags[..archived.node_flags.len() - 2].to_vec();
    for node in 0..6 {
        archived.cluster.kill_node(node);
        archived.cluster.start_node_with(node, &usual);
    }
    archived.assert_refused(
        &format!("volume restore --time {early}"),
        "before the first snapshot",
    );
    assert_eq!(
        value(&archived.attach(&archived.restore("")), "SELECT count(*) FROM t"),
        "50000"
    );
}
