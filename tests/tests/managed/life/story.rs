//! In, undone, upgraded, to another region, deleted, back, and out, with one URI and one ledger.

use std::time::Duration;

use api::{Access, Role};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::service::{TIMEOUT, connect, without_tls};
use pg_quorum_tests::sql;
use pg_quorum_tests::stock::Stock;
use types::PgMajor;

use super::{Regions, operate, with_both_versions};

fn under_load(ledger: &mut Ledger, uri: &str, work: impl FnOnce()) {
    let load = ledger.start_at(uri, 2);
    load.throttle(Duration::from_millis(20));
    load.wait_for_progress(10, TIMEOUT);
    work();
    load.wait_for_progress(10, TIMEOUT);
    ledger.finish(load);
}

fn live(name: &str, kills: bool) {
    let Regions { west, east } = &Regions::start(name, with_both_versions);
    let at = |step| kills.then_some(step);
    let old = Stock::start(east, "source", PgMajor::V15);
    let source = old.add_tenant("tenant", "REPLICATION");
    let mut ledger = Ledger::prepare_at(&old.0.binaries, &source, 1);

    under_load(&mut ledger, &source, || {
        operate(
            east,
            &["import", "shop", "--from", &source, "--follow", "--postgres=15"],
            at("copying the"),
        );
    });
    operate(
        east,
        &["cutover", "shop"],
        at("copying sequences|comparing|trying the new"),
    );
    let shop: Access = east.database(&["uri", "shop"]);
    let (near, far) = (east.gateways[0].address(), west.gateways[0].address());
    let uri = &without_tls(&shop.uri.replace(&near, &format!("{near},{far}")));
    let check = |ledger: &Ledger| ledger.check(&mut connect(uri));
    check(&ledger);

    under_load(&mut ledger, uri, || {});
    let before = east.psql(uri, "SELECT to_json(clock_timestamp()) #>> '{}'");
    east.psql(uri, "DROP TABLE pgbench_accounts");
    operate(
        east,
        &["restore", "shop", "--time", &before, "--keep=0", "--yes"],
        at("trying the new"),
    );
    check(&ledger);

    under_load(&mut ledger, uri, || {
        operate(
            east,
            &["upgrade", "shop", "--to=18", "--keep=0", "--yes"],
            at("pg_upgrade"),
        );
    });
    assert!(east.psql(uri, "SHOW server_version").starts_with("18."));
    check(&ledger);

    under_load(&mut ledger, uri, || {
        operate(west, &["follow", "shop"], at("restor"));
        assert!(
            east.refused(&["restore", "shop", "--time=now", "--yes"])
                .contains("follows database shop")
        );
        operate(west, &["switchover", "shop"], at("exchanging"));
    });
    east.wait_until("shop", "a follower", |it| it.regions.role == Role::Follower);
    check(&ledger);

    east.run(&["delete", "shop", "--yes"]);
    // Unlike the ledger's driver, libpq tries the next host only after certain errors.
    assert_eq!(east.psql(uri, "SELECT 1"), "1");
    under_load(&mut ledger, uri, || {});
    west.run(&["delete", "shop", "--yes"]);
    operate(west, &["undelete", "shop", "--yes"], at("trying the new"));
    assert_eq!(
        west.database::<Access>(&["uri", "shop"]).uri,
        shop.uri.replace(&near, &far)
    );
    under_load(&mut ledger, uri, || {});
    check(&ledger);

    let new = Stock::start(east, "target", PgMajor::V18);
    let target = new.add_tenant("home", "SUPERUSER");
    operate(west, &["export", "shop", "--to", &target], at("copying the"));
    ledger.check(&mut sql::connect(&target));
    println!(
        "all {} acknowledged transactions have come through",
        ledger.acknowledged.len()
    );
}

#[test]
fn a_database_keeps_its_uri_and_its_commits_for_life() {
    live("life", false);
}

#[test]
fn it_does_so_although_the_supervisor_is_killed_in_each_operation() {
    live("life-kills", true);
}
