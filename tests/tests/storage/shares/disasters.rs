//! The loss of a zone, and of more.

use std::time::Duration;

use deployment::{ShutdownMode, Signal, kill};
use pg_quorum_tests::cluster::{Cluster, ZONES};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::members::wait_until_healed;
use pg_quorum_tests::replica::counter;
use pg_quorum_tests::{is_full, sql, wait_for};

use crate::shares::support::*;

#[test]
fn a_zone_down_stops_neither_commits_nor_reads() {
    let mut plan = plan(4, "");
    // Fewer buffers than the tables have pages.
    plan.settings = plan.settings.with("shared_buffers", "512kB");
    let (mut cluster, mut ledger) = start("zone-down", 4, plan);
    let load = start_load(&cluster, &mut ledger);
    let mut client = cluster.connect();
    for az in ZONES {
        let zone = cluster.zone(az);
        zone.iter().for_each(|node| cluster.kill_node(*node));
        load.wait_for_progress(50, TIMEOUT);
        let fetched = counter(&mut client, "pages_fetched");
        sql::execute(&mut client, "CHECKPOINT; SELECT quorum.drop_cache()");
        check_prepared_parts(&mut client);
        wait_for_shares(&cluster.server, 4, 2);
        assert!(counter(&mut client, "pages_fetched") > fetched);
        zone.iter().for_each(|node| cluster.start_node(*node));
        wait_until_healed(&cluster.server, &[]);
    }
    cluster
        .zone("az2")
        .iter()
        .for_each(|node| cluster.kill_node(*node));
    finish(&mut ledger, load);
    start_elsewhere(&mut cluster);
    check(&cluster.server, &ledger);
}

/// Kills the writer under load, before it can tell the nodes of its last commits.
fn lose_the_writer(cluster: &Cluster, ledger: &mut Ledger) {
    let load = start_load(cluster, ledger);
    load.throttle(Duration::ZERO);
    load.wait_for_progress(50, TIMEOUT);
    kill(cluster.link_worker(), Signal::STOP);
    cluster.burn_compute();
    ledger.finish(load);
}

/// The nodes that are lost besides the writer. One share has a single holder left.
#[derive(Clone, Copy, Debug)]
struct Loss {
    zone: usize,
    /// The zone of the one more node.
    other_zone: usize,
    share: u32,
    /// Whether the last holder was down when the writer started, and since.
    has_missed_start: bool,
}

fn losses() -> Vec<Loss> {
    let all = (0..48).map(|number| Loss {
        zone: number % 3,
        other_zone: (number % 3 + 1 + number / 24) % 3,
        share: number as u32 % 4,
        has_missed_start: number / 12 % 2 == 1,
    });
    // A voter and a page member, each with and without the last start.
    let chosen = all
        .enumerate()
        .filter(|(number, _)| is_full() || [0, 10, 17, 39].contains(number));
    chosen.map(|(_, loss)| loss).collect()
}

#[test]
fn every_zone_plus_one_exports_all_acknowledged_commits() {
    let (mut cluster, mut ledger) = start("zone-plus-one", 4, plan(4, ""));
    for loss in losses() {
        println!("{loss:?}");
        wait_until_healed(&cluster.server, &[]);
        let holder_in = |zone: usize| holder(&cluster, ZONES[zone], &format!("{}/4", loss.share)).0;
        let last = holder_in(3 - loss.zone - loss.other_zone);
        let lost = [cluster.zone(ZONES[loss.zone]), vec![holder_in(loss.other_zone)]].concat();
        if loss.has_missed_start {
            cluster.kill_node(last);
            cluster.server.stop(ShutdownMode::Fast).unwrap();
            cluster.start_server();
        }
        lose_the_writer(&cluster, &mut ledger);
        lost.iter().for_each(|node| cluster.kill_node(*node));
        if loss.has_missed_start {
            cluster.start_node(last);
        }

        let exported = start_in_new_directory(&cluster, "volume export");
        check(&exported, &ledger);
        exported.stop(ShutdownMode::Immediate).unwrap();
        std::fs::remove_dir_all(&exported.pgdata).unwrap();
        lost.iter().for_each(|node| cluster.start_node(*node));
        cluster.create_compute();
        cluster.start_server();
    }
    check(&cluster.server, &ledger);
}

/// Two nodes of the lost zone come back empty. Its other two, and a voter of another zone, have spares in their place.
#[test]
fn a_rebuild_from_three_survivors_gives_each_share_three_zones() {
    let (mut cluster, mut ledger) = start("shares-rebuild", 4, plan(4, ""));
    wait_until_healed(&cluster.server, &[]);
    let lost =
        [("az1", "0/4"), ("az1", "2/4"), ("az2", "1/4")].map(|(az, share)| holder(&cluster, az, share).0);
    lose_the_writer(&cluster, &mut ledger);
    cluster
        .zone("az1")
        .iter()
        .for_each(|node| cluster.wipe_node(*node));
    lost.iter().for_each(|node| cluster.kill_node(*node));
    for az in ["az1", "az1", "az2"] {
        cluster.add_node(az, &[]);
    }

    quorumctl(&cluster, "volume rebuild --yes");
    assert_eq!(of_shares(&cluster, "serving_zones"), [3; 4]);
    cluster
        .zone("az3")
        .iter()
        .for_each(|node| cluster.kill_node(*node));
    cluster.create_compute();
    cluster.start_server();
    let load = start_load(&cluster, &mut ledger);
    finish(&mut ledger, load);
    check(&cluster.server, &ledger);
}

/// Two holders of a share are away for far more log than the nodes would keep for them. Then the third one is lost.
#[test]
fn the_log_stays_until_two_zones_have_each_share() {
    let flags = "--kept-log 1MB --log-retention-bytes 1MB --test-log-file-bytes 1MB";
    let (mut cluster, ledger) = start("share-floor", 4, plan(4, flags));
    wait_until_healed(&cluster.server, &[]);
    cluster.wait_until_caught_up();
    let [first, second, third] = ZONES.map(|az| holder(&cluster, az, "2/4").0);
    cluster.kill_node(first);
    cluster.kill_node(second);
    let mut client = cluster.connect();
    create_parts(&mut client, 100..124, 400);
    let end: u64 = sql::value(&mut client, "SELECT pg_current_wal_lsn() - '0/0'")
        .parse()
        .unwrap();
    let of_voters = |cluster: &Cluster, key: &str| {
        let rows = json(cluster, "node status");
        let voters = rows
            .as_array()
            .unwrap()
            .iter()
            .filter(|row| row["is_page_member"] == false);
        Vec::from_iter(voters.map(|row| row[key].as_u64().unwrap()))
    };
    wait_for("the voters need no log for their own pages", TIMEOUT, || {
        of_voters(&cluster, "applied_lsn").iter().all(|lsn| *lsn >= end)
    });
    // The last holder keeps no log for the others, so it shows when the voters would have trimmed theirs.
    wait_for("the last holder has trimmed its log", TIMEOUT, || {
        json(&cluster, "node status")[third]["log_bytes"]
            .as_u64()
            .unwrap()
            < 8 << 20
    });
    let kept = of_voters(&cluster, "log_bytes");
    assert!(kept.iter().all(|bytes| *bytes > 16 << 20), "{kept:?}");

    cluster.kill_node(third);
    cluster.start_node(first);
    cluster.start_node(second);
    wait_for("the voters trim their logs", TIMEOUT, || {
        of_voters(&cluster, "log_bytes")
            .iter()
            .all(|bytes| *bytes < 8 << 20)
    });
    start_elsewhere(&mut cluster);
    check(&cluster.server, &ledger);
    check_parts(&mut cluster.connect(), 100..124, 400);
}
