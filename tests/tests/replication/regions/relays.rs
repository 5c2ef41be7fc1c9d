//! The follower's log stays its source's, whatever fails in between.

use std::time::Duration;

use deployment::{Signal, capture};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::regions::{EAST, PATIENCE, Regions, WEST};
use pg_quorum_tests::{sql, wait_for};

/// Waits until the follower has everything that the source has now.
fn catch_up(regions: &Regions) {
    let mut writer = sql::connect(&regions.writer_uri());
    let end = sql::value(&mut writer, "SELECT quorum.durable_lsn()");
    wait_for("the follower has caught up", PATIENCE, || {
        let status = regions[WEST].status();
        let vdl = status["relay"]["vdl"].as_str().unwrap_or("0/0");
        sql::value(&mut writer, &format!("SELECT ('{vdl}'::pg_lsn >= '{end}')::text")) == "true"
    });
}

#[test]
fn killed_relays_nodes_and_writers_leave_no_hole() {
    let mut regions = Regions::start("relays");
    let mut ledger = Ledger::prepare(&regions[EAST].servers[0], 1);
    regions.add_replica(EAST);
    let load = ledger.start_at(&regions.writer_uri(), 2);
    let step = |regions: &Regions| {
        load.wait_for_progress(50, PATIENCE);
        catch_up(regions);
    };
    regions[WEST].start_relay();
    regions[WEST].end_relay(Signal::KILL);
    step(&regions);
    // The relay that is woken has been replaced meanwhile.
    regions[WEST].start_relay();
    deployment::kill(regions[WEST].relay(), Signal::STOP);
    step(&regions);
    deployment::kill(regions[WEST].relay(), Signal::CONT);
    for zone in [[0, 1], [2, 3], [4, 5]] {
        for region in [EAST, WEST] {
            zone.iter()
                .for_each(|node| regions[region].cluster.kill_node(*node));
        }
        step(&regions);
        for region in [EAST, WEST] {
            zone.iter()
                .for_each(|node| regions[region].cluster.start_node(*node));
            regions[region].cluster.wait_until_caught_up();
        }
    }
    regions[EAST].servers[0]
        .kill_everything()
        .expect("kill the writer");
    step(&regions);
    regions.link.cut();
    regions[WEST].wait_for_state("disconnected");
    load.wait_for_progress(200, PATIENCE);
    regions.link.restore();
    ledger.finish(load);
    catch_up(&regions);

    regions.link.cut();
    regions[WEST].run("follower promote --accept-loss --skip-archive");
    ledger.check(&mut sql::connect(&regions.add_writer(WEST).uri()));
}

#[test]
fn the_relay_heals_its_follower() {
    let mut regions = Regions::start("relay-heals");
    regions[WEST].cluster.wipe_node(0);
    sql::execute(
        &mut sql::connect(&regions.writer_uri()),
        "CREATE TABLE t AS SELECT 1 AS a",
    );
    wait_for("six copies again", PATIENCE, || {
        regions[WEST].command("volume show").output().is_ok_and(|output| {
            output.status.success() && String::from_utf8_lossy(&output.stdout).matches("active").count() >= 6
        })
    });
    catch_up(&regions);
    assert_eq!(regions[WEST].status()["role"], "follower");
}

/// The relay would replace the two segments that go first, and the deletion would miss the new ones.
#[test]
fn the_relay_does_not_heal_a_follower_that_is_being_deleted() {
    let regions = Regions::start("relay-deletion");
    let west = &regions[WEST];
    west.wait_until_restorable();
    for node in &west.cluster.nodes[..2] {
        regions.bypass_link(WEST, node.port);
    }
    regions.link.set_delay(Duration::from_millis(200));
    let takeovers = || {
        let log = std::fs::read_to_string(west.cluster.layout.root.join("relay.log"));
        log.expect("the relay's log")
            .matches("relaying under epoch")
            .count()
    };
    let before = takeovers();
    capture(regions[EAST].place(&mut west.command("--volume shop volume delete --yes")))
        .expect("the deletion");
    assert_eq!(takeovers(), before, "the relay has outrun the command");
    assert_eq!(west.json("volume list"), serde_json::json!([]));
}

#[test]
fn a_relay_whose_follower_stalls_takes_bounded_memory() {
    let regions = Regions::start("relay-memory");
    (0..3).for_each(|node| regions[WEST].cluster.pause_node(node));
    let mut writer = sql::connect(&regions.writer_uri());
    sql::execute(
        &mut writer,
        "SELECT count(pg_logical_emit_message(true, '', repeat('x', 100000))) FROM generate_series(1, 2000)",
    );
    (0..3).for_each(|node| regions[WEST].cluster.resume_node(node));
    catch_up(&regions);
    let status = std::fs::read_to_string(format!("/proc/{}/status", regions[WEST].relay()))
        .expect("the relay's status");
    let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
    let peak_mb = words
        .nth(1)
        .and_then(|kb| kb.parse::<u64>().ok())
        .expect("its peak")
        >> 10;
    println!("the relay took {peak_mb} MB for 200 MB of log");
    assert!(peak_mb < 120);
}
