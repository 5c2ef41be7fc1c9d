//! Short forms for what the tests do with one server.

use deployment::{Server, Settings, ShutdownMode};
use pg_quorum_tests::{sql, wait_for};

use crate::failovers::group::{PATIENCE, log, start};

pub fn run(server: &Server, statements: &str) {
    sql::execute(&mut sql::connect(&server.uri()), statements);
}

pub fn value(server: &Server, query: &str) -> String {
    sql::value(&mut sql::connect(&server.uri()), query)
}

pub fn set(server: &Server, settings: &[(&str, &str)]) {
    for (name, value) in settings {
        server
            .configure(&Settings::default().with(name, value))
            .expect("write postgresql.conf");
    }
}

pub fn reload_with(server: &Server, settings: &[(&str, &str)]) {
    set(server, settings);
    run(server, "SELECT pg_reload_conf()");
}

pub fn stop(server: &Server) {
    server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
}

pub fn restart_with(server: &Server, settings: &[(&str, &str)]) {
    stop(server);
    set(server, settings);
    start(server);
}

pub fn wait_for_log(server: &Server, text: &str) {
    wait_for(text, PATIENCE, || log(server).contains(text));
}

#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "\"{part}\" is not in: {text}");
}
