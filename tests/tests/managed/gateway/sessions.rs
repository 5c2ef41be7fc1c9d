//! Sessions with a real writer.

use std::fs;

use pg_quorum_tests::service::{Options, Service, TIMEOUT, flags};
use pg_quorum_tests::wait_for;

use crate::gateway::wire::{CANCEL, OTHER_HOST, VERSION_3_0, VERSION_3_2, Wire, packet, startup};
use crate::gateway::{assert_contains, encryption, sleepers};

const HBA: &str = "host all app 127.0.0.2/32 trust\nhost all all all md5\nhost replication all all md5\n";

#[test]
fn clients_reach_their_database_as_they_would_reach_a_server() {
    let options = Options {
        second_gateway: true,
        node_flags: flags(&["--close-after-ms=1000"]),
        ..Options::default()
    };
    let mut service = Service::nodes_only("gateway-sessions", options);
    let port = service.gateways[0].port;
    service.options.supervisor_flags = vec![format!("--gateway=localhost:{port}")];
    (0..2).for_each(|index| service.start_gateway(index));
    let early = service.try_psql(
        &format!("postgresql://app.shop@127.0.0.1:{port}/app?sslmode=require"),
        "",
    );
    assert_contains(&early.unwrap_err(), "no routes yet");
    service.start_supervisor();
    let uri = service.create("shop", &[]).uri + "&hostaddr=127.0.0.1";

    encryption::scram_works_in_every_mode(&service, &uri);
    access_rules_see_the_client(&service);
    users_and_hosts_name_the_database(&service, &uri);
    replication_connections_pass(&service, &uri);
    a_cancel_passes_either_gateway(&service, &uri);
    large_messages_pass_direct_tls(&service);
    encryption::channel_binding_follows_a_renewed_certificate(&mut service, &uri);
    sleepers::probes_wake_nothing_and_let_segments_close(&service, &uri);
}

fn trusted(service: &Service) -> Wire {
    Wire::connect_from(OTHER_HOST, service.gateways[0].port)
}

fn access_rules_see_the_client(service: &Service) {
    let file = service.directory().join("hba");
    fs::write(&file, HBA).unwrap();
    service.run(&["set", "shop", "--hba", file.to_str().unwrap()]);
    let login = startup(VERSION_3_0, "app.shop");
    wait_for("the rules apply", TIMEOUT, || {
        trusted(service).send(&login).finish(0).is_ok()
    });
    let mut client = trusted(service);
    client.send(&login).logged_in();
    let address = client.value("SELECT host(inet_client_addr()) || ':' || inet_client_port()");
    assert_eq!(address, client.0.local_addr().unwrap().to_string());
    let other = Wire::begin(service.gateways[0].port, "app.shop").finish(0);
    assert_eq!(other.unwrap_err(), "a password is needed");
}

fn users_and_hosts_name_the_database(service: &Service, uri: &str) {
    service.psql(
        uri,
        "CREATE USER \"jane.doe\" PASSWORD 'x'; SET password_encryption = md5; CREATE USER old PASSWORD 'x'",
    );
    let query = "SELECT user, current_setting('transaction_read_only')";
    for (options, expected) in [
        ("user=app.shop-ro", "app|on"),
        ("dbname=app.shop", "app|off"),
        ("user=jane.doe.shop&password=x", "jane.doe|off"),
        ("host=shop-ro.localhost&user=jane.doe&password=x", "jane.doe|on"),
        ("host=SHOP.localhost&user=old&password=x", "old|off"),
    ] {
        assert_eq!(service.psql(&format!("{uri}&{options}"), query), expected);
    }
    Wire::begin(service.gateways[0].port, "old.shop").assert_error("28000", "MD5");
}

fn replication_connections_pass(service: &Service, uri: &str) {
    let identifier = service.psql(uri, "SELECT system_identifier FROM pg_control_system()");
    for kind in ["true", "database"] {
        assert_contains(
            &service.psql(&format!("{uri}&replication={kind}"), "IDENTIFY_SYSTEM"),
            &identifier,
        );
    }
}

/// Before 18, the server negotiates 3.2 down to 3.0.
fn a_cancel_passes_either_gateway(service: &Service, uri: &str) {
    for (version, gateway, is_encrypted) in [
        (VERSION_3_0, 0, false),
        (VERSION_3_0, 1, false),
        (VERSION_3_2, 1, false),
        (VERSION_3_2, 1, true),
    ] {
        let mut client = trusted(service);
        let key = client.send(&startup(version, "app.shop")).logged_in();
        client.send_query("SELECT pg_sleep(1000)");
        wait_for("the statement runs", TIMEOUT, || {
            service.psql(
                uri,
                "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
            ) == "1"
        });
        let (mut cancel, request) = (
            Wire::connect(service.gateways[gateway].port),
            packet(CANCEL, &key),
        );
        if is_encrypted {
            encryption::direct_tls(cancel.0, &authority(service), &["postgresql"])
                .send(&request)
                .assert_ends();
        } else {
            cancel.send(&request).assert_ends();
        }
        client.assert_error("57014", "user request");
    }
}

fn authority(service: &Service) -> String {
    fs::read_to_string(service.supervisor.keys().join("ca.pem")).unwrap()
}

fn large_messages_pass_direct_tls(service: &Service) {
    let mut client = encryption::direct_tls(trusted(service).0, &authority(service), &["postgresql"]);
    client.send(&startup(VERSION_3_0, "app.shop")).logged_in();
    let text = "0123456789a".repeat(1_500_000);
    assert!(client.value(&format!("SELECT '{text}'")) == text);
    client
        .send_query("SELECT pg_terminate_backend(pg_backend_pid())")
        .assert_error("57P01", "terminating");
    client.assert_ends();
}
