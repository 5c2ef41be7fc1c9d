//! A promotion says what it loses, and loses nothing if the source answers.

use pg_quorum_tests::regions::{EAST, PATIENCE, Regions, WEST, is_true, wait_until};
use pg_quorum_tests::{sql, wait_for};

const SETUP: &str =
    "CREATE TABLE t AS SELECT 1 AS a; SELECT pg_create_physical_replication_slot('reader', true)";

#[test]
fn a_promotion_behind_a_cut_link_says_what_it_loses() {
    let mut regions = Regions::start("promotion");
    let (east, west) = (regions[EAST].servers[0].clone(), regions.add_replica(WEST));
    let mut session = sql::connect(&east.uri());
    SETUP
        .split(';')
        .for_each(|statement| sql::execute(&mut session, statement));
    wait_until(&west, "sum(a) = 1 FROM t");
    regions.link.cut();
    sql::execute(&mut session, "INSERT INTO t VALUES (10)");
    regions[WEST].wait_for_state("disconnected");
    assert!(
        regions[WEST]
            .refusal("follower promote")
            .contains("--accept-loss")
    );
    assert!(is_true(&west, "pg_is_in_recovery()"));

    let output = regions[WEST].run("follower promote --accept-loss --skip-archive");
    for fact in [
        "The last transaction that is kept ended at 20",
        "when it was last heard",
        "NOT FENCED",
        "is the writer",
    ] {
        assert!(output.contains(fact), "{output}");
    }
    wait_until(&west, "NOT pg_is_in_recovery() AND sum(a) = 1 FROM t");
    assert!(is_true(&west, "count(*) = 0 FROM pg_replication_slots"));
    assert!(
        regions[WEST]
            .run("follower promote --accept-loss")
            .contains("NOT FENCED")
    );
}

#[test]
fn a_promotion_that_reaches_the_source_fences_it_and_loses_nothing() {
    let mut regions = Regions::start("fenced-promotion");
    let east = regions[EAST].servers[0].clone();
    regions[WEST].end_relay(deployment::Signal::KILL);
    let mut session = sql::connect(&east.uri());
    SETUP
        .split(';')
        .for_each(|statement| sql::execute(&mut session, statement));
    let outcome = regions[WEST].json("follower promote --accept-loss");
    assert!(
        outcome["primary_since"].is_string() && outcome["loss"].is_null(),
        "{outcome}"
    );
    assert!(session.batch_execute("INSERT INTO t VALUES (10)").is_err());

    let west = regions.add_writer(WEST);
    assert!(is_true(&west, "count(*) = 1 FROM pg_replication_slots"));
    sql::execute(&mut sql::connect(&west.uri()), "INSERT INTO t VALUES (2)");
    wait_until(&east, "pg_is_in_recovery() AND sum(a) = 3 FROM t");
}

#[test]
fn a_follower_that_was_away_is_not_cloned_at_a_later_time_and_is_promoted_with_the_archived_log() {
    let mut regions = Regions::start("archived-promotion");
    let east = regions[EAST].servers[0].clone();
    regions.link.cut();
    regions[WEST].wait_for_state("disconnected");
    let mut session = sql::connect(&east.uri());
    sql::execute(
        &mut session,
        "CREATE TABLE t AS SELECT generate_series(1, 50000) AS a",
    );
    let time = sql::value(
        &mut session,
        "SELECT to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"')",
    );
    regions[EAST].run("--volume shop archive status --wait 3min");
    east.kill_everything().expect("kill the writer");

    regions[WEST].wait_until_restorable();
    for verb in ["clone", "restore"] {
        let refusal = regions[WEST].refusal(&format!("--volume shop volume {verb} --time {time}"));
        assert!(refusal.contains("may lack commits"), "{refusal}");
    }
    regions[WEST].run("follower promote --accept-loss");
    assert!(is_true(&regions.add_writer(WEST), "count(*) = 50000 FROM t"));
    let findings = regions[WEST].json("doctor").to_string();
    assert!(
        findings.contains("has not been heard since the promotion"),
        "{findings}"
    );
}

#[test]
fn a_source_misses_its_follower_after_a_restart_until_that_is_removed() {
    let mut regions = Regions::start("missed-follower");
    let follower = regions[WEST].status()["volume"]
        .as_str()
        .expect("a UUID")
        .to_owned();
    let config = client::ClientConfig::parse(&regions[EAST].nodes()).expect("addresses");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    wait_for("the relay has entered its follower", PATIENCE, || {
        runtime
            .block_on(client::known_followers(&config))
            .is_ok_and(|known| known.len() == 1)
    });
    let remove = format!("follower remove {follower}");
    assert!(regions[EAST].refusal(&remove).contains("is running"));
    regions[WEST].end_relay(deployment::Signal::KILL);
    regions[EAST].servers[0]
        .kill_everything()
        .expect("kill the writer");
    (0..6).for_each(|node| regions[EAST].cluster.kill_node(node));
    (0..6).for_each(|node| regions[EAST].cluster.start_node(node));

    assert_eq!(regions[EAST].status()["followers"][0]["state"], "silent");
    let is_missed = |regions: &Regions| regions[EAST].json("doctor").to_string().contains(&follower);
    assert!(is_missed(&regions));
    assert!(regions[EAST].run(&remove).contains("has forgotten"));
    wait_for("all nodes have forgotten it", PATIENCE, || !is_missed(&regions));
}
