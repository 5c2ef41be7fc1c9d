//! Runs the steps in `crates/supervisor/console/tests`, and causes the faults that they ask for.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use deployment::workspace_root;
use pg_quorum_tests::service::{Options, Service, flags};

#[test]
fn the_console_manages_databases_and_shows_failures() {
    let options = Options {
        supervisor_flags: flags(&["--replace-after=5s"]),
        ..Options::default()
    };
    let mut service = Service::start_with("console", options);
    let mut script = Command::new("node")
        .arg(workspace_root().join("crates/supervisor/console/tests/steps.js"))
        .env("PG_QUORUM_SUPERVISOR", service.supervisor.url())
        .env("PG_QUORUM_ADMIN_TOKEN", service.supervisor.admin_token_file())
        .env(
            "PG_QUORUM_TEST_PSQL",
            service.supervisor.binaries.postgres("psql"),
        )
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("start node");
    let mut answers = script.stdin.take().unwrap();
    for order in BufReader::new(script.stdout.take().unwrap()).lines() {
        match Vec::from_iter(order.unwrap().split(' '))[..] {
            ["kill", "supervisor"] => service.kill_supervisor(),
            ["start", "supervisor"] => service.start_supervisor(),
            ["kill", "node", index] => service.cluster.kill_node(index.parse().unwrap()),
            ["add", "node", zone] => {
                service.cluster.add_node(zone, &[]);
                service.supervisor.nodes = service.cluster.addresses();
                service.kill_supervisor();
                service.start_supervisor();
            }
            ref other => panic!("unknown order {other:?}"),
        }
        writeln!(answers, "done").unwrap();
    }
    assert!(script.wait().unwrap().success(), "a step has failed");
}
