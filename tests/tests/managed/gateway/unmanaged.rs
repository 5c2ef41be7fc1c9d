//! Servers that are run by hand.

use deployment::{Settings, ShutdownMode};
use pg_quorum_tests::service::{Service, TIMEOUT, without_tls};
use pg_quorum_tests::wait_for;

use crate::gateway::assert_contains;
use crate::gateway::encryption::write_certificate;

#[test]
fn a_server_that_is_run_by_hand_is_reached_once_it_has_the_key() {
    let service = Service::start("gateway-unmanaged");
    let server = &service.cluster.server;
    service.start_server_by_hand("legacy", &Settings::default());
    let key_file = server.pgdata.join("gateway.key").display().to_string();
    let uri = service
        .database::<api::Access>(&["adopt", "legacy", "--gateway-key-file", &key_file])
        .uri;
    let uri = format!("{}?sslmode=require", uri.split('?').next().unwrap());
    let refusal = || service.try_psql(&uri, "").unwrap_err();
    assert_contains(&refusal(), "set its pg_quorum.gateway_key_file");

    let set = |name: &str, value: &str| {
        service.psql(&server.uri(), &format!("ALTER SYSTEM SET {name} = '{value}'"))
    };
    set("pg_quorum.gateway_key_file", &key_file);
    server.stop(ShutdownMode::Fast).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| server.start().unwrap());
        assert_eq!(
            service.psql(&without_tls(&uri), "SHOW port"),
            server.port.to_string()
        );
    });
    assert_contains(&refusal(), "does not support TLS");
    assert_eq!(service.psql(&format!("{uri}&sslmode=prefer"), "SELECT 1"), "1");

    let [certificate, key] = write_certificate(&service);
    set("ssl_cert_file", &certificate);
    set("ssl_key_file", &key);
    set("ssl", "on");
    service.psql(&server.uri(), "SELECT pg_reload_conf()");
    wait_for("TLS works", TIMEOUT, || {
        service.try_psql(&uri, "SELECT 1").is_ok()
    });
}
