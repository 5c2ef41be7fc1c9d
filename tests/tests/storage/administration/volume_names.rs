//! A name belongs to one volume, and can be changed.

use std::thread;

use deployment::ShutdownMode;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::wait_for;

use crate::administration::tool::{PATIENCE, assert_fails, command, json, outcome, run};

fn assert_one_succeeds(cluster: &Cluster, line: &str) {
    let commands = [(); 3].map(|()| command(cluster, line));
    let threads = commands.map(|mut command| thread::spawn(move || outcome(&mut command)));
    let outcomes = threads.map(|thread| thread.join().unwrap());
    let refusals = Vec::from_iter(outcomes.iter().filter_map(|outcome| outcome.as_ref().err()));
    assert_eq!(refusals.len(), 2, "{outcomes:?}");
    assert!(
        refusals.iter().all(|text| text.contains("already")),
        "{refusals:?}"
    );
}

#[test]
fn one_of_several_simultaneous_creates_gets_the_name() {
    let cluster = Cluster::nodes_only(
        "one-create",
        Plan {
            plain: true,
            ..Plan::default()
        },
    );
    assert_one_succeeds(&cluster, "volume create --name shop");
    assert_eq!(json(&cluster, "volume list").as_array().unwrap().len(), 1);
}

#[test]
fn one_of_several_simultaneous_clones_gets_the_name() {
    let cluster = Cluster::start("one-clone");
    assert_one_succeeds(&cluster, "volume clone --name staging");
    assert_eq!(json(&cluster, "volume list").as_array().unwrap().len(), 2);
    assert_fails(&cluster, "volume rename staging", "already exists");
    run(&cluster, "--volume staging volume rename test").unwrap();
    run(&cluster, "volume rename staging").unwrap();
    run(
        &cluster,
        "--volume staging pki token --dir pki --role reader --replace",
    )
    .unwrap();
    assert_fails(&cluster, "volume rename other", "only permits reading");
}

#[test]
fn node_status_shows_other_volumes_only_on_nodes_without_the_tokens_own() {
    let cluster = Cluster::start("further-tokens");
    run(&cluster, "volume rename shop").unwrap();
    run(&cluster, "volume clone --name staging").unwrap();
    let names = || {
        let rows = json(&cluster, "node status");
        Vec::from_iter(
            rows.as_array()
                .unwrap()
                .iter()
                .map(|row| row["volume_name"].clone()),
        )
    };
    assert_eq!(names(), ["shop"; 6]);
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    run(&cluster, "--volume shop volume delete --yes").unwrap();
    assert_eq!(names(), ["staging"; 6]);
    assert_fails(&cluster, "--volume shop volume show", "(staging)");
}

#[test]
fn a_rename_works_with_a_zone_down_and_can_be_repeated() {
    const RENAME: &str = "--volume shop volume rename market";
    let mut cluster = Cluster::start("rename");
    run(&cluster, "volume rename shop").unwrap();
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    (0..3).for_each(|node| cluster.kill_node(node));
    assert_fails(&cluster, RENAME, "four");
    cluster.start_node(2);
    assert_eq!(json(&cluster, "volume show")["name"], "shop");
    assert!(run(&cluster, RENAME).unwrap().contains("az1-2"));

    (2..6).for_each(|node| cluster.kill_node(node));
    [0, 2, 3, 4, 5]
        .into_iter()
        .for_each(|node| cluster.start_node(node));
    let name_on = |cluster: &Cluster, node: usize| json(cluster, "node status")[node]["volume_name"].clone();
    assert_eq!(name_on(&cluster, 0), "shop");
    assert_eq!(json(&cluster, "--volume market volume show")["name"], "market");
    assert_fails(&cluster, "--volume shop volume show", "no volume is named");
    assert_fails(
        &cluster,
        "--volume typo volume rename market",
        "no volume is named",
    );
    run(&cluster, RENAME).unwrap();
    assert_eq!(name_on(&cluster, 0), "market");

    cluster.start_node(1);
    cluster.start_server();
    wait_for("the writer passes the name on", 2 * PATIENCE, || {
        name_on(&cluster, 1) == "market"
    });
}

mod long {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_further_tokens_volume_is_found_on_the_slowest_nodes() {
        let mut cluster = Cluster::start("slow-names");
        run(&cluster, "volume clone --name staging").unwrap();
        cluster.server.stop(ShutdownMode::Fast).unwrap();
        for az in ["az1", "az2", "az3"].repeat(2) {
            cluster.add_node(az, &[]);
        }
        (0..6).for_each(|node| cluster.pause_node(node));
        let mut show = command(&cluster, "--volume staging volume show");
        let shown = thread::spawn(move || outcome(&mut show));
        // The nodes of the volume answer a second after a quick listing has given up on them.
        thread::sleep(Duration::from_millis(1500));
        (0..6).for_each(|node| cluster.resume_node(node));
        assert!(shown.join().unwrap().unwrap().contains("staging"));
    }
}
