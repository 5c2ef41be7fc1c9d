//! Tests that wait for the API's timeouts.

use std::io::Write;

use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

use super::http::{Http, Response};

const MAX_CONNECTIONS: usize = 512;

#[test]
fn too_many_connections_are_refused_and_slow_ones_are_closed() {
    let service = Service::start("api-slow");
    let http = Http::admin(&service);
    let half_body = http.with("Content-Length: 100").begin("POST /v1/databases", "{");
    let mut half_header = http.connect();
    half_header.write_all(b"GET / HTTP/1.1\r\nHo").unwrap();
    let _silent = Vec::from_iter((0..MAX_CONNECTIONS).map(|_| http.connect()));
    assert!(
        Response::read(http.connect())
            .problem(503)
            .contains("too many connections")
    );

    Response::read(half_body).problem(408);
    assert_eq!(Response::read(half_header).status, 0);
    wait_for("the API answers again", TIMEOUT, || {
        http.get("/v1/databases").status == 200
    });
}
