//! The gateway's work before a server has accepted a client, and cancels. These tests use mocks.

use std::fs;
use std::net::{TcpListener, TcpStream};

use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::service::TIMEOUT;
use pg_quorum_tests::wait_for;
use proxy_header::Answer;

use crate::gateway::mock::Mock;
use crate::gateway::wire::{CANCEL, GSS, VERSION_3_0, VERSION_3_2, Wire, message, packet, startup};

#[test]
fn a_client_sees_only_the_server_that_accepts_it() {
    let mock = Mock::start();
    let gateway = mock.gateway(&[]);
    let mut client = Wire::connect(gateway.port);
    assert_eq!(client.send(&packet(GSS, b"")).read(1), b"N");
    client
        .send(&startup(VERSION_3_2, "first.last.shop"))
        .send_query("ahead");
    mock.accept();
    mock.answer_header(Answer::Unavailable);
    // Another database's compute has got the port.
    mock.answer_header(Answer::Invalid);
    let error = message(b'E', b"SFATAL\0C57P03\0Mshutting down\0\0");
    for before in [Vec::new(), message(b'v', &[0; 8]), message(b'R', &[0; 4])] {
        let mut server = mock.answer_header(Answer::Accepted);
        server.read_body();
        server.send(&before).send(&error).assert_ends();
    }
    let (mut server, received) = mock.admit(&[7; 8]);
    assert_eq!(received, b"\0\x03\0\x02database\0app\0user\0first.last\0\0");
    assert_eq!(client.read(10), b"R\0\0\0\x08\0\0\0\0K");
    assert_eq!(server.read(11), message(b'Q', b"ahead\0"));
}

#[test]
fn routes_are_fetched_again_before_a_refusal() {
    let mock = Mock::start();
    let token = mock.directory.path().join("token");
    fs::remove_file(&token).unwrap();
    let gateway = mock.gateway(&[]);
    let begin = || Wire::begin(gateway.port, "app.blog");
    let change = |change: fn(&mut api::Route)| change(&mut mock.state.lock().routes.routes[0]);
    begin().assert_error("57P03", "cannot read token");
    fs::write(token, "secret").unwrap();
    begin().assert_error("3D000", "does not exist");
    change(|route| (route.name, route.is_stopped) = ("blog".parse().unwrap(), true));
    begin().assert_error("57P03", "quorumctl database start blog");
    change(|route| route.is_stopped = false);
    let mut client = begin();
    mock.admit(&[1; 8]);
    client.logged_in();

    // The database is created again, so a wake of its old volume fails.
    change(|route| route.volume = uuid::Uuid::new_v4());
    let (_client, wakes) = (begin(), mock.state.lock().wakes);
    wait_for("the new volume is woken", TIMEOUT, || {
        mock.answer_header(Answer::Unavailable);
        mock.state.lock().wakes > wakes
    });
}

#[test]
fn a_client_learns_why_a_wake_fails() {
    let mock = Mock::start();
    mock.state.lock().wake_answer = Some(Err(api::Problem::unavailable("the disk is full")));
    let port = free_ports(2);
    let host = if TcpListener::bind("[::1]:0").is_ok() {
        "[::1]"
    } else {
        "127.0.0.2"
    };
    let address = format!("{host}:{port}");
    let _gateway = mock.gateway_at(port, &["--hold-timeout=2s", "--listen", &address]);
    let mut client = Wire(TcpStream::connect(address).unwrap());
    client
        .send(&startup(VERSION_3_0, "app.shop"))
        .assert_error("57P03", "the disk is full");
}

#[test]
fn cancel_keys_of_every_length_pass_a_second_gateway_once() {
    let mock = Mock::start();
    let ports = [free_ports(2), free_ports(2)];
    // Both have the same list, so a request that was passed on again would never end.
    let peers = format!("--peer=127.0.0.1:{},127.0.0.1:{}", ports[0], ports[1]);
    let gateways =
        ports.map(|port| mock.gateway_at(port, &[&peers, "--max-connections=1", "--startup-timeout=1h"]));
    for length in [4, 32, 256] {
        let key = vec![9; 4 + length];
        let request = packet(CANCEL, &key);
        let mut client = Wire::connect(ports[0]);
        client.send(&startup(VERSION_3_2, "app.shop"));
        let server = mock.admit(&key);
        assert_eq!(client.logged_in(), key);
        for port in ports {
            let mut cancel = Wire::connect(port);
            cancel.send(&request);
            assert_eq!(mock.accept().read(request.len()), request);
            cancel.assert_ends();
        }
        drop(server);
        gateways[0].wait_for_metric("connections", 0);
        Wire::connect(ports[1]).send(&request).assert_ends();
    }
}
