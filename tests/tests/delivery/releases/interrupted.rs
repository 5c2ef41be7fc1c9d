//! The migration of the first release's directories is killed before each change to a directory, and before each sync.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use deployment::{NodeProcess, Release};
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::members::stop_and_compare_pages;
use pg_quorum_tests::{c_library, is_full, wait_for};

use crate::releases::fixture::unpack;

/// Each round begins with the fixture, and kills the six nodes at six consecutive points. The short form has one round, in which
/// each start gets further than the one before.
#[test]
fn a_migration_survives_a_kill_at_any_point() {
    let (mut node_kills, mut server_kills) = (0, 0);
    for round in 0.. {
        let (mut cluster, sample) = unpack(Release::FIRST);
        let library = c_library::build(&cluster, "kill_at");
        let most_kills = if is_full() { 1 } else { usize::MAX };
        let kills_before = node_kills + server_kills;
        for index in 0..6 {
            let points = (6 * round + index + 1..).step_by(3).take(most_kills);
            let node = &cluster.nodes[index];
            node_kills += points
                .take_while(|at| is_node_killed(&cluster, node, &library, *at))
                .count();
        }
        (0..6).for_each(|node| cluster.start_node(node));
        let points = (round + 1..).take(most_kills);
        server_kills += points
            .take_while(|at| is_attach_killed(&cluster, &library, *at))
            .count();
        cluster.start_server();
        sample.check_volume(&cluster);
        assert!(stop_and_compare_pages(&cluster) > 2000);
        if !is_full() || node_kills + server_kills == kills_before {
            break;
        }
    }
    println!("killed {node_kills} starts of nodes and {server_kills} of the server");
    assert!(node_kills >= 20 && server_kills >= 5);
}

fn kill_at<'a>(command: &'a mut Command, library: &Path, below: &Path, at: usize) -> &'a mut Command {
    command
        .env("LD_PRELOAD", library)
        .env("KILL_PATH", below)
        .env("KILL_AT", at.to_string())
}

/// Runs a node until it is killed, or has opened its segment.
fn is_node_killed(cluster: &Cluster, node: &NodeProcess, library: &Path, at: usize) -> bool {
    let log = node.directory.join("interrupted.log");
    let mut command = cluster.server.account.command(cluster.server.binaries.quorumd());
    command
        .args([
            "--node",
            &node.name,
            "--az",
            &node.az,
            "--listen",
            &node.address(),
            "--data",
        ])
        .arg(node.data())
        .stderr(File::create(&log).unwrap());
    let mut process = kill_at(&mut command, library, &node.data(), at).spawn().unwrap();
    let said = || fs::read_to_string(&log).unwrap();
    let is_open = || said().contains("opened a segment");
    wait_for("the node ends or opens", Duration::from_secs(60), || {
        is_open() || process.try_wait().unwrap().is_some()
    });
    process.kill().unwrap();
    assert_eq!(
        process.wait().unwrap().signal(),
        Some(libc::SIGKILL),
        "{}",
        said()
    );
    !is_open()
}

/// Starts the server, and ends it again.
fn is_attach_killed(cluster: &Cluster, library: &Path, at: usize) -> bool {
    let server = &cluster.server;
    server.wait_for_former_postmaster();
    let logged_before = cluster.server_log().len();
    let mut start = server.account.command(server.binaries.postgres("pg_ctl"));
    start
        .args(["start", "--wait", "--pgdata"])
        .arg(&server.pgdata)
        .arg("--log")
        .arg(&server.log);
    // The exit status says little: the server's other processes are killed as well, at any time after the attach.
    kill_at(&mut start, library, &server.pgdata.join("pg_quorum"), at)
        .output()
        .unwrap();
    server.kill_everything().unwrap();
    let log = cluster.server_log().split_off(logged_before);
    if log.contains("attached to volume") {
        return false;
    }
    // A postmaster that is killed itself logs nothing.
    assert!(log.contains("signal 9") || !log.contains("FATAL"), "{log}");
    true
}
