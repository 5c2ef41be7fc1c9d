//! A small trouble or mistake neither stops a database nor changes it silently.

use std::process::Stdio;
use std::time::Duration;

use api::{Access, State};
use deployment::{DeploymentLayout, Supervisor, capture};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::service::{Service, connect};
use pg_quorum_tests::sql;

use crate::databases::value;

#[test]
fn a_read_waits_while_the_nodes_stall() {
    let service = Service::start("database-stall");
    let mut session = connect(&service.create("shop", &[]).uri);
    (0..3).for_each(|node| service.cluster.pause_node(node));
    // The lease ends after 1.5 seconds.
    std::thread::sleep(Duration::from_secs(2));
    let reading = std::thread::spawn(move || sql::value(&mut session, "SELECT 1"));
    std::thread::sleep(Duration::from_secs(3));
    (0..3).for_each(|node| service.cluster.resume_node(node));
    assert_eq!(reading.join().expect("the read succeeds"), "1");
}

/// Stops the database `shop` and the supervisor, which loses its directory as a pod does.
fn lose_the_supervisor(service: &Service) {
    service.run(&["set", "shop", "--sleep-after", "1ms", "--ignore", "autovacuum"]);
    service.wait_for_state("shop", State::Sleeping);
    service.run(&["set", "shop", "--sleep-after", "1h"]);
    service.supervisor.stop().expect("stop the supervisor");
    std::fs::remove_dir_all(service.supervisor.process().data.join("catalog")).expect("remove its catalog");
}

#[test]
fn a_database_wakes_while_as_many_spares_as_members_are_absent() {
    let mut service = Service::start("database-spares");
    let shop = service.create("shop", &[]);
    lose_the_supervisor(&service);
    let first = free_ports(6);
    service
        .supervisor
        .nodes
        .extend((first..first + 6).map(|port| format!("127.0.0.1:{port}")));
    service.start_supervisor();
    service.start_gateway(0);
    assert_eq!(value(&shop.uri, "SELECT 1"), "1");
}

#[test]
fn a_branch_that_is_repeated_while_it_is_made_says_so() {
    let service = Service::start("database-busy-branch");
    service.create("shop", &[]);
    (0..6).for_each(|node| service.cluster.pause_node(node));
    let branch = || {
        let mut command = service.quorumctl();
        command.args(["database", "branch", "shop", "staging"]);
        let child = command.stderr(Stdio::piped()).spawn().expect("run quorumctl");
        std::thread::sleep(Duration::from_secs(1));
        child
    };
    let (mut first, second) = (branch(), branch());
    (0..6).for_each(|node| service.cluster.resume_node(node));
    assert!(first.wait().expect("the first branch").success());
    let note = second.wait_with_output().expect("the second branch").stderr;
    let note = String::from_utf8(note).expect("text");
    assert!(note.contains("already exists, and has the data of 20"), "{note}");
}

/// A deleted branch provides a signed UUID. A clone with it is what a kill before the first record leaves.
#[test]
fn a_repeated_branch_has_the_data_of_its_date() {
    let service = Service::start("database-stale-branch");
    let shop = service.create("shop", &[]);
    service.psql(&shop.uri, "CREATE TABLE t (a int)");
    let branch = || service.database::<Access>(&["branch", "shop", "staging"]);
    let signed = branch().volume;
    let repeated = service
        .quorumctl()
        .args(["database", "branch", "shop", "staging"])
        .output();
    let note = String::from_utf8(repeated.expect("run quorumctl").stderr).expect("text");
    assert!(note.contains("already exists, and has the data of 20"), "{note}");
    service.run(&["delete", "staging", "--yes"]);

    lose_the_supervisor(&service);
    drop(service.quorumctl_for(signed));
    let token = service
        .cluster
        .layout
        .pki()
        .join(format!("volume-{signed}.token"));
    let mut clone = service.quorumctl_for(shop.volume);
    capture(
        clone
            .args(["volume", "clone", "--name", "staging", "--clone-token"])
            .arg(token),
    )
    .expect("a clone");
    service.start_supervisor();
    service.start_gateway(0);
    service.psql(&shop.uri, "INSERT INTO t VALUES (1)");
    let staging = branch();
    assert_eq!(value(&staging.uri, "SELECT count(*) FROM t"), "1");
    assert_eq!(value(&staging.uri, "SHOW cron.use_background_workers"), "on");
}

#[test]
fn a_second_supervisor_keeps_the_changes_of_the_first() {
    let service = Service::start("database-two-supervisors");
    service.create("shop", &[]);
    service.run(&["stop", "shop"]);
    let (root, first) = (service.directory().join("second"), free_ports(4));
    service
        .supervisor
        .account
        .create_dir(&root)
        .expect("create a directory");
    std::os::unix::fs::symlink(service.cluster.layout.pki(), root.join("pki")).expect("share the keys");
    let second = Supervisor {
        layout: DeploymentLayout { root },
        ports: first..=first + 3,
        ..service.supervisor.clone()
    };
    second.start(&[]).expect("start a second supervisor");
    let on_second = |arguments: &[&str]| capture(second.quorumctl().arg("database").args(arguments));
    let listed = on_second(&["list"]);
    service.run(&["set", "shop", "--allow", "10.0.0.0/8"]);
    let changed = on_second(&["set", "shop", "--sleep-after", "7s"]);
    second.stop().expect("stop the second supervisor");
    listed.and(changed).expect("it changes the database");
    let shown = service.wait_until("shop", "both changes", |database| {
        database.policy.sleep_after_ms == 7000
    });
    assert_eq!(shown.policy.allowed_networks, ["10.0.0.0/8"]);
}
