//! Sends requests that schemathesis derives from the API's description, and checks the answers against it.

use std::process::Command;

use deployment::{run, target_directory, workspace_root};
use pg_quorum_tests::service::{Options, Service, flags};
use pg_quorum_tests::{is_full, seed};

#[test]
fn the_api_answers_as_its_description_says() {
    let options = Options {
        supervisor_flags: flags(&["--max-computes=3"]),
        ..Options::default()
    };
    let service = Service::start_with("schema", options);
    service.create("shop", &[]);

    let token = |file| std::fs::read_to_string(file).unwrap().trim().to_owned();
    run(
        Command::new(target_directory().join("schemathesis/bin/schemathesis"))
            .current_dir(service.directory())
            .env("ADMIN_TOKEN", token(service.supervisor.admin_token_file()))
            .env("GATEWAY_TOKEN", token(service.supervisor.gateway_token_file()))
            .arg("--config-file")
            .arg(workspace_root().join("tests/tests/managed/console/schemathesis.toml"))
            .args(["run", &format!("{}/v1/openapi.json", service.supervisor.url())])
            .args(["--seed", &seed().to_string()])
            .args(["--max-examples", if is_full() { "50" } else { "8" }]),
    )
    .unwrap();

    let log = std::fs::read_to_string(service.supervisor.process().log()).unwrap();
    assert!(!log.contains("panicked"), "{log}");
}
