//! A promotion says what it loses, and loses nothing if the source answers.

use pg_quorum_tests::regions::{EAST, Regions, WEST, is_true, wait_until};
use pg_quorum_tests::sql;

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

    let output = regions[WEST].run("follower promote --accept-loss");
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
