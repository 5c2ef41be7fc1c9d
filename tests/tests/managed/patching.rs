//! New parameters and minor releases reach a database through its replicas, and in its maintenance window.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use api::{ComputeState, Event, EventKind, Parameter};
use deployment::capture;
use pg_quorum_tests::service::{Options, Service, connect};

use crate::gateway::assert_contains;
use crate::pooling::{Clients, pooled};

fn messages(service: &Service, name: &str, kind: EventKind) -> Vec<String> {
    let all = service.database::<Vec<Event>>(&["events", name]).into_iter();
    all.filter(|event| event.kind == kind)
        .map(|event| event.message)
        .collect()
}

/// Returns a window that begins this many hours from now, and lasts two.
pub fn window(hours: u64) -> String {
    let hour = capture(Command::new("date").args(["--utc", "+%H"]))
        .unwrap()
        .trim()
        .parse::<u64>()
        .unwrap();
    format!("{}:00-{}:00", (hour + hours) % 24, (hour + hours + 2) % 24)
}

#[test]
fn a_parameter_waits_for_the_window_and_arrives_by_a_failover() {
    let service = Service::start("patching-parameter");
    let direct = service
        .create("shop", &["--replicas=1", "--maintenance-window", &window(12)])
        .uri;
    let before = service.wait_for_replicas("shop", 1).computes;
    let uri = pooled(&service, "shop").uri;
    let clients = Clients::start(&uri, 4);
    assert_contains(
        &service.refused(&["set", "shop", "--maintenance-window=soon"]),
        "03:00-04:00",
    );
    let changed: api::Database = service.database(&["set", "shop", "shared_buffers=200MB"]);
    assert_eq!(changed.pending_restart, ["shared_buffers"]);
    let parameters: Vec<Parameter> = service.database(&["parameters", "shop"]);
    let buffers = parameters.iter().find(|it| it.name == "shared_buffers").unwrap();
    assert_eq!(
        (buffers.value.as_deref(), buffers.running_value.as_deref()),
        (Some("200MB"), Some("256MB"))
    );
    assert_eq!(messages(&service, "shop", EventKind::Restart), [""; 0]);

    service.run(&["set", "shop", "--maintenance-window", &window(0)]);
    service.wait_until("shop", "two new computes", |database| {
        let mut states = Vec::from_iter(
            database
                .computes
                .iter()
                .filter(|it| before.iter().all(|old| old.pid != it.pid))
                .map(|it| it.state),
        );
        states.sort();
        states == [ComputeState::Writer, ComputeState::Replica] && database.computes.len() == 2
    });
    assert_eq!(service.psql(&direct, "SHOW shared_buffers"), "200MB");
    let [failover] = &messages(&service, "shop", EventKind::Failover)[..] else {
        panic!("one failover")
    };
    assert_contains(failover, "parameters have changed (shared_buffers)");

    // The writer never sees a value with which no server starts.
    let writer = service.writer("shop").postmaster();
    assert_contains(
        &service.refused(&["set", "shop", "shared_buffers=7TB"]),
        "the running computes have been kept",
    );
    assert_eq!(service.writer("shop").postmaster(), writer);
    assert_contains(&service.show("shop").warnings.concat(), "the restart has failed");
    assert_contains(
        &messages(&service, "shop", EventKind::Restart).concat(),
        "the restart has failed",
    );
    service.run(&["set", "shop", "shared_buffers=200MB"]);
    assert_eq!(clients.finish(&uri).failed, []);
}

#[test]
fn a_new_minor_release_arrives_by_itself_and_unlogged_rows_stay() {
    let mut service = Service::nodes_only("patching-release", Options::default());
    let (installed, root) = (
        service.supervisor.binaries.clone(),
        service.directory().join("postgres"),
    );
    let own = root.join(format!("lib/postgresql/{}", installed.major));
    fs::create_dir_all(&own).unwrap();
    capture(Command::new("cp").arg("-r").arg(&installed.postgres).arg(&own)).unwrap();
    symlink(installed.postgres.with_file_name("lib"), own.join("lib")).unwrap();
    symlink(
        installed.postgres.ancestors().nth(4).unwrap().join("share"),
        root.join("share"),
    )
    .unwrap();
    service.supervisor.binaries.postgres = own.join("bin");
    service.start_supervisor();
    service.start_gateway(0);
    let [_, scratch] = ["shop", "scratch"].map(|name| service.create(name, &["--sleep-after=never"]).uri);
    service.psql(&scratch, "CREATE UNLOGGED TABLE u AS SELECT 7");
    let uri = pooled(&service, "shop").uri;
    let clients = Clients::start(&uri, 4);
    let before = ["shop", "scratch"].map(|name| (name, service.writer(name).postmaster()));

    fs::copy(installed.postgres("postgres"), own.join("new")).unwrap();
    fs::rename(own.join("new"), own.join("bin/postgres")).unwrap();
    for (name, pid) in before {
        service.wait_until(name, "a new writer alone", |database| {
            matches!(&database.computes[..], [only] if only.state == ComputeState::Writer && only.pid != pid)
        });
        assert_contains(
            &messages(&service, name, EventKind::Restart).concat(),
            "a new release of PostgreSQL",
        );
    }
    assert_eq!(messages(&service, "shop", EventKind::Failover).len(), 1);
    assert_eq!(service.psql(&scratch, "TABLE u"), "7");
    assert_eq!(clients.finish(&uri).failed, []);
}

/// The restart stops a drained replica when the pools have paused, and the planner as soon as it is idle.
#[test]
fn a_restart_succeeds_although_an_old_replica_ends_while_the_pools_pause() {
    let service = Service::start("patching-slow-pause");
    service.create("shop", &["--replicas=1"]);
    let before = service.wait_for_replicas("shop", 1).computes;
    let mut session = connect(&pooled(&service, "shop").uri);
    std::thread::scope(|scope| {
        let restart = scope.spawn(|| service.run(&["restart", "shop"]));
        while !restart.is_finished() {
            // On a busy machine, a failover may not wait for it.
            if session.batch_execute("SELECT pg_sleep(3)").is_err() {
                session = connect(&pooled(&service, "shop").uri);
            }
        }
    });
    let after = service.wait_for_replicas("shop", 1).computes;
    assert!(
        after
            .iter()
            .all(|new| before.iter().all(|old| old.pid != new.pid))
    );
}
