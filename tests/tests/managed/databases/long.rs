//! Load, kills and many rounds.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::{Access, State};
use deployment::{Settings, ShutdownMode, Signal, capture};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::service::{Service, TIMEOUT, connect, without_tls};
use pg_quorum_tests::wait_for;

use crate::databases::sleep::race_with_sleeps;
use crate::databases::{await_answer, value};

#[test]
fn a_thousand_connects_race_with_sleeps() {
    let service = Service::start("database-races");
    race_with_sleeps(&service, &service.create("shop", &[]).uri, 100);
}

#[test]
fn readers_load_adds_a_replica_and_quiet_removes_it() {
    let service = Service::start("database-scaling");
    let shop = service.create(
        "shop",
        &[
            "--cpu=0.2",
            "--replicas=0:1",
            "--scale-up-after=2s",
            "--scale-down-after=4s",
        ],
    );
    let has_reached_replica = AtomicBool::new(false);
    let read = || {
        let query =
            "SELECT pg_is_in_recovery() FROM (SELECT count(*) FROM generate_series(1, 500000)) counted";
        wait_for("a reader reaches a replica", TIMEOUT, || {
            has_reached_replica.fetch_or(value(&shop.reader_uri, query) == "t", Ordering::Relaxed)
        });
    };
    std::thread::scope(|scope| drop([(); 2].map(|()| scope.spawn(read))));
    service.wait_until("shop", "only the writer", |shop| shop.computes.len() == 1);
    assert_eq!(value(&shop.reader_uri, "SELECT pg_is_in_recovery()"), "f");
}

#[test]
fn max_connections_changes_both_ways_beside_a_replica() {
    let service = Service::start("database-limits");
    let shop = service.create("shop", &["--replicas", "1"]);
    for limit in ["700", "40"] {
        service.run(&["failover", "shop"]);
        service.run(&["set", "shop", &format!("max_connections={limit}")]);
        service.psql(
            &shop.uri,
            &format!("CREATE TABLE t{limit} AS SELECT current_setting('max_connections') writers"),
        );
        let query =
            format!("SELECT pg_is_in_recovery(), writers, current_setting('max_connections') FROM t{limit}");
        wait_for("the replica follows", TIMEOUT, || {
            service.try_psql(&shop.reader_uri, &query) == Ok(format!("t|{limit}|{limit}"))
        });
    }
}

#[test]
fn commands_that_a_kill_interrupts_are_finished_by_a_repetition() {
    let service = Service::start("database-interruptions");
    let interrupt = |arguments: &[&str], after_ms| {
        std::thread::scope(|scope| {
            scope.spawn(|| service.try_database::<serde_json::Value>(arguments));
            std::thread::sleep(Duration::from_millis(after_ms));
            service.kill_supervisor();
        });
        service.start_supervisor();
    };
    let repeat = |arguments: &[&str]| {
        [60, 150, 400, 1500]
            .into_iter()
            .for_each(|after_ms| interrupt(arguments, after_ms));
        service.database::<Access>(arguments).uri
    };
    let has_volumes = |count| {
        service
            .cluster
            .nodes
            .iter()
            .all(|node| node.segment_dirs().len() == count)
    };
    service.psql(&repeat(&["create", "shop"]), "CREATE TABLE t AS SELECT 7");
    let staging = repeat(&["branch", "shop", "staging"]);
    wait_for("two volumes", TIMEOUT, || has_volumes(2));
    interrupt(&["delete", "shop", "--yes"], 150);
    // The new supervisor may have finished the deletion by itself.
    let _ = service.try_database::<serde_json::Value>(&["delete", "shop", "--yes"]);
    wait_for("one volume", TIMEOUT, || has_volumes(1));
    assert_eq!(value(&staging, "TABLE t"), "7");
}

/// A deleted database provides a signed UUID. An empty volume with it is what a kill before the first record leaves.
#[test]
fn an_interrupted_creation_is_recognized_without_the_supervisors_directory() {
    let service = Service::start("database-lost-notes");
    let signed = service.create("shop", &[]).volume;
    service.run(&["delete", "shop", "--yes"]);
    service.supervisor.stop().expect("stop the supervisor");
    std::fs::remove_dir_all(service.supervisor.process().data).expect("remove its directory");
    for (volume, name) in [(signed, "shop"), (types::VolumeId::random().0, "foreign")] {
        capture(
            service
                .quorumctl_for(volume)
                .args(["volume", "create", "--name", name]),
        )
        .expect("a volume");
    }
    service.start_supervisor();
    assert_eq!(service.create("shop", &[]).volume, signed);
    assert!(
        service
            .refused(&["create", "foreign"])
            .contains("adopt that volume")
    );
}

#[test]
fn no_commit_is_lost_while_every_part_is_killed() {
    let mut service = Service::start("database-kills");
    let shop = service.create("shop", &["--replicas", "1"]);
    let uri = without_tls(&shop.uri);
    let mut ledger = Ledger::prepare_at(&service.supervisor.binaries, &uri, 1);
    let load = ledger.start_at(&uri, 3);
    load.throttle(Duration::from_millis(20));
    let goes_on = || load.wait_for_progress(20, TIMEOUT);

    service.wait_for_replicas("shop", 1);
    let writer = service.writer("shop");
    service.kill_supervisor();
    writer.kill_everything().expect("kill the writer");
    goes_on();
    service.kill_gateway(0);
    service.start_gateway(0);
    goes_on();
    service.start_supervisor();
    service.wait_for_replicas("shop", 1);

    // The machine restarts while the nodes have no quorum.
    service
        .supervisor
        .discard()
        .expect("kill supervisor, gateway and computes");
    (0..3).for_each(|node| service.cluster.kill_node(node));
    service.start_supervisor();
    service.start_gateway(0);
    service.wait_until("shop", "the nodes are the reason", |shop| {
        shop.problem
            .as_ref()
            .is_some_and(|problem| problem.contains("nodes"))
    });
    (0..3).for_each(|node| service.cluster.start_node(node));
    goes_on();

    service.run(&["set", "shop", "--replicas", "0"]);
    service.run(&["failover", "shop"]);
    goes_on();
    service.wait_until("shop", "only the writer", |shop| shop.computes.len() == 1);
    service.writer("shop").signal_everything(Signal::STOP);
    goes_on();
    ledger.finish(load);
    await_answer(&service, &shop.uri);
    ledger.check(&mut connect(&uri));
}

#[test]
fn a_server_that_is_run_by_hand_is_left_alone_until_it_is_handed_over() {
    let service = Service::start("database-adoption");
    service.start_server_by_hand("shop", &Settings::default());
    service.psql(&service.cluster.server.uri(), "CREATE TABLE t AS SELECT 7");
    let shop: Access = service.database(&["adopt", "shop"]);
    assert_eq!(service.show("shop").state, State::Unmanaged);
    assert!(
        service
            .refused(&["adopt", "other", "--volume", "shop"])
            .contains("already the database shop")
    );
    assert!(
        service
            .refused(&["delete", "shop", "--yes"])
            .contains("stop it first")
    );
    assert!(
        service
            .refused(&["set", "shop", "--managed", "true"])
            .contains("stop it first")
    );
    let staging: Access = service.database(&["branch", "shop", "staging"]);
    assert_eq!(value(&staging.uri.replace("/app?", "/postgres?"), "TABLE t"), "7");
    service.wait_until("staging", "a warning of its inherited rules", |staging| {
        staging.warnings.concat().contains("(trust)")
    });
    let message = service.refused(&["set", "staging", "shared_buffers=7TB"]);
    assert!(
        message.contains("former parameters") && message.contains("shared_buffers"),
        "{message}"
    );
    let parameters: Vec<api::Parameter> = service.database(&["parameters", "staging"]);
    assert!(
        parameters
            .iter()
            .any(|it| it.name == "shared_buffers" && it.running_value.is_some())
    );
    service.run(&["set", "staging", "--reset", "shared_buffers"]);
    service.wait_until("staging", "no fallback", |staging| {
        !staging.warnings.concat().contains("former parameters")
    });

    service
        .cluster
        .server
        .stop(ShutdownMode::Fast)
        .expect("pg_ctl stop");
    service.run(&["set", "shop", "--managed", "true"]);
    assert_eq!(value(&shop.uri, "TABLE t"), "7");
}
