//! `follower set --max-loss`: which commits wait for the follower, and what a promotion can lose.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use deployment::{Server, ShutdownMode, Signal};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::regions::{EAST, PATIENCE, Regions, WEST, is_true, wait_until};
use pg_quorum_tests::{sql, wait_for};

const COMMITS_WAIT: &str =
    "message LIKE 'commits wait for the follower %follower set --max-loss off' FROM quorum.volume";
const A_COMMIT_WAITS: &str =
    "count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND backend_type = 'client backend'";

fn start(name: &str) -> (Regions, Server) {
    let regions = Regions::start(name);
    let east = regions[EAST].servers[0].clone();
    sql::execute(&mut sql::connect(&east.uri()), "CREATE TABLE t (a int)");
    (regions, east)
}

/// Sets the bound of `writer`, whose follower is in `region`.
fn set_bound(regions: &Regions, region: usize, writer: &Server, max_loss: &str) {
    wait_until(writer, "state = 'streaming' FROM quorum.followers");
    regions[region].run(&format!("follower set --max-loss {max_loss}"));
    wait_until(writer, &format!("max_loss = '{max_loss}' FROM quorum.followers"));
}

/// Starts a commit that has to wait. The thread returns whether it was acknowledged.
fn waiting_commit(writer: &Server) -> JoinHandle<bool> {
    let mut session = sql::connect(&writer.uri());
    let commit = thread::spawn(move || session.batch_execute("INSERT INTO t VALUES (0)").is_ok());
    wait_until(writer, A_COMMIT_WAITS);
    wait_until(writer, COMMITS_WAIT);
    assert!(!commit.is_finished());
    commit
}

#[test]
fn with_zero_a_promotion_loses_no_acknowledged_commit_although_the_old_primary_runs_on() {
    let (mut regions, east) = start("bound-zero");
    let mut ledger = Ledger::prepare(&east, 1);
    regions.link.set_delay(Duration::from_millis(10));
    set_bound(&regions, WEST, &east, "0");
    let load = ledger.start(&east, 4);
    load.wait_for_progress(100, PATIENCE);

    regions.link.cut();
    regions[WEST].run("follower promote --accept-loss --skip-archive");
    let west = regions.add_writer(WEST);
    wait_until(&east, COMMITS_WAIT);
    load.ask_to_stop();
    east.stop(ShutdownMode::Fast).unwrap();
    ledger.finish(load);

    let mut session = sql::connect(&west.uri());
    ledger.check(&mut session);
    println!(
        "{} acknowledged, {} unknown, {} in the new primary",
        ledger.acknowledged.len(),
        ledger.unknown.len(),
        sql::value(&mut session, "SELECT count(*) FROM ledger")
    );
    sql::execute(&mut session, "INSERT INTO t VALUES (1)");
}

#[test]
fn with_a_time_commits_stop_and_all_lost_ones_lie_within_it() {
    const MAX_LOSS: Duration = Duration::from_secs(2);
    let (mut regions, east) = start("bound-time");
    set_bound(&regions, WEST, &east, "2s");
    let mut session = sql::connect(&east.uri());
    // Each commit becomes durable between the two moments.
    let load = thread::spawn(move || {
        let commits = (1..).map_while(|number| {
            let began = Instant::now();
            session
                .batch_execute(&format!("INSERT INTO t VALUES ({number})"))
                .ok()?;
            Some(began..Instant::now())
        });
        Vec::from_iter(commits)
    });
    wait_until(&east, "count(*) > 100 FROM t");

    regions.link.cut();
    wait_until(&east, COMMITS_WAIT);
    regions[WEST].run("follower promote --accept-loss --skip-archive");
    east.stop(ShutdownMode::Fast).unwrap();
    let commits = load.join().unwrap();
    let west = regions.add_writer(WEST);
    let kept: usize = sql::value(&mut sql::connect(&west.uri()), "SELECT count(*) FROM t")
        .parse()
        .unwrap();
    let lost = &commits[kept.min(commits.len())..];
    let spread = lost
        .last()
        .zip(lost.first())
        .map(|(last, first)| last.start.saturating_duration_since(first.end));
    println!(
        "{} acknowledged, {} lost within {spread:?}",
        commits.len(),
        lost.len()
    );
    assert!(spread.unwrap_or_default() < MAX_LOSS);
}

#[test]
fn restarts_do_not_widen_the_bound() {
    let (regions, east) = start("bound-restart");
    set_bound(&regions, WEST, &east, "1h");
    regions.link.cut();
    sql::execute(&mut sql::connect(&east.uri()), "INSERT INTO t VALUES (1)");
    east.kill_everything().unwrap();
    regions[EAST].start_server(&east);
    let commit = waiting_commit(&east);

    east.stop(ShutdownMode::Fast).unwrap();
    assert!(!commit.join().unwrap());
    let log = regions[EAST].cluster.server_log();
    assert!(
        log.contains("the shutdown does not wait for the follower") && log.contains("everything is durable")
    );
    regions[EAST].start_server(&east);
    let commit = waiting_commit(&east);
    regions.link.restore();
    assert!(commit.join().unwrap());
    wait_until(&east, "message = '' FROM quorum.volume");
}

#[test]
fn the_source_lifts_the_bound_alone_and_a_cut_link_then_delays_nothing() {
    let (regions, east) = start("bound-lift");
    set_bound(&regions, WEST, &east, "0");
    assert_eq!(regions[EAST].status()["bound"]["max_loss_seconds"], 0.0);
    regions.link.cut();
    let commit = waiting_commit(&east);
    wait_until(
        &east,
        "state = 'silent' AND lag_bytes > 0 AND lag_seconds > 0 FROM quorum.followers",
    );
    wait_for(
        "the status counts what the silent follower lacks",
        PATIENCE,
        || regions[EAST].status()["followers"][0]["lag_bytes"].as_u64() > Some(0),
    );

    regions[EAST].run("follower set --max-loss off");
    assert!(commit.join().unwrap());
    let mut session = sql::connect(&east.uri());
    for _ in 0..100 {
        sql::execute(&mut session, "INSERT INTO t VALUES (1)");
    }
    wait_until(&east, "max_loss IS NULL FROM quorum.followers");
    assert!(regions[EAST].status()["bound"].is_null());
}

#[test]
fn a_bound_needs_a_streaming_follower_and_is_not_inherited() {
    let (mut regions, east) = start("bound-refusals");
    assert!(
        regions[EAST]
            .refusal("follower set --max-loss 5s")
            .contains("is a primary")
    );
    for bad in ["soon", "2d", "1.5.s"] {
        let refusal = regions[WEST].refusal(&format!("follower set --max-loss {bad}"));
        assert!(refusal.contains("expected a time"), "{refusal}");
    }
    regions[WEST].end_relay(Signal::KILL);
    wait_for("the relay is silent", PATIENCE, || {
        let followers = &regions[EAST].status()["followers"];
        followers
            .as_array()
            .is_some_and(|all| all.iter().all(|one| one["state"] == "silent"))
    });
    assert!(
        regions[WEST]
            .refusal("follower set --max-loss 0")
            .contains("--force")
    );
    regions[WEST].run("follower set --max-loss 0 --force");
    let commit = waiting_commit(&east);

    regions[EAST].run("--volume shop volume clone --name copy");
    let copy = &regions[EAST].json("--volume copy follower status")[0];
    assert!(copy["role"] == "primary" && copy["bound"].is_null(), "{copy}");
    regions[WEST].start_relay();
    assert!(commit.join().unwrap());
}

#[test]
fn a_switchover_turns_the_bound_around_and_a_promotion_clears_it() {
    let (mut regions, east) = start("bound-switchover");
    let west = regions.add_replica(WEST);
    set_bound(&regions, WEST, &east, "0");
    wait_until(
        &west,
        "count(*) = 1 FROM quorum.followers WHERE name = 'shop' AND state = 'streaming'",
    );
    regions[WEST].wait_until_restorable();
    let output = regions.switch_over_to(WEST);
    let old_primary = regions[EAST].status()["volume"].as_str().unwrap().to_owned();
    assert!(
        output.contains(&format!("waits for the follower {old_primary}")),
        "{output}"
    );
    sql::execute(&mut sql::connect(&west.uri()), "INSERT INTO t VALUES (1)");
    wait_until(&east, "pg_is_in_recovery() AND count(*) = 1 FROM t");
    regions.link.cut();
    let commit = waiting_commit(&west);
    regions.link.restore();
    assert!(commit.join().unwrap());

    // The east's segments still have the bound from before the switchover.
    regions[EAST].wait_for_state("streaming");
    regions[EAST].run("follower promote --accept-loss --skip-archive");
    wait_until(&east, "NOT pg_is_in_recovery()");
    regions.link.cut();
    sql::execute(&mut sql::connect(&east.uri()), "INSERT INTO t VALUES (1)");
    assert!(is_true(&east, "count(max_loss) = 0 FROM quorum.followers"));
}
