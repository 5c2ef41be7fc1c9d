//! Switchovers lose nothing and never leave two primaries, wherever they are interrupted.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use deployment::{Server, ShutdownMode, Signal};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::regions::{EAST, PATIENCE, Regions, WEST, is_true, wait_until};
use pg_quorum_tests::takeover::begin_to_take_over;
use pg_quorum_tests::{sql, wait_for};
use postgres::{Client, NoTls};

const CLIENTS: u32 = 2;

fn start(name: &str) -> (Regions, Ledger) {
    let mut regions = Regions::start(name);
    let ledger = Ledger::prepare(&regions[EAST].servers[0], 1);
    regions.add_replica(WEST);
    regions[WEST].wait_until_restorable();
    regions.link.set_delay(Duration::from_millis(5));
    (regions, ledger)
}

/// Waits until all servers have everything, and checks each of them.
fn check_all(regions: &Regions, ledger: &Ledger) {
    let end = sql::value(
        &mut sql::connect(&regions.writer_uri()),
        "SELECT pg_logical_emit_message(true, 'end', '')",
    );
    for server in regions.servers() {
        wait_until(
            server,
            &format!("NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() >= '{end}'"),
        );
        ledger.check(&mut sql::connect(&server.uri()));
    }
}

/// Waits until a switchover to `region` is not refused for its lag or its replica. Neither matters once the region is the primary.
fn wait_until_ready(regions: &Regions, region: usize) {
    let mut is_primary = false;
    wait_for("the follower is ready", PATIENCE, || {
        let status = regions[region].status();
        let relay = &status["relay"];
        is_primary = status["role"] == "primary";
        is_primary || relay["state"] == "streaming" && relay["lag_seconds"].as_f64() < Some(1.0)
    });
    if !is_primary {
        wait_until(
            &regions[region].servers[0],
            "count(*) > 0 FROM quorum.replicas WHERE state = 'streaming'",
        );
    }
}

/// Commits a number on each server in turn, until `is_done`. Returns those that were acknowledged, and how often the writer has changed. If two
/// servers were writers at a time, one of the logs lacks a number.
fn write_everywhere(servers: &[Server], is_done: &AtomicBool) -> (Vec<i32>, usize) {
    let (mut acknowledged, mut writers) = (Vec::new(), Vec::new());
    for (number, server) in (0..).zip(servers.iter().cycle()) {
        if is_done.load(Ordering::Relaxed) {
            break;
        }
        let insert = format!("INSERT INTO probes VALUES ({number})");
        if Client::connect(&server.uri(), NoTls)
            .and_then(|mut client| client.batch_execute(&insert))
            .is_ok()
        {
            acknowledged.push(number);
            writers.push(server.port);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    writers.dedup();
    (acknowledged, writers.len() - 1)
}

/// Sets the flag even if the test fails.
struct Done<'a>(&'a AtomicBool);

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn ten_switchovers_under_load_lose_nothing() {
    let (regions, mut ledger) = start("switchovers");
    let servers = Vec::from_iter(regions.servers().cloned());
    sql::execute(
        &mut sql::connect(&servers[0].uri()),
        "CREATE TABLE probes (number int)",
    );
    let load = ledger.start_at(&regions.writer_uri(), CLIENTS);
    let is_done = AtomicBool::new(false);
    let (probes, changes) = std::thread::scope(|scope| {
        let (probing, done) = (
            scope.spawn(|| write_everywhere(&servers, &is_done)),
            Done(&is_done),
        );
        for region in [WEST, EAST].repeat(5) {
            load.wait_for_progress(100, PATIENCE);
            wait_until_ready(&regions, region);
            let began = Instant::now();
            regions.switch_over_to(region);
            println!("the switchover took {:.1?}", began.elapsed());
            let writer = &regions[region].servers[0];
            let probed = sql::value(&mut sql::connect(&writer.uri()), "SELECT count(*) FROM probes");
            wait_until(writer, &format!("count(*) > {probed} FROM probes"));
            assert_eq!(regions[1 - region].status()["role"], "follower");
        }
        load.wait_for_progress(100, PATIENCE);
        drop(done);
        probing.join().expect("the probing client")
    });
    ledger.finish(load);
    check_all(&regions, &ledger);
    let found = sql::connect(&regions.writer_uri())
        .query_one("SELECT count(*) FROM probes WHERE number = ANY ($1)", &[&probes]);
    assert_eq!(
        found.expect("read the probes").get::<_, i64>(0),
        probes.len() as i64
    );
    assert_eq!(
        changes, 10,
        "the acknowledgements alternate between the servers only with the switchovers"
    );
    println!(
        "10 switchovers, {changes} changes of the writer, all {} acknowledged transactions are in both regions",
        ledger.acknowledged.len()
    );
}

/// Starts a switchover, and returns its process and its messages.
fn begin(regions: &Regions, region: usize) -> (Child, impl Iterator<Item = String> + use<>) {
    let mut tool = regions[region]
        .command("follower switchover")
        .stderr(Stdio::piped())
        .spawn()
        .expect("start quorumctl");
    let messages = BufReader::new(tool.stderr.take().expect("its messages"));
    (tool, messages.lines().map_while(Result::ok))
}

/// Starts a switchover, and kills it when it has printed `line`, and `pause` has returned.
fn interrupt(regions: &Regions, region: usize, line: &str, pause: impl FnOnce()) {
    let (mut tool, mut lines) = begin(regions, region);
    let mut seen = Vec::new();
    assert!(
        lines
            .by_ref()
            .inspect(|text| seen.push(text.clone()))
            .any(|text| text.contains(line)),
        "{seen:?}"
    );
    pause();
    tool.kill().expect("kill quorumctl");
    tool.wait().expect("wait for quorumctl");
}

#[test]
fn a_killed_switchover_continues_when_it_is_repeated() {
    let (regions, mut ledger) = start("killed-switchovers");
    let load = ledger.start_at(&regions.writer_uri(), CLIENTS);
    let places = [
        ("ending the sessions", Some(0)),
        ("ending the sessions", Some(500)),
        ("has stopped at", Some(0)),
        ("has stopped at", Some(150)),
        ("has stopped at", None),
    ];
    for ((line, pause_ms), region) in places.into_iter().zip([WEST, EAST].repeat(3)) {
        load.wait_for_progress(50, PATIENCE);
        wait_until_ready(&regions, region);
        interrupt(&regions, region, line, || match pause_ms {
            Some(pause_ms) => std::thread::sleep(Duration::from_millis(pause_ms)),
            None => wait_for("the follower is promoted", PATIENCE, || {
                regions[region].status()["role"] == "primary"
            }),
        });
        assert!(
            [WEST, EAST]
                .iter()
                .any(|region| regions[*region].status()["role"] == "follower")
        );
        wait_until_ready(&regions, region);
        regions.switch_over_to(region);
    }
    load.wait_for_progress(50, PATIENCE);
    ledger.finish(load);
    check_all(&regions, &ledger);
}

/// A tool that is killed between its promises and its start leaves the source with an epoch that nobody holds.
#[test]
fn a_switchover_begins_although_a_takeover_of_its_source_was_interrupted() {
    let regions = Regions::start("promised-source");
    let writer = &regions[EAST].servers[0];
    regions[WEST].wait_until_restorable();
    writer.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let attachment = pgdata::load_attachment(&writer.pgdata).expect("read attach.json");
    begin_to_take_over(&attachment.expect("the server was attached"), 6);
    regions[WEST].wait_for_state("streaming");
    let output = regions[WEST].run("follower switchover --without-replica");
    assert!(output.contains("Nothing was lost"), "{output}");
}

#[test]
fn an_interrupted_switchover_is_taken_back_without_loss() {
    let (regions, mut ledger) = start("take-back");
    let east = regions[EAST].servers[0].clone();
    sql::execute(
        &mut sql::connect(&east.uri()),
        "SELECT pg_create_physical_replication_slot('kept', true)",
    );
    let load = ledger.start_at(&regions.writer_uri(), CLIENTS);
    load.wait_for_progress(50, PATIENCE);
    wait_until_ready(&regions, WEST);
    // The tool cannot get to the follower's promotion while this many of its nodes are frozen.
    regions.link.set_delay(Duration::from_millis(100));
    let (mut tool, mut lines) = begin(&regions, WEST);
    assert!(lines.any(|line| line.contains("ending the sessions")));
    (0..3).for_each(|node| regions[WEST].cluster.pause_node(node));
    assert!(lines.any(|line| line.contains("has stopped at")));
    deployment::kill(tool.id(), Signal::STOP);
    (0..3).for_each(|node| regions[WEST].cluster.resume_node(node));
    regions.link.set_delay(Duration::ZERO);

    wait_until(&east, "pg_is_in_recovery()");
    let output = regions.switch_over_to(EAST);
    assert!(output.contains("Nothing was lost"), "{output}");
    deployment::kill(tool.id(), Signal::CONT);
    assert!(!tool.wait().expect("wait for quorumctl").success());
    assert_eq!(regions[WEST].status()["role"], "follower");
    assert!(is_true(&east, "count(*) = 1 FROM pg_replication_slots"));
    load.wait_for_progress(50, PATIENCE);
    ledger.finish(load);
    check_all(&regions, &ledger);
}

#[test]
fn a_switchover_that_would_be_long_or_leave_no_writer_changes_nothing() {
    let mut regions = Regions::start("refused-switchovers");
    let mut session = sql::connect(&regions[EAST].servers[0].uri());
    let refusal =
        |regions: &Regions, flags: &str| regions[WEST].refusal(&format!("follower switchover {flags}"));
    assert!(refusal(&regions, "").contains("no running replica"));
    assert!(refusal(&regions, "--to nobody").contains("no server of the volume is running"));
    regions[WEST].end_relay(Signal::KILL);
    regions[WEST].wait_for_state("silent");
    assert!(refusal(&regions, "--without-replica").contains("no running relay"));
    regions.link.cut();
    assert!(refusal(&regions, "--without-replica").contains("follower promote"));
    sql::execute(&mut session, "CREATE TABLE still_the_writer ()");
}
