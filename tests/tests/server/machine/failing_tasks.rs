//! A node's background task that keeps failing.

use std::fs;
use std::io::Write;
use std::time::Duration;

use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::wait_for;

fn scrape(address: &str) -> String {
    let mut connection = std::net::TcpStream::connect(address).expect("connect");
    connection
        .write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
        .expect("send the request");
    std::io::read_to_string(connection).expect("read the metrics")
}

#[test]
fn a_task_that_keeps_failing_shows_in_status_and_metrics_until_it_succeeds() {
    let mut cluster = Cluster::start("failing-task");
    cluster.wait_until_caught_up();
    cluster.stop_node(0);
    let obstacle = cluster.nodes[0].segment_dir().join("backtrack");
    fs::write(&obstacle, "").expect("put a file in the directory's place");
    let address = format!("127.0.0.1:{}", free_ports(1));
    let flags = vec!["--backtrack-seconds=600".into(), format!("--metrics={address}")];
    cluster.start_node_with(0, &flags);
    let is_shown = || {
        let status = cluster
            .quorumctl()
            .args(["node", "status"])
            .output()
            .expect("run quorumctl");
        String::from_utf8_lossy(&status.stdout).contains("keeping snapshots for clones keeps failing")
    };
    let has_gauge = |value| {
        let metrics = scrape(&address);
        metrics
            .lines()
            .any(|line| line.starts_with("pg_quorum_tasks_failing{") && line.ends_with(value))
    };
    wait_for("the failure is shown", Duration::from_secs(30), is_shown);
    assert!(has_gauge(" 1"));
    fs::remove_file(&obstacle).expect("remove the file");
    wait_for("the failure is over", Duration::from_secs(60), || !is_shown());
    assert!(has_gauge(" 0"));
}
