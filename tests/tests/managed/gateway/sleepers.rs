//! Connections that must not wake a database.

use api::{CopyState, Method, State, Storage};
use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

use crate::gateway::wire::{OTHER_HOST, VERSION_3_0, Wire, startup};

#[tokio::main(flavor = "current_thread")]
async fn are_segments_closed(service: &Service) -> bool {
    let supervisor = &service.supervisor;
    let api = api::Client::new(&supervisor.url(), &supervisor.admin_token_file(), None).unwrap();
    let storage: Storage = api.call(Method::GET, "/v1/databases/shop/storage").await.unwrap();
    storage
        .copies
        .iter()
        .filter(|copy| copy.state == CopyState::Closed)
        .count()
        == 6
}

pub fn probes_wake_nothing_and_let_segments_close(service: &Service, uri: &str) {
    let port = service.gateways[0].port;
    let readiness = || {
        service
            .client("pg_isready")
            .args(["-q", "-t60", "-d", uri])
            .status()
            .unwrap()
            .code()
    };
    service.psql(uri, "CREATE USER monitor PASSWORD 'x'");
    service.run(&["set", "shop", "--allow=127.0.0.1/32", "--ignore-roles=monitor"]);
    // A new gateway knows no writer, and has to find it without a wake.
    service.kill_gateway(0);
    service.start_gateway(0);
    assert_eq!(
        service.psql(&format!("{uri}&user=monitor.shop&password=x"), "SELECT user"),
        "monitor"
    );

    service.run(&["set", "shop", "--sleep-after=200ms"]);
    let wakes = service.wait_for_state("shop", State::Sleeping).usage.wakes;
    wait_for("the segments close among probes", TIMEOUT, || {
        Wire::connect(port);
        Wire::connect(port)
            .send(b"garbage")
            .assert_error("08P01", "invalid");
        let mut stranger = Wire::connect_from(OTHER_HOST, port);
        stranger
            .send(&startup(VERSION_3_0, "app.shop"))
            .assert_error("28000", "from 127.0.0.2");
        Wire::begin(port, "monitor.shop").assert_error("57P03", "does not wake it");
        assert_eq!(readiness(), Some(0));
        are_segments_closed(service)
    });
    assert_eq!(service.show("shop").usage.wakes, wakes);

    assert_eq!(service.psql(&format!("{uri}&user=app.shop-ro"), "SELECT 1"), "1");
    service.run(&["stop", "shop"]);
    Wire::begin(port, "app.shop").assert_error("57P03", "is stopped");
    assert_eq!(readiness(), Some(1));
    service.run(&["start", "shop"]);
    assert_eq!(service.psql(uri, "SELECT 1"), "1");
}
