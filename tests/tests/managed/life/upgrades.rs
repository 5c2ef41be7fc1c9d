//! Major upgrades of managed databases.

use std::time::Duration;

use api::{Access, Operation, OperationState};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::service::{Options, Service, TIMEOUT, connect, without_tls};
use pg_quorum_tests::wait_for;

use super::{operate, operation_of, with_both_versions};

const UPGRADE: [&str; 4] = ["upgrade", "shop", "--to=18", "--yes"];

fn start(name: &str) -> (Service, Access) {
    let service = Service::start_with(name, with_both_versions(Options::default()));
    let shop = service.create("shop", &["--postgres=15"]);
    (service, shop)
}

fn major(service: &Service, uri: &str) -> String {
    service.psql(uri, "SELECT current_setting('server_version_num')::int / 10000")
}

#[test]
fn an_upgrade_has_every_acknowledged_commit() {
    let (service, shop) = start("upgrade-database");
    service.run(&[
        "set",
        "shop",
        "work_mem=7MB",
        "shared_preload_libraries=pg_stat_statements",
        "--quota=3GB",
        "--replicas=1",
    ]);
    let uri = without_tls(&shop.uri);
    let mut ledger = Ledger::prepare_at(&service.supervisor.binaries, &uri, 1);
    service.psql(
        &uri,
        "CREATE TABLE unseen WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 9) n",
    );
    let load = ledger.start_at(&uri, 2);
    load.throttle(Duration::from_millis(20));
    let writer = service.writer("shop").postmaster();
    let rehearsal: Operation = service.database(&["upgrade", "shop", "--to=18", "--check"]);
    assert!(
        rehearsal.notes.concat().contains("unavailable for about"),
        "{rehearsal:?}"
    );
    assert_eq!(service.writer("shop").postmaster(), writer);
    assert!(service.refused(&UPGRADE[..3]).contains("--yes"));

    let former = operate(&service, &UPGRADE, Some("importing"))
        .former_state
        .unwrap()
        .to_string();
    load.wait_for_progress(10, TIMEOUT);
    ledger.finish(load);
    ledger.check(&mut connect(&uri));
    let facts = "SELECT current_setting('work_mem'), current_setting('pg_stat_statements.max'), current_setting('pg_quorum.allow_workers'), count(*) FROM pg_stats WHERE tablename = 'unseen'";
    assert_eq!(
        (major(&service, &uri), service.psql(&uri, facts)),
        ("18".into(), "7MB|5000|on|1".into())
    );
    assert_eq!(
        service.wait_for_replicas("shop", 1).layout.unwrap().quota_bytes,
        Some(3 << 30)
    );
    assert_eq!(major(&service, &shop.reader_uri), "18");
    assert!(service.refused(&UPGRADE).contains("expected a later version"));

    service.run(&["restore", "shop", "--from", &former, "--yes"]);
    assert_eq!(major(&service, &uri), "15");
}

#[test]
fn a_failed_or_canceled_upgrade_leaves_the_database_serving_and_a_branch_stays_held_back() {
    let (service, shop) = start("upgrade-failures");
    service.psql(&shop.uri, "CREATE TABLE t (p regproc)");
    let writer = service.writer("shop").postmaster();
    assert!(service.refused(&UPGRADE).contains("public.t.p"));
    assert_eq!(service.writer("shop").postmaster(), writer);

    service.psql(&shop.uri, "DROP TABLE t");
    service.run(&["upgrade", "shop", "--to=18", "--check"]);
    std::thread::scope(|scope| {
        let command = scope.spawn(|| service.refused(&UPGRADE));
        wait_for("pg_upgrade", TIMEOUT, || {
            operation_of(&service, "shop")
                .and_then(|it| it.progress)
                .is_some_and(|it| it.contains("pg_upgrade"))
        });
        assert_eq!(
            service.database::<Operation>(&["cancel", "shop"]).state,
            OperationState::Canceled
        );
        assert!(command.join().unwrap().contains("is unchanged"));
    });
    assert_eq!(major(&service, &shop.uri), "15");
    wait_for("no other volume and no other server", TIMEOUT, || {
        service
            .cluster
            .nodes
            .iter()
            .all(|node| node.segment_dirs().len() == 1)
            && service.supervisor.servers().len() == 1
    });

    let branch: Access = service.database(&["branch", "shop", "branch"]);
    service.run(&["upgrade", "branch", "--to=18", "--yes"]);
    assert_eq!(service.psql(&branch.uri, "SHOW pg_quorum.allow_workers"), "off");
}

#[test]
fn a_database_keeps_its_shares_through_an_upgrade_an_import_and_an_undeletion() {
    let options = Options {
        archive: true,
        ..Options::default()
    };
    let service = Service::start_with("life-shares", with_both_versions(options));
    let shop = service.create("shop", &["--postgres=15", "--shares=2"]);
    let uri = without_tls(&shop.uri);
    let mut ledger = Ledger::prepare_at(&service.supervisor.binaries, &uri, 1);
    let dump = service.directory().join("dump").display().to_string();
    let steps: [&[&[&str]]; 3] = [
        &[&UPGRADE],
        &[
            &["export", "shop", "--to", &dump],
            &["import", "shop", "--from", &dump, "--yes"],
        ],
        &[&["delete", "shop", "--yes"], &["undelete", "shop"]],
    ];
    for commands in steps {
        let load = ledger.start_at(&uri, 2);
        load.wait_for_progress(10, TIMEOUT);
        ledger.finish(load);
        for command in commands {
            service.run(command);
        }
        ledger.check(&mut connect(&uri));
        assert_eq!(
            service.show("shop").layout.unwrap().share_count,
            2,
            "{commands:?}"
        );
    }
    assert_eq!(major(&service, &uri), "18");
}
