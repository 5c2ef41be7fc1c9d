//! A promotion and a rejoin, with only each supervisor's token.

use api::{Access, ArchivedDatabase, Operation, RelayState};
use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

use super::{Regions, operate, with_both_versions};

fn await_rows(service: &Service, uri: &str, rows: &str) {
    wait_for(rows, TIMEOUT, || {
        service
            .try_psql(uri, "SELECT string_agg(n::text, ',' ORDER BY n) FROM t")
            .is_ok_and(|found| found == rows)
    });
}

#[test]
fn a_rejoin_keeps_the_uri_and_the_commits_that_a_promotion_has_lost() {
    let Regions { west, east } = &mut Regions::start("life-regions", with_both_versions);
    let shop = east.create("shop", &["--allow=127.0.0.1"]);
    let now = "SELECT to_json(clock_timestamp()) #>> '{}'";
    let before_fork = east.psql(&shop.uri, now);
    east.psql(&shop.uri, "CREATE TABLE t AS SELECT 1 n");
    assert!(west.refused(&["follow", "shp"]).contains("has no database shp"));
    assert!(
        west.refused(&["follow", "shop", "--region=north"])
            .contains("east")
    );
    assert!(
        east.refused(&["switchover", "shop"])
            .contains("is the primary here")
    );
    west.run(&["follow", "shop"]);
    let follower: Access = west.database(&["uri", "shop"]);
    assert_eq!(
        west.database::<Vec<ArchivedDatabase>>(&["list", "--deleted"])
            .len(),
        0
    );
    assert_eq!(west.show("shop").policy, east.show("shop").policy);
    await_rows(west, &follower.reader_uri, "1");

    west.kill_supervisor();
    east.psql(&shop.uri, "INSERT INTO t VALUES (2)");
    east.supervisor.discard().unwrap();
    (0..6).for_each(|node| east.cluster.kill_node(node));
    west.start_supervisor();
    assert!(west.refused(&["switchover", "shop"]).contains("promote"));
    assert!(west.refused(&["promote", "shop"]).contains("--yes"));
    let promotion = operate(
        west,
        &["promote", "shop", "--skip-archive", "--yes"],
        Some("exchanging"),
    );
    assert!(
        promotion.notes.concat().contains("database rejoin shop"),
        "{promotion:?}"
    );
    west.psql(&follower.uri, "INSERT INTO t VALUES (3)");
    let after_fork = west.psql(&follower.uri, now);

    (0..6).for_each(|node| east.cluster.start_node(node));
    east.start_supervisor();
    east.start_gateway(0);
    let rejoin: Operation = operate(east, &["rejoin", "shop", "--yes"], Some("fencing"));
    assert_eq!(east.database::<Access>(&["uri", "shop"]).uri, shop.uri);
    await_rows(east, &shop.reader_uri, "1,3");
    let lost: Access = east.database(&["branch", rejoin.former_state.unwrap().as_str(), "lost"]);
    await_rows(east, &lost.uri, "1,2");
    west.wait_until(
        "shop",
        "one streaming follower",
        |it| matches!(&it.regions.followers[..], [only] if only.relay.state == RelayState::Streaming),
    );

    east.run(&["switchover", "shop"]);
    east.psql(&shop.uri, "INSERT INTO t VALUES (4)");
    await_rows(west, &follower.reader_uri, "1,3,4");

    let past: Access = east.database(&["branch", "shop", "past", "--time", &after_fork]);
    await_rows(east, &past.uri, "1,3");
    let refusal = east.refused(&["branch", "shop", "early", "--time", &before_fork]);
    assert!(refusal.contains(&format!("--from {}", shop.volume)), "{refusal}");
}
