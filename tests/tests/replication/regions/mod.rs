//! Followers in a second region: their relays and replicas, switchovers, promotions and rejoins.

mod bound;
mod doctor;
mod figures;
mod promotions;
mod rejoins;
mod relays;
mod replicas;
mod seeds;
mod service;
mod switchovers;

use pg_quorum_tests::regions::{EAST, Regions, WEST, wait_until};
use pg_quorum_tests::sql;

#[test]
fn a_far_replica_shows_commits_and_becomes_the_writer_in_a_switchover() {
    let mut regions = Regions::start("regions");
    let (east, west) = (regions[EAST].servers[0].clone(), regions.add_replica(WEST));
    sql::execute(&mut sql::connect(&east.uri()), "CREATE TABLE t AS SELECT 1 AS a");
    wait_until(&west, "sum(a) = 1 FROM t");
    assert!(
        regions[EAST]
            .refusal("follower switchover")
            .contains("has never been a follower")
    );

    regions[WEST].wait_until_restorable();
    let output = regions.switch_over_to(WEST);
    assert!(output.contains("Nothing was lost"), "{output}");
    sql::execute(&mut sql::connect(&west.uri()), "INSERT INTO t VALUES (2)");
    wait_until(&east, "pg_is_in_recovery() AND sum(a) = 3 FROM t");
    assert_eq!(regions[EAST].status()["role"], "follower");
    let repeated = regions.switch_over_to(WEST);
    assert!(
        repeated.contains("no role was changed") && !repeated.contains("Nothing was lost"),
        "{repeated}"
    );
}
