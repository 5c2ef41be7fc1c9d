//! `doctor`, `volume show` and the nodes' metrics in both regions.

use std::io::{Read, Write};
use std::net::TcpStream;

use client::{ClientConfig, HeldVolume, observe_volume};
use deployment::Signal;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::regions::{EAST, PATIENCE, Region, Regions, WEST};
use pg_quorum_tests::wait_for;
use quorum::follow::{Taker, demoted};
use types::SourceVolume;

/// Waits until the findings about the volume that are not ok are exactly these: each a check, and a part of its message.
fn expect(region: &Region, expected: &[(&str, &str)]) {
    let mut last = Vec::new();
    wait_for(&format!("the findings {expected:?}"), PATIENCE, || {
        let report = region.json("doctor");
        let findings = report["findings"].as_array().into_iter().flatten();
        let bad = findings.filter(|it| it["status"] != "ok" && !it["volume"].is_null());
        let found =
            Vec::from_iter(bad.map(|it| format!("{} {}", it["check"].as_str().unwrap(), it["message"])));
        if found != last {
            eprintln!("{found:?}");
            last.clone_from(&found);
        }
        let matches =
            |(line, (check, text)): (&String, &(&str, &str))| line.starts_with(check) && line.contains(text);
        report.is_object() && found.len() == expected.len() && found.iter().zip(expected).all(matches)
    });
}

/// Restarts a region's first node with metrics, and returns their port.
fn serve_metrics(region: &mut Region) -> u16 {
    let port = free_ports(1);
    region.cluster.stop_node(0);
    region
        .cluster
        .add_node_flag(format!("--metrics=127.0.0.1:{port}"));
    region.cluster.start_node(0);
    port
}

/// Waits until a node has a line for each of these metrics, with this end.
fn expect_metrics(port: u16, expected: &[(&str, &str)]) {
    wait_for(&format!("the metrics {expected:?}"), PATIENCE, || {
        let (mut stream, mut text) = (TcpStream::connect(("127.0.0.1", port)).unwrap(), String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_string(&mut text).unwrap();
        expected.iter().all(|(name, end)| {
            text.lines()
                .any(|line| line.starts_with(&format!("pg_quorum_{name}{{")) && line.ends_with(end))
        })
    });
}

#[test]
fn doctor_and_metrics_report_a_followers_troubles_in_both_regions() {
    let mut regions = Regions::start("regions-doctor");
    let ports = [EAST, WEST].map(|region| serve_metrics(&mut regions[region]));
    let lone_writer = ("successor", "no replica is running");
    expect(&regions[WEST], &[("successor", "the follower has no replica")]);
    regions.add_replica(WEST);
    expect(&regions[WEST], &[]);
    expect(&regions[EAST], &[lone_writer]);

    let [east, west] = [EAST, WEST].map(|region| regions[region].json("volume show"));
    assert_eq!(west["regions"]["source"]["volume"], east["volume"]);
    assert_eq!(east["regions"]["followers"][0]["volume"], west["volume"]);
    assert!(regions[WEST].run("volume show").contains("relay       streaming"));
    assert!(regions[WEST].run("volume list").contains("follower of"));
    assert!(regions[EAST].run("volume list").contains("primary, 1 follower"));
    for (port, is_follower) in ports.into_iter().zip([" 0", " 1"]) {
        let streaming = ("follower_state", "state=\"streaming\"} 1");
        expect_metrics(
            port,
            &[
                ("is_follower", is_follower),
                streaming,
                ("follower_lag_bytes", ""),
                ("follower_lag_seconds", ""),
            ],
        );
    }

    regions.link.cut();
    expect(&regions[WEST], &[("regions", "disconnected")]);
    expect(&regions[EAST], &[lone_writer, ("regions", "silent")]);
    expect_metrics(ports[WEST], &[("follower_state", "state=\"disconnected\"} 1")]);
    expect_metrics(ports[EAST], &[("follower_state", "state=\"silent\"} 1")]);
    regions.link.restore();
    expect(&regions[EAST], &[lone_writer]);
    regions[WEST].end_relay(Signal::TERM);
    expect(&regions[WEST], &[("regions", "no relay is running")]);
    regions[WEST].start_relay();
    expect(&regions[WEST], &[]);
}

#[test]
fn doctor_reports_an_interrupted_switchover_until_it_is_repeated() {
    let mut regions = Regions::start("regions-unfinished");
    regions.add_replica(WEST);
    regions[WEST].wait_until_restorable();
    let [east, west] = [EAST, WEST].map(|region| ClientConfig::parse(&regions[region].nodes()).unwrap());
    // The first half of a switchover.
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let successor = SourceVolume {
            volume: observe_volume(&west).await.unwrap().volume,
            nodes: west.nodes.clone(),
        };
        let owner = HeldVolume::owner("a test".to_owned());
        let mut held = HeldVolume::take(&east, &owner, Taker::Tool, true).await.unwrap();
        held.settle(demoted(&held.attachment, successor)).await.unwrap();
        held.release().await;
    });
    for region in [EAST, WEST] {
        expect(&regions[region], &[("regions", "follow each other")]);
    }
    regions.switch_over_to(WEST);
    expect(&regions[EAST], &[]);
    expect(&regions[WEST], &[("successor", "no replica is running")]);
}
