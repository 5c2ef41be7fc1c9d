//! Databases that come back: from the archive, on the same nodes or on new ones, and from three copies.

use api::{Access, ArchivedDatabase, Operation};
use pg_quorum_tests::service::{Options, Service};

use super::await_answer;
use super::operations::{assert_refused, await_volumes, names};

/// The nodes keep their usual delay, which is longer than these tests wait.
fn archiving(name: &str) -> Service {
    Service::start_with(
        name,
        Options {
            archive: true,
            ..Options::default()
        },
    )
}

#[test]
fn undelete_needs_only_archive_and_keys() {
    let mut service = archiving("undelete");
    let shop = service.create("shop", &["--allow=127.0.0.1", "--quota=3GB"]);
    service.run(&["set", "shop", "work_mem=7MB"]);
    service.psql(&shop.uri, "CREATE TABLE t AS SELECT 1 n");
    let policy = service.show("shop").policy;
    service.run(&["delete", "shop", "--yes"]);
    let deleted: Vec<ArchivedDatabase> = service.database(&["list", "--deleted"]);
    assert!(
        matches!(&deleted[..], [only] if only.volume == shop.volume && !only.is_lost),
        "{deleted:?}"
    );
    assert_refused(&service, &["undelete", "shp"], "list --deleted");

    let assert_is_back = |service: &Service, rows: &str| {
        assert_eq!(service.database::<Access>(&["uri", "shop"]).uri, shop.uri);
        await_answer(service, &shop.uri);
        assert_eq!(
            service.psql(&shop.uri, "SELECT sum(n), current_setting('work_mem') FROM t"),
            format!("{rows}|7MB")
        );
        let shown = service.show("shop");
        assert_eq!(
            (&shown.policy, shown.layout.unwrap().quota_bytes),
            (&policy, Some(3 << 30))
        );
    };
    service.run(&["undelete", "shop"]);
    assert_is_back(&service, "1");
    assert_refused(&service, &["undelete", "shop"], "already exists");
    service.create("gone", &[]);
    service.run(&["delete", "gone", "--yes"]);
    service.psql(&shop.uri, "INSERT INTO t VALUES (2)");
    // It also gives the archive the last commit.
    let drill: Operation = service.database(&["drill", "shop"]);
    assert!(drill.notes.concat().contains("pg_amcheck found nothing"));
    await_volumes(&service, 1);

    service.supervisor.discard().unwrap();
    std::fs::remove_dir_all(service.supervisor.process().data).unwrap();
    (0..6).for_each(|node| service.cluster.kill_node(node));
    for node in 0..6 {
        std::fs::remove_dir_all(service.cluster.nodes[node].data()).unwrap();
        service.cluster.start_node(node);
    }
    service.start_supervisor();
    assert_refused(&service, &["create", "shop"], "database undelete shop");
    let rebuilt: Vec<Operation> = service.database(&["rebuild", "--all"]);
    assert_eq!(rebuilt.len(), 1);
    service.kill_gateway(0);
    service.start_gateway(0);
    assert_is_back(&service, "3");
    service.create("gone", &[]);
    await_volumes(&service, 2);
    assert_eq!(names(&service), ["gone", "shop"]);
}

mod long {
    use super::*;

    #[test]
    fn an_undeletion_finds_a_time_in_the_volume_that_served_then_and_a_new_name_gets_a_new_password() {
        let service = archiving("undelete-time");
        let shop = service.create("shop", &[]);
        service.psql(&shop.uri, "CREATE TABLE t AS SELECT 1 n");
        service.run(&["drill", "shop"]);
        let then = service.psql(&shop.uri, "SELECT to_json(clock_timestamp()) #>> '{}'");
        service.psql(&shop.uri, "UPDATE t SET n = 2");
        service.run(&["restore", "shop", "--time=now", "--keep=0", "--yes"]);
        service.run(&["delete", "shop", "--yes"]);
        await_volumes(&service, 0);
        service.run(&["undelete", "past", "--from=shop", "--time", &then]);
        let past: Access = service.database(&["uri", "past"]);
        assert_eq!(service.psql(&past.uri, "TABLE t"), "1");
        assert!(
            service
                .try_psql(&shop.uri.replace("app.shop", "app.past"), "SELECT")
                .is_err()
        );
    }

    #[test]
    fn a_database_is_rebuilt_from_three_copies_with_the_token_alone() {
        let mut service = Service::start_with(
            "rebuild-database",
            Options {
                spare_nodes: 3,
                ..Options::default()
            },
        );
        let shop = service.create("shop", &[]);
        service.psql(&shop.uri, "CREATE TABLE t AS SELECT 1 n");
        assert_refused(&service, &["rebuild", "shop", "--yes"], "needs no rebuild");
        for zone in ["az1", "az2", "az3"] {
            let has_copy = |node: &usize| !service.cluster.nodes[*node].segment_dirs().is_empty();
            let lost = service.cluster.zone(zone).into_iter().find(has_copy).unwrap();
            service.cluster.kill_node(lost);
        }
        assert_refused(&service, &["rebuild", "--all"], "--yes");
        service.run(&["rebuild", "--all", "--yes"]);
        await_answer(&service, &shop.uri);
        assert_eq!(service.psql(&shop.uri, "UPDATE t SET n = n + 1 RETURNING n"), "2");
    }
}
