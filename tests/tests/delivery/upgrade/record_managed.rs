//! Writes the fixture that `releases::managed_fixture` describes.

use std::fs;
use std::process::Command;

use api::{Access, State};
use deployment::{NodeFlags, Release, ShutdownMode, Signal, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::service::Service;
use pg_quorum_tests::sql;
use serde_json::{Value, json};

use crate::releases::managed_fixture::{
    Archive, CONTENT, EAST, EXPECTED, Expected, FILES, Recorded, WEST, archive_flags, quorumctl,
    wait_for_archive, wait_for_follower,
};

const POLICY: &str = "--cpu=0.5:3 --memory=256MB:1GB --replicas=0:2 --scale-up-after=10m --scale-down-after=20m --sleep-after=1h \
     --ignore=autovacuum --ignore-roles=monitor --allow=127.0.0.0/8";
/// For the certificates and tokens that the supervisor does not renew.
const LIFETIME: &str = "36500d";
const ORDERS: &str = "CREATE TABLE orders (id int PRIMARY KEY, item text); \
     INSERT INTO orders SELECT n, repeat('item ', n % 50) FROM generate_series(1, 2000) n";

pub fn record(release: Release) {
    let [mut east, mut west] = [EAST, WEST].map(|region| region.stopped(&release.binaries()));
    let shop = create_source(&mut east);
    let follower = create_follower(&east, &mut west);
    east.psql(&shop.uri, "UPDATE orders SET item = 'relayed' WHERE id % 100 = 0");
    let archive = Archive {
        folder: "archive".to_owned(),
        key: None,
        volume: shop.volume.to_string(),
        database: "app".to_owned(),
        content: east.psql(&shop.uri, CONTENT),
    };
    wait_for_follower(&west, &follower.reader_uri, &archive.content);
    let follower = describe(&west, follower);
    west.supervisor.stop().unwrap();
    stop_nodes(&mut west);

    // An archive of the branch would add megabytes.
    wait_for_archive(&east.cluster, "shop");
    for node in 0..6 {
        east.cluster.stop_node(node);
        east.cluster.start_node(node);
    }
    east.run(&["branch", "shop", "staging", "--sleep-after=never", "--quota=2GB"]);
    let staging: Access = east.database(&["reset-password", "staging"]);
    east.psql(&staging.uri, "DELETE FROM orders WHERE id % 7 = 0");
    east.psql(&shop.uri, "INSERT INTO orders VALUES (0, 'not yet relayed')");
    let expected = Expected {
        shop: describe(&east, shop),
        staging: describe(&east, staging),
        follower,
        archives: vec![archive, create_encrypted_archive(release, &east)],
    };
    east.run(&["stop", "staging"]);
    east.run(&["set", "shop", "--sleep-after=2s"]);
    east.wait_for_state("shop", State::Sleeping);
    east.run(&["set", "shop", "--sleep-after=1h"]);
    // `Supervisor::stop` would delete the caches.
    east.supervisor.gateway().stop(Signal::TERM);
    east.supervisor.process().stop(Signal::TERM);
    stop_nodes(&mut east);

    let expected = serde_json::to_string_pretty(&expected).unwrap() + "\n";
    fs::write(release.fixtures().join(EXPECTED), expected).unwrap();
    pack(release, [&east, &west]);
}

fn create_source(east: &mut Service) -> Access {
    pki(east, &["node", "--days", LIFETIME]);
    pki(east, &["compute", "--days", LIFETIME]);
    pki(east, &["token", "--lasts", LIFETIME]);
    start(east, &archive_flags(&east.cluster, "archive"));
    let flags = POLICY.split_whitespace().chain(["--shares=2", "--quota=10GB"]);
    let shop = east.create("shop", &Vec::from_iter(flags));
    east.run(&["set", "shop", "work_mem=7MB"]);
    east.psql(&shop.uri, "CREATE EXTENSION IF NOT EXISTS pg_quorum");
    east.psql(&shop.uri, ORDERS);
    issue_token(east, &shop);
    wait_for_archive(&east.cluster, "shop");
    shop
}

fn create_follower(east: &Service, west: &mut Service) -> Access {
    let authorities = [east.cluster.layout.pki(), west.cluster.layout.pki()];
    capture(Command::new("cp").arg("-aT").args(authorities)).unwrap();
    start(west, &archive_flags(&east.cluster, "restore-from"));
    let source = east.cluster.addresses().join(",");
    quorumctl(
        &west.cluster,
        &[
            "follower",
            "create",
            "--of=shop",
            "--without-archive",
            "--source",
            &source,
        ],
    )
    .unwrap();
    let follower = west.database(&["adopt", "shop"]);
    issue_token(west, &follower);
    follower
}

/// Archives a cluster of one database, with rows both in its snapshot and in its WAL.
fn create_encrypted_archive(release: Release, east: &Service) -> Archive {
    let (folder, key, root) = ("encrypted", "pki/archive.key", east.directory());
    east.supervisor.account.create_dir(&root.join(folder)).unwrap();
    fs::write(root.join(key), "5a".repeat(32)).unwrap();
    let plan = Plan {
        binaries: Some(release.binaries()),
        node_flags: vec![
            format!("--archive={}", root.join(folder).display()),
            format!("--archive-key={}", root.join(key).display()),
            "--archive-delay=1".to_owned(),
        ],
        ..Plan::default()
    };
    let cluster = Cluster::nodes_only("encrypted", plan);
    let uri = cluster.server.database_uri("template1");
    cluster.make_stock_cluster(&["--wal-segsize=1"]);
    cluster.start_server();
    for statement in [
        "UPDATE pg_database SET datistemplate = false",
        "DROP DATABASE template0",
        "DROP DATABASE postgres",
        ORDERS,
        "SELECT pg_switch_wal()",
    ] {
        sql::execute(&mut sql::connect(&uri), statement);
    }
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    cluster.server.configure(&cluster.quorum_settings()).unwrap();
    cluster.start_server();
    let client = &mut sql::connect(&uri);
    sql::execute(
        client,
        "CREATE EXTENSION pg_quorum; DELETE FROM orders WHERE id % 9 = 0",
    );
    let volume = sql::value(client, "SELECT volume FROM quorum.volume");
    wait_for_archive(&cluster, &volume);
    Archive {
        folder: folder.to_owned(),
        key: Some(key.to_owned()),
        volume,
        database: "template1".to_owned(),
        content: sql::value(client, CONTENT),
    }
}

fn pki(region: &Service, arguments: &[&str]) {
    let mut command = region.cluster.quorumctl();
    capture(
        command
            .arg("pki")
            .args(arguments)
            .arg("--dir")
            .arg(region.cluster.layout.pki()),
    )
    .unwrap();
}

fn issue_token(region: &Service, database: &Access) {
    let volume = database.volume.to_string();
    pki(
        region,
        &[
            "token",
            "--volume",
            &volume,
            "--name",
            &format!("volume-{volume}"),
            "--lasts",
            LIFETIME,
        ],
    );
}

fn start(region: &mut Service, flags: &NodeFlags) {
    (0..6).for_each(|node| region.cluster.start_node_with(node, flags));
    region.start_supervisor();
    region.start_gateway(0);
}

fn stop_nodes(region: &mut Service) {
    (0..3).for_each(|node| region.cluster.kill_node(node));
    (3..6).for_each(|node| region.cluster.stop_node(node));
}

fn describe(region: &Service, access: Access) -> Recorded {
    let name = access.name.as_str();
    region.wait_until(name, "its layout", |shown| shown.layout.is_some());
    let all: Value = region.database(&["show", name]);
    let mut shown = json!({
        "layout": {"quota_bytes": all["layout"]["quota_bytes"], "share_count": all["layout"]["share_count"]},
        "regions": {"role": all["regions"]["role"]},
    });
    for key in ["volume", "postgres", "created_at_ms", "origin", "policy"] {
        shown[key] = all[key].clone();
    }
    Recorded {
        name: name.to_owned(),
        volume: access.volume.to_string(),
        content: region.psql(&access.reader_uri, CONTENT),
        uri: access.uri,
        reader_uri: access.reader_uri,
        shown,
    }
}

/// The large dictionary finds the pages that nodes and caches have in common.
fn pack(release: Release, regions: [&Service; 2]) {
    let mut tar = Command::new("tar");
    tar.current_dir(regions[0].directory().parent().unwrap())
        .args([
            "--create",
            "--sparse",
            "--sort=name",
            "--use-compress-program=xz --lzma2=dict=192MiB",
        ])
        .args([
            "--exclude=quorumd.*",
            "--exclude=postmaster.opts",
            "--exclude=bin",
            "--exclude=run",
        ])
        .args([
            "--exclude=config",
            "--exclude=gateway.log",
            "--exclude=supervisor.log",
        ])
        .args([r"--transform=s/^\(east\|west\)-[0-9a-f]*/\1/", "--file"])
        .arg(release.fixtures().join(FILES));
    tar.args(regions.map(|region| region.directory().file_name().unwrap()));
    capture(&mut tar).unwrap();
}
