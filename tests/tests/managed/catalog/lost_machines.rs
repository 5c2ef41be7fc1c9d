//! The nodes and the keys are all that a database needs.

use std::fs;

use api::{Access, CopyState, State};
use deployment::capture;
use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

use crate::catalog::support::{create_sleeper, lose_machine, names, rows, segments, storage};

#[test]
fn databases_outlive_a_disk_and_their_supervisor_but_not_their_deletion() {
    let mut service = Service::start("catalog-losses");
    let shop = create_sleeper(&service, "shop");
    a_sleeper_is_healed(&mut service);
    capture(
        service
            .quorumctl_for(shop.volume)
            .args(["volume", "clone", "--name", "manual"]),
    )
    .expect("a clone");
    assert!(service.refused(&["create", "manual"]).contains("has the name"));

    let first: Access = service.database(&["branch", "shop", "staging"]);
    service.cluster.kill_node(4);
    service.cluster.kill_node(5);
    service.run(&["delete", "staging", "--yes"]);
    let second: Access = service.database(&["branch", "shop", "staging"]);
    assert_ne!(first.volume, second.volume);
    service.run(&["set", "shop", "--ignore-roles", "monitor"]);

    // The next supervisor knows nothing of the deletion and the change that these two nodes have missed.
    lose_machine(&service);
    service.cluster.start_node(4);
    service.cluster.start_node(5);
    other_keys_are_noticed(&service);
    service.start_supervisor();
    wait_for("the databases", TIMEOUT, || {
        names(&service).is_ok_and(|names| !names.is_empty())
    });
    assert_eq!(names(&service).unwrap(), ["shop", "staging"]);
    assert_eq!(service.show("staging").volume, second.volume);
    assert_eq!(service.show("shop").policy.ignored_roles, ["monitor"]);
    service.start_gateway(0);
    assert_eq!(rows(&service, &shop), "{1}");
}

#[test]
fn databases_keep_their_policy_and_their_uri_when_the_keys_are_lost() {
    let service = Service::start("catalog-lost-keys");
    let shop = service.create("shop", &["--sleep-after=never", "--protected"]);
    service.create("closed", &["--allow=127.0.0.9"]);
    service.run(&["stop", "closed"]);
    let policies = || ["shop", "closed"].map(|name| service.show(name).policy);
    let before = policies();

    service.kill_supervisor();
    fs::remove_dir_all(service.supervisor.keys()).expect("remove the keys");
    fs::remove_file(service.supervisor.process().data.join("keys.id")).expect("remove their note");
    service.start_supervisor();
    let adopted: Access = service.database(&["adopt", "shop"]);
    service.run(&["adopt", "closed"]);

    assert_eq!(policies(), before);
    assert_eq!(service.show("closed").state, State::Stopped);
    assert!(
        service
            .refused(&["delete", "shop", "--yes"])
            .contains("protected")
    );
    let password = shop.uri.split([':', '@']).nth(2).expect("a password");
    assert_eq!(adopted.uri, shop.uri.replace(&format!(":{password}"), ""));
    wait_for("an answer", TIMEOUT, || {
        service.try_psql(&shop.uri, "SELECT").is_ok()
    });
    let renewed: Access = service.database(&["reset-password", "shop"]);
    service.psql(&renewed.uri, "SELECT");
}

fn a_sleeper_is_healed(service: &mut Service) {
    let wakes = service.show("shop").usage.wakes;
    service.cluster.wipe_node(0);
    wait_for("a new copy with the record", TIMEOUT, || {
        let copies = storage(service, "shop").copies;
        service.cluster.nodes[0]
            .segment_dirs()
            .iter()
            .any(|segment| segment.join("database").exists())
            && copies.iter().map(|copy| copy.state).eq([CopyState::Complete; 6])
    });
    assert_eq!(
        (segments(service), service.show("shop").usage.wakes),
        (vec![1; 6], wakes)
    );
}

fn other_keys_are_noticed(service: &Service) {
    let (keys, away) = (service.supervisor.keys(), service.directory().join("unmounted"));
    fs::rename(&keys, &away).expect("move the keys");
    service.start_supervisor();
    wait_for("the error", TIMEOUT, || {
        names(service).is_err_and(|message| message.contains("other keys"))
    });
    lose_machine(service);
    fs::remove_dir_all(&keys).expect("remove the new keys");
    fs::rename(away, keys).expect("restore the keys");
}
