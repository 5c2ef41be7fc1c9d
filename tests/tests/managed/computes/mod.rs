//! Supervised computes: their settings, limits, caches and failures, and the activities that keep them awake.
//!
//! The default tests run several checks on one service. Each check is a function whose name is its claim.

mod awake;
mod caches;
mod failures;
mod limits;
mod secrets;
mod settings;

use std::process::Child;

use api::{Logs, State};
use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

/// The name of the database in most tests.
const NAME: &str = "shop";

fn set(service: &Service, arguments: &[&str]) {
    service.run(&[&["set", NAME], arguments].concat());
}

fn log(service: &Service) -> String {
    service
        .database::<Logs>(&["logs", NAME, "--lines", "5000"])
        .lines
        .join("\n")
}

fn wait_for_sleep(service: &Service, name: &str) {
    service.wait_until(name, "a sleep", |database| {
        database.state == State::Sleeping && database.computes.is_empty()
    });
}

fn wait_for_answer(service: &Service, uri: &str, query: &str, expected: &str) {
    wait_for(&format!("{query} returns {expected}"), TIMEOUT, || {
        service.try_psql(uri, query).as_deref() == Ok(expected)
    });
}

/// A client program that is killed on drop.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
