//! What keeps databases apart: accounts, the network, the disk budget, secrets that change, and the role `owner`.

mod accounts;
mod disk;
mod network;
mod owner;
mod rotation;

use api::{Diagnosis, Finding};
use pg_quorum_tests::service::Service;

use crate::http_api::http::Http;

/// Returns the problems that only the supervisor can see.
fn findings(service: &Service, check: &str) -> Vec<Finding> {
    let response = Http::admin(service).get("/v1/doctor?own=true");
    let all = serde_json::from_str::<Diagnosis>(&response.body)
        .expect(&response.body)
        .findings;
    all.into_iter().filter(|finding| finding.check == check).collect()
}

fn password(uri: &str) -> &str {
    uri.split([':', '@']).nth(2).expect("a password")
}

/// Returns the connection string for the writer's own port.
fn direct(service: &Service, name: &str, role: &str, password: &str) -> String {
    let port = service.writer(name).port;
    format!("host=127.0.0.1 port={port} dbname=app user={role} password={password}")
}

#[track_caller]
fn assert_refused(service: &Service, uri: &str, statements: &str, expected: &str) {
    let refusal = service.try_psql(uri, statements).expect_err(statements);
    assert!(refusal.contains(expected), "{statements}: {refusal}");
}

/// Copies the credentials that a database's superuser can read, and returns a way to run `quorumctl` with them.
fn with_computes_token(service: &Service, uri: &str) -> impl Fn(&str) -> Result<String, String> + use<> {
    let directory = tempfile::tempdir_in(service.directory()).unwrap();
    for name in ["nodes-ca.pem", "client.pem", "volume.token"] {
        let content = service.psql(uri, &format!("SELECT pg_read_file('../{name}')"));
        pgdata::write_atomically(&directory.path().join(name), content.as_bytes()).unwrap();
    }
    let (program, nodes) = (
        service.supervisor.binaries.quorumctl(),
        service.supervisor.nodes.join(","),
    );
    move |arguments| {
        let mut command = std::process::Command::new(&program);
        command.current_dir(directory.path()).args(["--nodes", &nodes]);
        command.args(
            "--tls-ca nodes-ca.pem --tls-cert client.pem --tls-key client.pem --token volume.token"
                .split(' '),
        );
        deployment::capture(command.args(arguments.split(' '))).map_err(|error| format!("{error:#}"))
    }
}
