//! Tests that wait for lifetimes, timeouts or the archive.

use std::fs::File;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use api::{Access, CopyState, State};
use deployment::capture;
use pg_quorum_tests::service::{Options, Service, TIMEOUT, connect, flags};
use pg_quorum_tests::{sql, wait_for};
use serde_json::Value;
use uuid::Uuid;

use crate::catalog::support::{
    closing_soon, create_sleeper, failed_checks, names, now, rows, segments, storage, wait_until_closed,
};

/// Commits the row 2, and waits until all nodes have turned it into pages.
fn write_pages(service: &Service, shop: &Access) {
    service.psql(&shop.uri, "INSERT INTO t VALUES (2)");
    let end = service
        .psql(&shop.uri, "SELECT pg_current_wal_flush_lsn() - '0/0'")
        .parse()
        .ok();
    let mut status = service.quorumctl_for(shop.volume);
    status.args(["--json", "node", "status"]);
    wait_for("new pages", TIMEOUT, || {
        let nodes: Vec<Value> =
            serde_json::from_str(&capture(&mut status).expect("the status")).expect("JSON");
        nodes.iter().all(|node| node["applied_lsn"].as_u64() >= end)
    });
}

#[test]
fn a_time_that_the_nodes_no_longer_keep_is_restored_from_the_archive() {
    restore_from_archive(false);
}

#[test]
fn a_branch_with_shares_borrows_its_files_and_is_restored_without_its_original() {
    let options = Options {
        archive: true,
        ..closing_soon(&[
            "--database-backtrack-seconds=0",
            "--archive-delay=1",
            "--archive-snapshot-seconds=1",
        ])
    };
    let service = Service::start_with("catalog-loans", options);
    let folder = service.directory().join("archive");
    let run = |access: &Access, arguments: &str| {
        let mut command = service.quorumctl_for(access.volume);
        capture(command.args(arguments.split_whitespace())).expect(arguments)
    };
    let stored = |access: &Access| {
        let mut du = Command::new("du");
        du.args(["-sb", "--exclude=wal"]);
        let text = capture(du.arg(folder.join(access.volume.to_string()))).expect("du");
        text.split_whitespace().next().unwrap().parse::<u64>().unwrap()
    };
    let shop = service.create("shop", &["--shares=2", "--sleep-after=1s"]);
    let mut digest = "SELECT ''".to_owned();
    // Several tables, so that each share gets some.
    for table in 0..8 {
        let rows = "SELECT md5(n::text) FROM generate_series(1, 50000) n";
        service.psql(&shop.uri, &format!("CREATE TABLE t{table} AS {rows}"));
        digest += &format!(" || (SELECT md5(string_agg(md5, '' ORDER BY md5)) FROM t{table})");
    }
    service.psql(&shop.uri, "CREATE TABLE t AS SELECT 1 AS n");
    let expected = service.psql(&shop.uri, &digest);
    service.wait_for_state("shop", State::Sleeping);
    wait_until_closed(&service, "shop");

    let staging: Access = service.database(&["branch", "shop", "staging"]);
    run(&staging, "archive status --wait 2min");
    assert_eq!(rows(&service, &staging), "{1}");
    let (original, own) = (stored(&shop), stored(&staging));
    assert!(4 * own < original, "{own} bytes beside {original}");

    service.run(&["delete", "shop", "--yes"]);
    run(
        &shop,
        &format!("archive delete --from {} --yes", folder.display()),
    );
    let before = now();
    write_pages(&service, &staging);
    run(&staging, "archive verify");
    let restored: Access = service.database(&["branch", "staging", "then", "--time", &before]);
    assert_eq!(rows(&service, &restored), "{1}");
    assert_eq!(service.psql(&restored.uri, &digest), expected);
}

#[test]
fn a_restore_needs_no_tls() {
    restore_from_archive(true);
}

fn restore_from_archive(plain: bool) {
    let options = Options {
        plain,
        archive: true,
        ..closing_soon(&["--database-backtrack-seconds=0", "--archive-delay=1"])
    };
    let service = Service::start_with("catalog-archive", options);
    let shop = create_sleeper(&service, "shop");
    wait_until_closed(&service, "shop");
    assert_eq!(
        failed_checks(&service),
        Vec::from_iter(plain.then_some("isolation"))
    );
    let asleep = now();
    write_pages(&service, &shop);
    capture(
        service
            .quorumctl_for(shop.volume)
            .args(["volume", "clone", "--time", &asleep]),
    )
    .expect_err("no clone");
    let message = service.refused(&["branch", "shop", "then", "--time", "2001-01-01 00:00+00"]);
    assert!(
        message.contains("cannot go back") && message.contains("earliest possible"),
        "{message}"
    );
    assert_eq!(segments(&service), [1; 6]);
    let branch = service.database(&["branch", "shop", "then", "--time", &asleep]);
    assert_eq!([rows(&service, &branch), rows(&service, &shop)], ["{1}", "{1,2}"]);
    service.run(&["restore", "shop", "--time", &asleep, "--yes"]);
    assert_eq!(rows(&service, &shop), "{1}");
    comes_back_from_the_archive(&service, &shop);
}

/// By now, the database has another volume than that with which its name first came into the archive.
fn comes_back_from_the_archive(service: &Service, shop: &Access) {
    service.run(&["set", "shop", "--allow=127.0.0.1"]);
    service.psql(&shop.uri, "INSERT INTO t VALUES (3)");
    let before = service.show("shop");
    capture(
        service
            .quorumctl_for(before.volume)
            .args(["archive", "status", "--wait=2min"]),
    )
    .unwrap();
    service.run(&["delete", "shop", "--yes"]);
    let mut restore = service.cluster.quorumctl();
    restore.args(["volume", "restore", "--volume=shop", "--name=shop", "--from"]);
    capture(restore.arg(service.directory().join("archive"))).unwrap();
    let adopted: Access = service.database(&["adopt", "shop"]);
    assert_eq!(adopted.uri, shop.uri);
    assert_eq!(rows(service, shop), "{1,3}");
    assert_eq!(service.show("shop").policy, before.policy);
}

#[test]
fn nodes_keep_the_last_hour_of_a_database_without_an_archive_or_tls() {
    let service = Service::start_with(
        "catalog-backtrack",
        Options {
            plain: true,
            ..closing_soon(&[])
        },
    );
    let (shop, asleep) = (create_sleeper(&service, "shop"), now());
    write_pages(&service, &shop);
    wait_until_closed(&service, "shop");
    let branch = service.database(&["branch", "shop", "then", "--time", &asleep]);
    assert_eq!(rows(&service, &branch), "{1}");
}

#[test]
fn a_sleep_and_a_session_outlast_their_tokens_and_certificates() {
    const LIFETIME: Duration = Duration::from_secs(20);
    let supervisor_flags = vec![format!("--token-lifetime={}s", LIFETIME.as_secs())];
    let service = Service::start_with(
        "catalog-tokens",
        Options {
            supervisor_flags,
            ..Options::default()
        },
    );
    let sleeper = create_sleeper(&service, "sleeper");
    let busy: Access = service.database(&["branch", "sleeper", "busy"]);
    let (mut session, began) = (connect(&busy.uri), Instant::now());
    wait_for("the first credentials to expire", TIMEOUT, || {
        let have_expired = began.elapsed() > LIFETIME;
        sql::execute(&mut session, "UPDATE t SET n = 2");
        have_expired
    });
    assert_eq!(failed_checks(&service), ["archive"; 2]);
    assert_eq!([rows(&service, &sleeper), rows(&service, &busy)], ["{1}", "{2}"]);
}

#[test]
fn a_spare_replaces_a_sleepers_silent_node_and_a_deletion_is_finished_when_it_returns() {
    let options = Options {
        spare_nodes: 1,
        supervisor_flags: flags(&["--replace-after=5s"]),
        ..closing_soon(&[])
    };
    let mut service = Service::start_with("catalog-spare", options);
    let shop = create_sleeper(&service, "shop");
    let name = storage(&service, "shop").copies.remove(0).node;
    let lost = service
        .cluster
        .nodes
        .iter()
        .position(|node| node.name == name)
        .expect("a member");
    service.cluster.kill_node(lost);
    wait_for("a silent copy", TIMEOUT, || {
        storage(&service, "shop")
            .copies
            .iter()
            .any(|copy| copy.state == CopyState::Unreachable)
    });
    wait_until_closed(&service, "shop");
    assert_eq!(service.show("shop").state, State::Sleeping);
    assert_eq!(rows(&service, &shop), "{1}");

    service.run(&["delete", "shop", "--yes"]);
    service.kill_supervisor();
    service.cluster.start_node(lost);
    assert_eq!(segments(&service)[lost], 1);
    service.start_supervisor();
    wait_for("no segment", TIMEOUT, || segments(&service) == [0; 7]);
    assert_eq!(names(&service), Ok(Vec::new()));
}

#[test]
fn a_creation_that_is_killed_before_its_record_is_saved_can_be_repeated() {
    let service = Service::start("catalog-killed");
    for (count, arguments) in [(1, &["create", "shop"][..]), (2, &["branch", "shop", "staging"])] {
        let mut first = service
            .quorumctl()
            .arg("database")
            .args(arguments)
            .stderr(Stdio::null())
            .spawn()
            .expect("run quorumctl");
        while !segments(&service).contains(&count) {
            assert_eq!(first.try_wait().expect("its status"), None);
            std::thread::sleep(Duration::from_millis(1));
        }
        service.kill_supervisor();
        service.start_supervisor();
        first.wait().expect("its end");
        let access: Access = service.database(arguments);
        assert_eq!(service.psql(&access.uri, "SELECT 1"), "1");
    }
    assert_eq!(names(&service).unwrap(), ["shop", "staging"]);
}

#[test]
fn unused_tokens_of_volumes_that_are_not_here_are_removed() {
    let service = Service::start("catalog-tokens");
    let shop = create_sleeper(&service, "shop");
    service.kill_supervisor();
    let directory = service.supervisor.process().data.join("credentials");
    #[expect(clippy::disallowed_methods, reason = "files have the wall clock's times")]
    let now = SystemTime::now();
    let [own, old, recent] = [
        (shop.volume, 48),
        (Uuid::from_u128(1), 48),
        (Uuid::from_u128(2), 12),
    ]
    .map(|(volume, hours)| {
        let path = directory.join(format!("{volume}.token"));
        let file = File::options().append(true).create(true).open(&path).unwrap();
        file.set_modified(now - Duration::from_hours(hours)).unwrap();
        path
    });
    service.start_supervisor();
    wait_for("the old token's removal", TIMEOUT, || !old.exists());
    assert_eq!(names(&service).unwrap(), ["shop"]);
    assert!(own.exists() && recent.exists());
    assert_eq!(rows(&service, &shop), "{1}");
}
