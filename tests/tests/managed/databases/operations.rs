//! Restores, resets and renames, protection and expiry.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::{Access, DatabaseDetails, Operation, OperationState, Plan, State};
use deployment::capture;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::service::{Options, Service, TIMEOUT, flags};
use pg_quorum_tests::wait_for;

use crate::databases::await_answer;

const NOW: &str = "SELECT to_json(clock_timestamp()) #>> '{}'";

fn details(service: &Service, name: &str) -> DatabaseDetails {
    service.database(&["show", name])
}

pub(super) fn names(service: &Service) -> Vec<String> {
    let all: Vec<DatabaseDetails> = service.database(&["list"]);
    all.iter().map(|it| it.database.name.to_string()).collect()
}

/// Runs a restore or a reset, and returns the name of the former state.
#[track_caller]
fn replace(service: &Service, arguments: &[&str]) -> String {
    let operation: Operation = service.database(&[arguments, &["--yes"]].concat());
    assert_eq!(operation.state, OperationState::Succeeded);
    operation.former_state.expect("a former state").to_string()
}

pub(super) fn await_volumes(service: &Service, count: usize) {
    wait_for(&format!("{count} volumes"), TIMEOUT, || {
        let mut nodes = service.cluster.nodes.iter();
        nodes.all(|node| node.segment_dirs().len() == count)
    });
}

#[track_caller]
pub(super) fn assert_refused(service: &Service, arguments: &[&str], words: &str) {
    let message = service.refused(arguments);
    assert!(message.contains(words), "{arguments:?}: {message}");
}

#[test]
fn a_restore_keeps_the_uri_revives_no_access_and_can_be_undone() {
    let service = Service::start("restore-in-place");
    let first = service.create("shop", &[]);
    service.psql(&first.uri, "CREATE TABLE t AS SELECT 1 n");
    let before = service.psql(&first.uri, NOW);
    service.psql(&first.uri, "UPDATE t SET n = 2");
    let between = service.psql(&first.uri, NOW);
    service.psql(&first.uri, "DROP TABLE t; CREATE TABLE later ()");
    service.run(&["set", "shop", "work_mem=9MB", "--allow=127.0.0.1", "--quota=3GB"]);
    let shop: Access = service.database(&["reset-password", "shop"]);
    let shown = service.show("shop");

    let plan: Plan = service.database(&["restore", "shop", "--time", &before, "--check"]);
    assert!(plan.effects.concat().contains("replication slots are gone"));
    assert_refused(&service, &["restore", "shop", "--time", &before], "--yes");
    assert_refused(
        &service,
        &["restore", "shop", "--from=shop", "--yes"],
        "needs a time",
    );
    assert_refused(&service, &["reset", "shop", "--yes"], "not a branch");
    service.psql(&shop.uri, "TABLE later");

    let former = replace(&service, &["restore", "shop", "--time", &before]);
    let facts = "SELECT n, to_regclass('later') IS NULL, current_setting('work_mem') FROM t";
    assert_eq!(service.psql(&shop.uri, facts), "1|t|9MB");
    assert_eq!(service.database::<Access>(&["uri", "shop"]).uri, shop.uri);
    let denial = service.try_psql(&first.uri, "SELECT").unwrap_err();
    assert!(denial.contains("password authentication failed"), "{denial}");
    let restored = service.show("shop");
    assert_eq!((&restored.policy, &restored.origin), (&shown.policy, &None));
    assert_eq!(restored.layout.unwrap().quota_bytes, Some(3 << 30));
    let volumes = capture(
        service
            .quorumctl_for(restored.volume)
            .args(["--json", "volume", "show"]),
    )
    .unwrap();
    assert!(volumes.contains(r#""shop""#), "{volumes}");

    let kept = details(&service, &former);
    assert_eq!(
        (kept.database.volume, kept.database.state),
        (shop.volume, State::Stopped)
    );
    let until_ms = kept.lifecycle.former_state.unwrap().until_ms;
    assert_eq!(kept.lifecycle.expires_at_ms, Some(until_ms + 7 * 86_400_000));
    assert_refused(&service, &["start", &former], "does not run again");

    // The new volume has nothing of this time.
    let copy: Access = service.database(&["branch", "shop", "copy", "--time", &between]);
    assert_eq!(service.psql(&copy.uri, "TABLE t"), "2");
    let undone = replace(&service, &["restore", "shop", "--from", &former]);
    service.psql(&shop.uri, "TABLE later");
    replace(&service, &["restore", "shop", "--time", &between]);
    assert_eq!(service.psql(&shop.uri, "TABLE t"), "2");
    service.run(&["delete", &undone, "--yes"]);
    assert_refused(
        &service,
        &["restore", "shop", "--time", &between, "--yes"],
        "is deleted",
    );
}

#[test]
fn a_reset_brings_the_present_data_of_the_original_but_none_of_its_access() {
    let service = Service::start("reset");
    let shop = service.create("shop", &[]);
    service.psql(&shop.uri, "CREATE TABLE t AS SELECT 1 n");
    let staging: Access = service.database(&["branch", "shop", "staging", "--expires=1d"]);
    let rules = service.directory().join("rules");
    std::fs::write(&rules, "host app app all scram-sha-256\n").unwrap();
    service.run(&["set", "staging", "work_mem=7MB", "--hba", rules.to_str().unwrap()]);
    service.run(&["set", "shop", "work_mem=9MB", "--quota=3GB"]);
    let expiry = details(&service, "staging").lifecycle.expires_at_ms;

    // The branch finds its original under another name, and in another volume.
    service.run(&["restore", "shop", "--time=now", "--keep=0", "--yes"]);
    for (from, to) in [
        ("shop", "store"),
        ("store", "shop"),
        ("shop", "store"),
        ("shop", "store"),
    ] {
        service.run(&["rename", from, to]);
    }
    let store = shop.uri.replace("app.shop", "app.store");
    assert_eq!(service.database::<Access>(&["uri", "store"]).uri, store);
    service.psql(&store, "UPDATE t SET n = 2");
    assert!(service.try_psql(&shop.uri, "SELECT").is_err());
    assert_refused(&service, &["rename", "store", "staging"], "already exists");

    service.run(&["stop", "staging"]);
    service.run(&["reset", "staging", "--keep=0", "--yes"]);
    let shown = details(&service, "staging");
    assert_eq!(shown.database.state, State::Stopped);
    assert_eq!(shown.database.origin.unwrap().name.as_str(), "store");
    assert_eq!(shown.database.layout.unwrap().quota_bytes, None);
    assert!(expiry.is_some() && shown.lifecycle.expires_at_ms == expiry);
    service.run(&["start", "staging"]);
    let facts = "SELECT n, current_setting('work_mem') FROM t";
    assert_eq!(service.psql(&staging.uri, facts), "2|7MB");
    for (uri, words) in [
        (staging.uri.replace("/app?", "/postgres?"), "pg_hba.conf"),
        (
            shop.uri.replace("app.shop", "app.staging"),
            "password authentication failed",
        ),
    ] {
        let denial = service.try_psql(&uri, "SELECT").unwrap_err();
        assert!(denial.contains(words), "{denial}");
    }
    await_volumes(&service, 2);
    assert_eq!(names(&service), ["staging", "store"]);
    service.create("shop", &[]);
}

#[test]
fn the_id_of_an_operation_stands_for_one_action() {
    let service = Service::start("operation-ids");
    service.create("shop", &[]);
    let client = api::Client::new(
        &service.supervisor.url(),
        &service.supervisor.admin_token_file(),
        None,
    )
    .unwrap();
    let (id, runtime) = (uuid::Uuid::new_v4(), tokio::runtime::Runtime::new().unwrap());
    let start = |to: &str| {
        let request = serde_json::json!({"id": id, "action": {"rename": {"to": to}}});
        runtime.block_on(client.send::<Operation>(
            api::Method::POST,
            "/v1/databases/shop/operations",
            &request,
        ))
    };
    start("store").unwrap();
    wait_for("the new name", TIMEOUT, || {
        start("store").unwrap().state == OperationState::Succeeded
    });
    assert!(
        start("other")
            .unwrap_err()
            .to_string()
            .contains("choose a new ID")
    );
    assert_eq!(names(&service), ["store"]);
}

#[test]
fn a_protected_database_stays_and_an_expired_one_goes() {
    let service = Service::start("protection");
    service.create("shop", &["--protected"]);
    service.run(&["branch", "shop", "kept", "--expires=1h"]);
    service.run(&["set", "kept", "--expires=never"]);
    service.run(&["branch", "shop", "brief", "--expires=1s"]);
    service.kill_supervisor();
    service.start_supervisor();
    for arguments in [
        &["delete", "shop", "--yes"][..],
        &["restore", "shop", "--from=kept", "--yes"],
        &["rename", "shop", "store"],
        &["set", "shop", "--expires=1s"],
    ] {
        assert_refused(&service, arguments, "protected");
    }
    await_volumes(&service, 2);
    assert_eq!(
        details(&service, "kept").lifecycle,
        api::Lifecycle {
            owner_generation: 1,
            ..Default::default()
        }
    );
    service.run(&["set", "shop", "--protected=false"]);
    service.run(&["delete", "shop", "--yes"]);
    wait_for("one database", TIMEOUT, || names(&service) == ["kept"]);
}

/// Inserts numbers from `first` on during `work`. Returns the acknowledged ones, each with the cluster that has taken it.
fn while_inserting(service: &Service, uri: &str, first: u64, work: impl FnOnce()) -> Vec<(u64, String)> {
    struct SetOnDrop<'a>(&'a AtomicBool);
    impl Drop for SetOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    let insert = |n| {
        std::thread::sleep(Duration::from_millis(20));
        let insert = format!("INSERT INTO t VALUES ({n}) RETURNING (pg_control_system()).system_identifier");
        Some((n, service.try_psql(uri, &insert).ok()?))
    };
    std::thread::scope(|scope| {
        let numbers = (first + 1..).take_while(|_| !is_done.load(Ordering::Relaxed));
        let mut taken = vec![insert(first).expect("an insert before")];
        let client = scope.spawn(|| Vec::from_iter(numbers.filter_map(insert)));
        let done = SetOnDrop(&is_done);
        work();
        drop(done);
        taken.extend(client.join().unwrap());
        taken.push(insert(first + 99_999).expect("an insert afterwards"));
        taken
    })
}

/// Checks that one cluster has taken rows and then one other, and that the former state and the database have their own.
fn assert_handed_over(service: &Service, uri: &str, former: &str, taken: &[(u64, String)]) {
    let turns = Vec::from_iter(taken.chunk_by(|(_, one), (_, next)| one == next));
    assert_eq!(turns.len(), 2, "{taken:?}");
    let copy: Access = service.database(&["branch", former, "copy"]);
    for (uri, own, other) in [(copy.uri.as_str(), turns[0], turns[1]), (uri, turns[1], turns[0])] {
        let rows = service.psql(uri, "TABLE t");
        let has = |(n, _): &(u64, String)| rows.lines().any(|row| row == n.to_string());
        assert!(own.iter().all(has) && !other.iter().any(has), "{taken:?}\n{rows}");
    }
    for name in ["copy", former] {
        service.run(&["delete", name, "--yes"]);
    }
}

fn shop_and_empty_branch(service: &Service, flags: &[&str]) -> Access {
    let shop = service.create("shop", flags);
    service.psql(&shop.uri, "CREATE TABLE t (n bigint)");
    service.run(&["branch", "shop", "empty"]);
    service.run(&["stop", "empty"]);
    shop
}

#[test]
fn a_replaced_volume_acknowledges_nothing() {
    let options = Options {
        second_gateway: true,
        ..Options::default()
    };
    let mut service = Service::start_with("replaced-volume", options);
    let shop = shop_and_empty_branch(&service, &["--replicas=1"]);
    service.wait_for_replicas("shop", 1);
    // This gateway keeps its old routes.
    let outdated = [&shop.uri, &shop.reader_uri].map(|uri| service.through_gateway(1, uri));
    service.psql(&outdated[0], "SELECT");
    service.kill_gateway(1);
    let nobody = format!("--supervisor=http://127.0.0.1:{}", free_ports(1));
    service.options.gateway_flags = flags(&[&nobody, "--hold-timeout=2s"]);
    service.start_gateway(1);
    service.psql(&outdated[0], "SELECT");

    let mut former = String::new();
    let taken = while_inserting(&service, &shop.uri, 0, || {
        former = replace(&service, &["restore", "shop", "--from=empty"]);
    });
    for uri in &outdated {
        assert!(service.try_psql(uri, "SELECT").is_err());
    }
    service.wait_for_replicas("shop", 1);
    assert_handed_over(&service, &shop.uri, &former, &taken);
}

mod long {
    use super::*;

    fn begin(service: &Service, arguments: &[&str], progress: &str) -> bool {
        let earlier = details(service, "shop").lifecycle.operation.map(|it| it.id);
        let mut command = service.quorumctl();
        let mut client = command
            .arg("database")
            .args(arguments)
            .arg("--yes")
            .spawn()
            .unwrap();
        let is_at_step = loop {
            let operation = details(service, "shop").lifecycle.operation;
            match operation.filter(|it| Some(it.id) != earlier) {
                Some(it) if it.progress.as_ref().is_some_and(|it| it.contains(progress)) => break true,
                Some(it) if it.state != OperationState::Running => break false,
                _ => assert!(client.try_wait().unwrap().is_none_or(|status| status.success())),
            }
        };
        client.kill().unwrap();
        client.wait().unwrap();
        is_at_step
    }

    #[test]
    fn exactly_one_volume_answers_after_a_kill_at_each_step() {
        let service = Service::start("restore-kills");
        let shop = shop_and_empty_branch(&service, &[]);
        let steps = ["copying", "trying the new", "switching", "aside"];
        let rounds = [false, true]
            .into_iter()
            .flat_map(|loses_directory| steps.map(|step| (step, loses_directory)));
        let mut hits = 0;
        for (round, (step, loses_directory)) in (1..).zip(rounds) {
            let mut former = String::new();
            let taken = while_inserting(&service, &shop.uri, round * 100_000, || {
                hits += usize::from(begin(&service, &["restore", "shop", "--from=empty"], step));
                service.kill_supervisor();
                if loses_directory {
                    service.supervisor.discard().unwrap();
                    std::fs::remove_dir_all(service.supervisor.process().data).unwrap();
                    service.start_gateway(0);
                }
                service.start_supervisor();
                let operation: Operation = service.database(&["wait", "shop"]);
                former = operation.former_state.unwrap().to_string();
                await_answer(&service, &shop.uri);
            });
            assert_eq!(names(&service), ["empty", "shop", &former], "{step}");
            assert_handed_over(&service, &shop.uri, &former, &taken);
            await_volumes(&service, 2);
        }
        assert!(hits >= steps.len(), "only {hits} kills came during a restore");
    }

    #[test]
    fn a_failed_or_canceled_restore_leaves_the_database_as_it_was() {
        let service = Service::start("restore-failures");
        let shop = shop_and_empty_branch(&service, &[]);
        service.psql(&shop.uri, "INSERT INTO t VALUES (1)");
        let writer = service.writer("shop").postmaster();
        assert_refused(
            &service,
            &["restore", "shop", "--time=3 days ago", "--yes"],
            "is unchanged",
        );
        let failed = details(&service, "shop").lifecycle.operation.unwrap();
        assert!(failed.problem.unwrap().message.contains("no archive"));

        // The new volume gets no writer.
        service.kill_supervisor();
        service.supervisor.start(&flags(&["--max-computes=1"])).unwrap();
        assert!(begin(
            &service,
            &["restore", "shop", "--from=empty"],
            "trying the new"
        ));
        for name in ["shop", "empty"] {
            assert_refused(&service, &["delete", name, "--yes"], "is running");
        }
        assert_refused(
            &service,
            &["restore", "shop", "--time=now", "--yes"],
            "is running",
        );
        let canceled: Operation = service.database(&["cancel", "shop"]);
        assert_eq!(canceled.state, OperationState::Canceled);
        assert_refused(&service, &["wait", "shop"], "was canceled");

        await_volumes(&service, 2);
        assert_eq!(names(&service), ["empty", "shop"]);
        assert_eq!(service.writer("shop").postmaster(), writer);
        assert_eq!(service.psql(&shop.uri, "TABLE t"), "1");
    }
}
