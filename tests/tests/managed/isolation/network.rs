//! Clients that go past the gateway, and gateways that are behind.

use std::fs;

use deployment::Signal;
use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

use super::{direct, findings, password};

#[test]
fn a_compute_admits_direct_clients_only_if_told_to_and_within_the_allowed_networks() {
    let service = Service::start("isolation-network");
    let uri = service.create("shop", &[]).uri;
    let port = direct(&service, "shop", "app", password(&uri));
    let expect = |is_admitted: bool| {
        wait_for("the compute has the change", TIMEOUT, || {
            match service.try_psql(&port, "SELECT") {
                Ok(_) => is_admitted,
                Err(refusal) => !is_admitted && refusal.contains("only through a gateway"),
            }
        });
    };
    expect(false);
    service.run(&["set", "shop", "--direct"]);
    expect(true);
    service.run(&["set", "shop", "--allow=127.0.0.9"]);
    assert!(
        service
            .try_psql(&uri, "SELECT")
            .unwrap_err()
            .contains("does not allow")
    );
    expect(false);
    service.run(&["set", "shop", "--allow=127.0.0.0/8"]);
    expect(true);
    service.run(&["set", "shop", "--direct=false"]);
    expect(false);

    let gateway = service.gateways[0].running_pid().unwrap();
    deployment::kill(gateway, Signal::STOP);
    let changed: api::Database = service.database(&["set", "shop", "--allow=127.0.0.9"]);
    assert!(
        changed
            .warnings
            .concat()
            .contains("has not fetched the allowed networks")
    );
    assert_eq!(findings(&service, "isolation").len(), 1);
    deployment::kill(gateway, Signal::CONT);
    wait_for("the gateway catches up", TIMEOUT, || {
        findings(&service, "isolation").is_empty()
    });
}

#[test]
fn an_earlier_installation_keeps_its_clients_and_is_told_how_to_close() {
    let service = Service::start("isolation-earlier");
    service.kill_supervisor();
    fs::remove_file(service.supervisor.keys().join("strict-defaults")).unwrap();
    fs::write(service.supervisor.admin_token_file(), "x").unwrap();
    service.start_supervisor();
    let uri = service.create("shop", &[]).uri;
    assert_eq!(
        service.psql(
            &direct(&service, "shop", "app", password(&uri)),
            "SHOW max_slot_wal_keep_size"
        ),
        "-1"
    );
    let [token, defaults] = findings(&service, "isolation").try_into().unwrap();
    assert!(token.message.contains("admin.token"));
    assert!(
        defaults
            .remedy
            .unwrap()
            .contains("database set shop --direct=false")
    );
    service.run(&["set", "shop", "--direct=false", "--local-disk=1GB"]);
    assert_eq!(findings(&service, "isolation").len(), 1);
}
