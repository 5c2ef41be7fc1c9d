//! `quorumctl doctor` and the alert rules, on a deployment that falls apart step by step.

mod alerts;

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use alerts::Samples;
use deployment::{Settings, ShutdownMode};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::sql;
use serde_json::Value;

/// Waits until exactly these checks are not ok, and returns the report. The free space of this machine is left out.
#[track_caller]
fn expect(cluster: &Cluster, expected: &str) -> String {
    let run = |flags: &[&str]| {
        cluster
            .quorumctl()
            .args(["doctor", "--ignore=disks"])
            .args(flags)
            .output()
            .unwrap()
    };
    let began = Instant::now();
    loop {
        let output = run(&["--json"]);
        let report: Value = serde_json::from_slice(&output.stdout).expect("a report as JSON");
        let mut found = BTreeSet::new();
        for finding in report["findings"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|finding| finding["status"] != "ok")
        {
            assert!(finding["remedy"].is_string(), "{finding}");
            found.insert(format!("{}={}", finding["check"], finding["status"]).replace('"', ""));
        }
        assert_eq!(
            output.status.code(),
            Some((!found.is_empty()).into()),
            "{report:#}"
        );
        if found == expected.split_whitespace().map(str::to_owned).collect() {
            print!("{}", String::from_utf8_lossy(&run(&[]).stdout));
            return report.to_string();
        }
        assert!(
            began.elapsed() < Duration::from_secs(90),
            "expected {expected}: {report:#}"
        );
        std::thread::sleep(Duration::from_millis(500));
    }
}

#[test]
fn the_doctor_and_the_alerts_name_each_risk_and_call_nothing_unseen_well() {
    let settings = Settings::default()
        .with("primary_conninfo", "user=postgres")
        .with("pg_quorum.lease", "1min")
        .with("autovacuum", "off");
    let mut cluster = Cluster::stopped(
        "doctor",
        Plan {
            settings,
            ..Plan::default()
        },
    );
    let (folder, metrics) = (cluster.layout.sockets().join("archive"), free_ports(6));
    cluster.server.account.create_dir(&folder).unwrap();
    for node in 0..6 {
        let flags = format!(
            "--archive {} --archive-delay 1 --metrics 127.0.0.1:{}",
            folder.display(),
            metrics + node
        );
        cluster.start_node_with(node.into(), &flags.split(' ').map(str::to_owned).collect());
    }
    expect(
        &cluster,
        "copies=unknown successor=unknown settings=unknown archive=unknown",
    );
    cluster.make_cluster();
    cluster.start_server();
    assert!(expect(&cluster, "successor=problem").contains("replica create"));
    let replica = cluster.create_successor(1);
    replica.start().unwrap();
    expect(&cluster, "");
    let well = Samples::scrape(metrics);

    let volume = pgdata::load_attachment(&replica.pgdata)
        .unwrap()
        .unwrap()
        .volume
        .to_string();
    cluster.renew_token(&volume, "10d");
    for statement in [
        "ALTER SYSTEM SET timezone = 'Asia/Tokyo'",
        "SELECT pg_reload_conf()",
    ] {
        sql::execute(&mut sql::connect(&replica.uri()), statement);
    }
    assert!(expect(&cluster, "credentials=problem settings=problem").contains("in timezone"));
    let neglected = Samples::scrape(metrics);
    cluster.renew_token(&volume, "100d");
    expect(&cluster, "settings=problem");

    // The nodes do not notice this, because they only add to the archive.
    let pieces = fs::read_dir(folder.join(&volume).join("files")).unwrap();
    pieces.for_each(|piece| fs::remove_file(piece.unwrap().path()).unwrap());
    assert!(expect(&cluster, "settings=problem archive=problem").contains("snapshot"));

    fs::remove_dir_all(&folder).unwrap();
    replica.stop(ShutdownMode::Fast).unwrap();
    sql::execute(&mut cluster.connect(), "CREATE TABLE t ()");
    (0..2).for_each(|node| cluster.kill_node(node));
    let silent = "nodes=problem credentials=unknown versions=unknown";
    expect(
        &cluster,
        &format!("copies=problem successor=problem archive=problem {silent}"),
    );
    let degraded = Samples::scrape(metrics).with("archive_restorable", 4, 1.0);
    cluster.kill_node(2);
    let unlisted = format!("successor=unknown settings=unknown {silent}");
    assert!(
        expect(&cluster, &format!("copies=problem archive=problem {unlisted}")).contains("volume rebuild")
    );
    (3..6).for_each(|node| cluster.kill_node(node));
    expect(&cluster, &format!("copies=unknown archive=unknown {unlisted}"));

    let cases = [
        (well.with_follower("streaming", 0.1), ""),
        (well.with("writer_alive", 6, 0.0).with("is_follower", 6, 1.0), ""),
        (well.with_follower("streaming", 90.0), "FollowerLagging"),
        (well.with_follower("silent", 90.0), "FollowerNotStreaming"),
        (
            well.with_follower("gap", 90.0),
            "FollowerNotStreaming FollowerCannotContinue",
        ),
        (neglected, "CredentialExpires SettingsDiffer"),
        (
            degraded,
            "NodeDown CopiesMissing QuorumAtRisk NoFitSuccessor ArchiveFailing",
        ),
        (Samples::scrape(metrics), "NodeDown MetricsMissing"),
        (well.with("membership_version", 1, 0.0), "CopiesMissing"),
        (well.with("indispensable_zones", 6, 1.0), "ZoneIndispensable"),
        (
            well.with("writer_alive", 6, 0.0)
                .replacing("streaming", "waiting"),
            "NoWriter ReplicaWaiting",
        ),
        (well.with("archive_missing", 1, 1.0), "NotArchived"),
        (well.with("archive_gaps", 6, 1.0), "ArchiveNotRestorable"),
        (
            well.with("disk_free_bytes", 1, 1.0).with("low_on_space", 1, 1.0),
            "DiskSpaceLow DiskFull",
        ),
        (
            well.replacing("az1-1\",version=\"", "az1-1\",version=\"9"),
            "MixedVersions",
        ),
        (
            well.with("tasks_failing", 1, 1.0).with("max_descriptors", 1, 1.0),
            "NodeUnhealthy DescriptorsLow",
        ),
    ];
    alerts::check(&cluster.layout.sockets(), &cases);
}
