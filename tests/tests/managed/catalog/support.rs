//! Steps that the tests share.

use std::fs;

use api::{Access, CopyState, Database, Diagnosis, FindingStatus, Method, State, Storage};
use pg_quorum_tests::service::{Options, Service, TIMEOUT, flags};
use pg_quorum_tests::wait_for;
use serde::de::DeserializeOwned;

/// Returns options with which idle segments close soon.
pub fn closing_soon(more_node_flags: &[&str]) -> Options {
    Options {
        node_flags: flags(&[&["--close-after-ms=2000"], more_node_flags].concat()),
        ..Options::default()
    }
}

/// Creates a database with the row 1, and waits until it sleeps.
pub fn create_sleeper(service: &Service, name: &str) -> Access {
    let access = service.create(name, &["--sleep-after", "1s"]);
    service.psql(&access.uri, "CREATE TABLE t AS SELECT 1 AS n");
    service.wait_for_state(name, State::Sleeping);
    access
}

pub fn rows(service: &Service, access: &Access) -> String {
    service.psql(&access.uri, "SELECT array_agg(n ORDER BY n) FROM t")
}

pub fn now() -> String {
    archive::Timestamp::now().to_string()
}

pub fn names(service: &Service) -> Result<Vec<String>, String> {
    let databases: Vec<Database> = service.try_database(&["list"])?;
    let mut names = Vec::from_iter(databases.iter().map(|database| database.name.to_string()));
    names.sort();
    Ok(names)
}

pub fn get<T: DeserializeOwned>(service: &Service, path: &str) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let client = api::Client::new(
        &service.supervisor.url(),
        &service.supervisor.admin_token_file(),
        None,
    );
    runtime
        .expect("a runtime")
        .block_on(client.expect("a client").call(Method::GET, path))
        .expect(path)
}

pub fn storage(service: &Service, name: &str) -> Storage {
    get(service, &format!("/v1/databases/{name}/storage"))
}

pub fn is_closed(service: &Service, name: &str) -> bool {
    storage(service, name)
        .copies
        .iter()
        .map(|copy| copy.state)
        .eq([CopyState::Closed; 6])
}

pub fn wait_until_closed(service: &Service, name: &str) {
    wait_for("six closed copies", TIMEOUT, || is_closed(service, name));
}

/// Returns the checks that are not ok, apart from those of this machine's disk, and of the archive's key.
pub fn failed_checks(service: &Service) -> Vec<String> {
    let findings = get::<Diagnosis>(service, "/v1/doctor").findings.into_iter();
    let failed = findings.filter(|finding| {
        finding.status != FindingStatus::Ok
            && !["disks", "compute_disk", "encryption"].contains(&&*finding.check)
    });
    failed.map(|finding| finding.check).collect()
}

/// Returns the number of segments on each node.
pub fn segments(service: &Service) -> Vec<usize> {
    service
        .cluster
        .nodes
        .iter()
        .map(|node| node.segment_dirs().len())
        .collect()
}

/// Ends the supervisor, its computes and the gateway, and removes the supervisor's data directory.
pub fn lose_machine(service: &Service) {
    service.supervisor.stop().expect("stop the supervisor");
    fs::remove_dir_all(service.supervisor.process().data).expect("remove its directory");
}
