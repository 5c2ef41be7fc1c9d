//! Bad and excessive input. These tests use mocks.

use pg_quorum_tests::service::TIMEOUT;
use pg_quorum_tests::wait_for;

use crate::gateway::mock::Mock;
use crate::gateway::wire::{CANCEL, GSS, SSL, VERSION_3_0, Wire, packet, startup};

#[test]
fn bad_packets_are_refused_and_wake_nothing() {
    let mock = Mock::start();
    let gateway = mock.gateway(&["--max-startup-bytes=500"]);
    for (bytes, sqlstate, part) in [
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), "08P01", "8 to 500 bytes"),
        (501u32.to_be_bytes().to_vec(), "08P01", "8 to 500 bytes"),
        (vec![0; 4], "08P01", "8 to 500 bytes"),
        (packet(VERSION_3_0, b"user\0app.shop\0"), "08P01", "terminator"),
        (packet(VERSION_3_0, b"\0"), "28000", "no user"),
        (packet(CANCEL, &[0; 261]), "08P01", "cancel key"),
        (startup(0x2_0000, "app.shop"), "0A000", "protocol 2.0"),
        (startup(VERSION_3_0, "app"), "28000", "ROLE.NAME"),
        (startup(VERSION_3_0, "app.../shop"), "28000", "ROLE.NAME"),
    ] {
        Wire::connect(gateway.port)
            .send(&bytes)
            .assert_error(sqlstate, part);
    }
    let mut client = Wire::connect(gateway.port);
    assert_eq!(client.send(&packet(GSS, b"").repeat(2)).read(1), b"N");
    client.assert_error("08P01", "already been negotiated");
    // Bytes in the clear after a request for TLS get an alert.
    let ahead = [packet(SSL, b""), startup(VERSION_3_0, "app.shop")].concat();
    assert_eq!(Wire::connect(gateway.port).send(&ahead).read(2), b"S\x15");
    gateway.wait_for_metric("refusals_total{sqlstate=\"08P01\"}", 6);
    assert_eq!(mock.state.lock().wakes, 0);
}

#[test]
fn silent_connections_are_limited_and_give_way() {
    let mock = Mock::start();
    let impatient = mock.gateway(&["--startup-timeout=100ms"]);
    Wire::connect(impatient.port).assert_ends();

    let gateway = mock.gateway(&["--max-half-open=2", "--startup-timeout=1h"]);
    let [mut oldest, _second, mut third] = [(); 3].map(|()| Wire::connect(gateway.port));
    third.assert_error("53300", "--max-half-open");
    wait_for("a client displaces a silent connection", TIMEOUT, || {
        Wire::begin(gateway.port, "app.none")
            .finish(0)
            .unwrap_err()
            .contains("3D000")
    });
    oldest.assert_ends();
}

#[test]
fn held_clients_share_a_wake_and_are_limited_like_all_clients() {
    let mock = Mock::start();
    let woken = mock.state.lock().wake_answer.take();
    let gateway = mock.gateway(&["--max-held=3", "--max-connections=4"]);
    let begin = || Wire::begin(gateway.port, "app.shop");
    let mut clients = vec![begin(), begin(), begin()];
    gateway.wait_for_metric("held_connections", 3);
    begin().assert_error("53300", "--max-held");
    clients.pop();
    gateway.wait_for_metric("connections", 2);
    gateway.wait_for_metric("held_connections", 2);

    mock.state.lock().wake_answer = woken;
    let _first = [1, 2].map(|key| mock.admit(&[key; 8]));
    clients.extend([begin(), begin()]);
    let _second = [3, 4].map(|key| mock.admit(&[key; 8]));
    clients.iter_mut().for_each(|client| drop(client.logged_in()));
    // A demand may cross the answer.
    assert!(mock.state.lock().wakes <= 2);
    begin().assert_error("53300", "--max-connections");
}
