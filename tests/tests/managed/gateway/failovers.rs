//! Readers and failovers.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;

use deployment::{Server, Signal};
use pg_quorum_tests::service::{Service, TIMEOUT, connect};
use pg_quorum_tests::{sql, wait_for};
use postgres::Client;

use crate::gateway::assert_contains;

fn port_of(client: &mut Client) -> u16 {
    sql::value(client, "SHOW port").parse().unwrap()
}

#[test]
fn a_restarted_gateway_spreads_readers_and_follows_failovers_without_the_supervisor() {
    let service = Service::start("gateway-failovers");
    let access = service.create("shop", &["--replicas=2"]);
    service.psql(&access.uri, "CREATE TABLE events (number int)");
    let computes = service.wait_for_replicas("shop", 2).computes;
    let servers = Vec::from_iter(computes.iter().filter_map(|compute| service.server_of(compute)));
    let server_at = |port| -> &Server { servers.iter().find(|server| server.port == port).unwrap() };
    let routes = service.gateways[0].data.join("routes.json");
    wait_for("the routes are saved", TIMEOUT, || {
        std::fs::read_to_string(&routes).is_ok_and(|text| text.contains("\"shop\""))
    });
    assert_eq!(routes.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    service.kill_supervisor();
    service.kill_gateway(0);
    service.start_gateway(0);

    let mut session = connect(&access.uri);
    let first = port_of(&mut session);
    wait_for("two readers get one replica each", TIMEOUT, || {
        let [one, other] = [(); 2]
            .map(|()| connect(&access.reader_uri))
            .each_mut()
            .map(port_of);
        BTreeSet::from([first, one, other]).len() == 3
    });

    // A frozen writer closes nothing itself, and its kernel still accepts connections.
    sql::execute(&mut session, "INSERT INTO events VALUES (1)");
    server_at(first).signal_everything(Signal::STOP);
    let second = service.psql(
        &access.uri,
        "INSERT INTO events VALUES (2) RETURNING inet_server_port()",
    );
    assert!(session.batch_execute("INSERT INTO events VALUES (-1)").is_err());
    assert_contains(
        &std::fs::read_to_string(service.gateways[0].log()).unwrap(),
        "former writer of shop",
    );
    server_at(first).kill_everything().unwrap();

    wait_for("the last replica follows", TIMEOUT, || {
        service
            .try_psql(
                &access.reader_uri,
                "SELECT count(*), pg_is_in_recovery() FROM events",
            )
            .is_ok_and(|row| row == "2|t")
    });
    server_at(second.parse().unwrap()).kill_everything().unwrap();
    service.psql(&access.uri, "INSERT INTO events VALUES (3)");
    assert_eq!(
        service.psql(&access.reader_uri, "TABLE events ORDER BY 1"),
        "1\n2\n3"
    );
    let refused = service
        .try_psql(&access.reader_uri, "DELETE FROM events")
        .unwrap_err();
    assert_contains(&refused, "read-only");
}
