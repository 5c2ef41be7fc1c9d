//! A rejoin keeps what the new primary lacks, and gives a follower that can become the primary again.

use std::time::Duration;

use client::{ClientConfig, CloneIdentity, HeldVolume, NewClone, clone_volume_as};
use deployment::{Server, ShutdownMode};
use pg_quorum_tests::cluster::Plan;
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::regions::{EAST, PATIENCE, Region, Regions, WEST};
use pg_quorum_tests::{sql, wait_for};
use quorum::follow::{Taker, demoted};
use types::{SourceVolume, VolumeId};

use super::seeds::{
    assert_says, catch_up, execute, kill_until_it_ends, lsn, make_pages, names, plan_with, switch_over, value,
};

fn rejoin(regions: &Regions, region: usize, name: &str) -> String {
    format!(
        "--volume {name} follower rejoin --source {}",
        regions[1 - region].nodes()
    )
}

/// Starts a server on the only lost clone of a region whose `shop` has no server.
fn open_lost(regions: &mut Regions, region: usize) -> Server {
    let all = names(&regions[region]);
    let [shop, lost] = all.as_slice() else {
        panic!("expected a follower and one clone: {all:?}");
    };
    assert!(shop == "shop" && lost.starts_with("shop-lost-20"), "{all:?}");
    regions[region].run("--volume shop volume rename aside");
    regions[region].run(&format!("--volume {lost} volume rename shop"));
    let server = regions.add_writer(region);
    regions[region].run(&format!("--volume shop volume rename {lost}"));
    regions[region].run("--volume aside volume rename shop");
    server
}

/// Stops the west's writer, and returns one that has taken its place in the east.
fn switch_back(regions: &mut Regions, west: &Server) -> Server {
    catch_up(&regions[EAST], "shop", west);
    west.stop(ShutdownMode::Fast).expect("stop the writer");
    switch_over(&regions[EAST]);
    regions.add_writer(EAST)
}

/// Promotes the west behind a cut link, and writes 10 and 20 in the east, and 2 in the west. Returns the two writers.
fn diverge(regions: &mut Regions) -> (Server, Server) {
    let east = regions[EAST].servers[0].clone();
    execute(&east, "CREATE TABLE t AS SELECT 1 AS a");
    catch_up(&regions[WEST], "shop", &east);
    regions.link.cut();
    execute(
        &east,
        "INSERT INTO t VALUES (10); INSERT INTO t VALUES (20); BEGIN; INSERT INTO t VALUES (40); ROLLBACK",
    );
    regions[WEST].run("--volume shop follower promote --accept-loss --skip-archive");
    let west = regions.add_writer(WEST);
    execute(&west, "INSERT INTO t VALUES (2)");
    regions.link.restore();
    (east, west)
}

#[test]
fn each_acknowledged_commit_is_in_the_primary_or_the_lost_clone() {
    let mut regions = Regions::without_follower("rejoin-ledger", &plan_with("--backtrack-seconds 3600"));
    let east = regions[EAST].servers[0].clone();
    let mut old = Ledger::prepare(&east, 1);
    regions.create_follower();
    let east_load = old.start(&east, 2);
    east_load.throttle(Duration::from_millis(10));
    east_load.wait_for_progress(100, PATIENCE);
    let before_cut = east_load.acknowledged_transactions();
    catch_up(&regions[WEST], "shop", &east);
    regions.link.cut();
    regions[WEST].run("follower promote --accept-loss --skip-archive");
    let west = regions.add_writer(WEST);
    let mut new = old.of_clone(before_cut);
    let west_load = new.start(&west, 2);
    west_load.throttle(Duration::from_millis(10));
    west_load.wait_for_progress(100, PATIENCE);
    east_load.wait_for_progress(100, PATIENCE);
    regions.link.restore();

    // The old writer is still acknowledging commits when it is fenced.
    let rejoined = regions[EAST].json(&rejoin(&regions, EAST, "shop"));
    east_load.ask_to_stop();
    east.kill_everything().expect("kill the old writer");
    old.finish(east_load);
    west_load.wait_for_progress(100, PATIENCE);
    new.finish(west_load);
    new.unknown.extend(old.acknowledged.iter().chain(&old.unknown));
    new.check(&mut sql::connect(&west.uri()));
    let lost = open_lost(&mut regions, EAST);
    old.check(&mut sql::connect(&lost.uri()));

    let rows = |server: &Server| {
        value(server, "SELECT count(*) FROM ledger WHERE session < 1000")
            .parse::<u64>()
            .expect("a number")
    };
    let (kept, all) = (rows(&west), rows(&lost));
    let counted = rejoined["lost"]["commits"]["count"]
        .as_u64()
        .expect("a number of commits");
    println!(
        "the east acknowledged {} commits: {kept} are in the primary, {} only in the clone (rejoin counted {counted}); the primary has {} of the west",
        old.acknowledged.len(),
        all - kept,
        value(&west, "SELECT count(*) FROM ledger WHERE session >= 1000"),
    );
    assert!(counted >= 100 && counted == all - kept, "{rejoined}");
    new.check(&mut sql::connect(&switch_back(&mut regions, &west).uri()));
}

fn killed_rejoins_leave_one_clone(name: &str, flags: &str) {
    let mut regions = Regions::without_follower(name, &plan_with(flags));
    regions.create_follower();
    let (east, west) = diverge(&mut regions);
    make_pages(&regions[EAST], &east);
    regions[EAST].run("volume set --quota 5GB");
    let (old, command) = (
        regions[EAST].status()["volume"].clone(),
        rejoin(&regions, EAST, "shop"),
    );
    assert_says(
        &regions[WEST].refusal(&rejoin(&regions, WEST, "shop")),
        "--undo-promotion",
    );
    kill_until_it_ends(&regions[EAST], &command);
    assert_says(&regions[EAST].run(&command), "The source has all of its log");
    assert_ne!(regions[EAST].status()["volume"], old);
    assert!(regions[EAST].json("--volume shop volume show")["quota_bytes"].is_u64());
    east.kill_everything().expect("kill the old writer");
    assert_eq!(
        value(&open_lost(&mut regions, EAST), "SELECT sum(a) FROM t"),
        "31"
    );
    assert_eq!(
        value(&switch_back(&mut regions, &west), "SELECT sum(a) FROM t"),
        "3"
    );
}

#[test]
fn a_killed_rejoin_continues_from_the_nodes_pages() {
    killed_rejoins_leave_one_clone("rejoin-pages", "--backtrack-seconds 3600");
}

#[test]
fn a_killed_rejoin_continues_from_the_regions_archive() {
    killed_rejoins_leave_one_clone("rejoin-archive", "");
}

fn uuid(region: &Region, name: &str) -> VolumeId {
    let status = region.json(&format!("--volume {name} follower status"));
    serde_json::from_value(status[0]["volume"].clone()).expect("a UUID")
}

#[test]
fn a_rejoin_takes_the_clone_that_release_0_2_0_has_left() {
    let mut regions = Regions::without_follower("rejoin-earlier", &plan_with("--backtrack-seconds 3600"));
    regions.create_follower();
    let (east, _west) = diverge(&mut regions);
    east.kill_everything().expect("kill the old writer");
    let old = uuid(&regions[EAST], "shop");
    let mut config = ClientConfig::parse(&regions[EAST].nodes()).expect("addresses");
    config.volume = Some(old);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let owner = HeldVolume::owner("a test".to_owned());
        let held = HeldVolume::take(&config, &owner, Taker::Tool, true).await;
        let held = held.expect("take the volume");
        let end = held.attachment.vdl;
        held.release().await;
        // The arithmetic of that release.
        const ODD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
        let product = (old.0.as_u128() ^ u128::from(end.0)).wrapping_mul(ODD);
        let bits = (product ^ (product >> 64)).wrapping_mul(ODD);
        let clone = NewClone {
            volume: VolumeId(uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid()),
            name: Some("shop-lost-2026-12-01".parse().expect("a name")),
            until: None,
            token: None,
        };
        let identity = CloneIdentity {
            system_identifier: (1 << 62) | (bits >> 66) as u64,
            replication: None,
        };
        clone_volume_as(&config, &clone, identity).await.expect("clone");
    });

    let rejoined = regions[EAST].json(&rejoin(&regions, EAST, "shop"));
    assert_eq!(rejoined["lost"]["name"], "shop-lost-2026-12-01", "{rejoined}");
    let lost = open_lost(&mut regions, EAST);
    assert_eq!(value(&lost, "SELECT sum(a) FROM t"), "31");
}

/// A third follower has what the promoted one has missed. It is pointed at that one, as by a rejoin that is interrupted.
#[test]
fn a_follower_beyond_the_fork_stops_as_diverged() {
    let mut regions = Regions::without_follower("rejoin-third", &plan_with(""));
    regions.create_follower();
    let create = format!(
        "follower create --of shop --source {} --name",
        regions[EAST].nodes()
    );
    regions[EAST].run(&format!("{create} ahead"));
    let (east, west) = diverge(&mut regions);
    catch_up(&regions[EAST], "ahead", &east);
    east.kill_everything().expect("kill the old writer");
    let source = SourceVolume {
        volume: uuid(&regions[WEST], "shop"),
        nodes: regions[WEST].cluster.addresses(),
    };
    let mut config = ClientConfig::parse(&regions[EAST].nodes()).expect("addresses");
    config.volume = Some(uuid(&regions[EAST], "ahead"));
    let end = tokio::runtime::Runtime::new()
        .expect("a runtime")
        .block_on(async {
            let owner = HeldVolume::owner("a test".to_owned());
            let mut held = HeldVolume::take(&config, &owner, Taker::Tool, true)
                .await
                .expect("take the follower");
            held.settle(demoted(&held.attachment, source))
                .await
                .expect("change its source");
            let end = held.attachment.vdl;
            held.release().await;
            end
        });
    execute(&west, "CREATE TABLE longer AS SELECT generate_series(1, 10000)");
    let relay = || regions[EAST].json("--volume ahead follower status")[0]["relay"].clone();
    wait_for("the follower has diverged", PATIENCE, || {
        relay()["state"] == "diverged"
    });
    assert_eq!(lsn(&relay()["vdl"]), end.0);

    assert_says(
        &regions[EAST].run(&rejoin(&regions, EAST, "ahead")),
        "with 2 commits from 20",
    );
    catch_up(&regions[EAST], "ahead", &west);
}

#[test]
fn a_volume_that_ends_before_the_fork_only_changes_its_source() {
    let mut regions = Regions::start("rejoin-role");
    let east = regions[EAST].servers[0].clone();
    execute(&east, "CREATE TABLE t AS SELECT 1 AS a");
    regions[EAST].run("--volume shop volume clone --name other");
    assert_says(
        &regions[EAST].refusal(&rejoin(&regions, EAST, "other")),
        "no log in common",
    );
    assert_says(
        &regions[EAST].refusal(&rejoin(&regions, EAST, "shop")),
        "is not a primary",
    );
    execute(&east, "INSERT INTO t VALUES (1)");
    east.stop(ShutdownMode::Fast).expect("stop the writer");
    let old = regions[EAST].status()["volume"].clone();
    let end = regions[EAST].json("volume list")[1]["vdl"]
        .as_u64()
        .expect("a VDL");
    wait_for("the follower has all", PATIENCE, || {
        lsn(&regions[WEST].status()["relay"]["vdl"]) >= end
    });
    regions.link.cut();
    regions[WEST].run("follower promote --accept-loss --skip-archive");
    let west = regions.add_writer(WEST);
    execute(&west, "INSERT INTO t VALUES (1)");
    regions.link.restore();

    let rejoined = regions[EAST].json(&format!("follower rejoin --source {}", regions[WEST].nodes()));
    assert!(
        rejoined["volume"] == old && rejoined["lost"].is_null(),
        "{rejoined}"
    );
    assert_eq!(names(&regions[EAST]), ["other", "shop"]);
    assert_eq!(
        value(&switch_back(&mut regions, &west), "SELECT sum(a) FROM t"),
        "3"
    );
}

/// Each region has its own authority, and `pki use` names the credentials for both.
#[test]
fn regions_with_tls_and_tokens_switch_over_and_rejoin() {
    let plan = Plan {
        plain: false,
        ..plan_with("")
    };
    let mut regions = Regions::without_follower("rejoin-tls", &plan);
    regions.create_follower();
    let east = regions[EAST].servers[0].clone();
    execute(&east, "CREATE TABLE t AS SELECT 1 AS a");
    east.stop(ShutdownMode::Fast).expect("stop the writer");
    switch_over(&regions[WEST]);
    let west = regions.add_writer(WEST);
    catch_up(&regions[EAST], "shop", &west);

    regions.link.cut();
    regions[EAST].run("--volume shop follower promote --accept-loss --skip-archive");
    let east = regions.add_writer(EAST);
    execute(&east, "INSERT INTO t VALUES (2)");
    execute(&west, "INSERT INTO t VALUES (10)");
    regions.link.restore();
    assert_says(
        &regions[WEST].run(&rejoin(&regions, WEST, "shop")),
        "with 1 commit at 20",
    );
    west.kill_everything().expect("kill the old writer");
    assert_eq!(
        value(&open_lost(&mut regions, WEST), "SELECT sum(a) FROM t"),
        "11"
    );
    east.stop(ShutdownMode::Fast).expect("stop the writer");
    switch_over(&regions[WEST]);
    assert_eq!(value(&regions.add_writer(WEST), "SELECT sum(a) FROM t"), "3");
}
