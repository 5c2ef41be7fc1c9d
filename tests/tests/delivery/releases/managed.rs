//! The managed databases, keys, shares, followers and encrypted archives of each release.

use std::fs;
use std::path::PathBuf;

use api::{Access, State};
use deployment::{Binaries, NodeProcess, Release};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::service::{Service, connect};
use pg_quorum_tests::{replica, sql};
use serde_json::Value;

use crate::releases::fixture::adapt_identity;
use crate::releases::managed_fixture::{
    Archive, CONTENT, EAST, Expected, Recorded, Region, WEST, archive_flags, quorumctl, wait_for_archive,
    wait_for_follower,
};

fn releases() -> impl Iterator<Item = Release> {
    Release::RECORDED
        .iter()
        .copied()
        .filter(|release| release.has_databases())
}

#[test]
fn databases_keep_their_uris_policies_and_rows_and_a_follower_takes_over() {
    for release in releases() {
        println!("from {}", release.commit);
        let Expected {
            shop,
            staging,
            follower,
            ..
        } = Expected::of(release);
        let [mut east, mut west] = [EAST, WEST].map(|region| unpack(release, region));
        if release.commit == "5d0826cd" {
            assert_eq!(metadata_formats(&east), [6; 12]);
            assert_eq!(metadata_formats(&west), [7; 6]);
        }
        let caches = caches(&east);
        caches.iter().for_each(|pgdata| adapt_identity(pgdata));

        // The source is still down, so these rows are the follower's own.
        start_nodes_and_gateway(&mut west);
        west.start_supervisor();
        check(&west, &follower);

        start_nodes_and_gateway(&mut east);
        let refusal = east.try_psql(&staging.uri, "SELECT").unwrap_err();
        assert!(
            refusal.contains("is stopped"),
            "the gateway has its saved routes: {refusal}"
        );
        east.start_supervisor();
        east.wait_for_state("staging", State::Stopped);
        east.run(&["start", "staging"]);
        for database in [&shop, &staging] {
            check(&east, database);
            assert_eq!(east.psql(&database.uri, CONTENT), database.content);
            assert!(caches.contains(&east.writer(&database.name).pgdata));
            check_on_nodes(database);
        }

        wait_for_follower(&west, &follower.reader_uri, &shop.content);
        wait_for_archive(&east.cluster, "shop");
        wait_for_archive(&west.cluster, "shop");
        quorumctl(&west.cluster, &["--volume=shop", "follower", "switchover"]).unwrap();
        west.writer("shop");
        assert_eq!(west.psql(&follower.uri, CONTENT), shop.content);
        west.psql(&follower.uri, "INSERT INTO orders VALUES (-1, 'in the west')");
        wait_for_follower(&east, &shop.reader_uri, &west.psql(&follower.uri, CONTENT));
        for node in east.cluster.nodes.iter().chain(&west.cluster.nodes) {
            let log = fs::read_to_string(node.log()).unwrap();
            assert!(!log.contains("damaged") && !log.contains("ERROR"), "{log}");
        }
    }
}

#[test]
fn archives_with_shares_or_a_key_are_restored_on_empty_nodes() {
    for release in releases() {
        for archive in Expected::of(release).archives {
            restore(release, &archive);
        }
    }
}

fn restore(release: Release, archive: &Archive) {
    let mut cluster = Cluster::stopped(
        "restore",
        Plan {
            plain: true,
            ..Plan::default()
        },
    );
    let root = cluster.layout.root.clone();
    EAST.unpack(release, &root);
    fs::remove_dir_all(cluster.layout.nodes()).unwrap();
    let folder = root.join(&archive.folder).display().to_string();
    cluster.add_node_flag(format!("--archive={folder}"));
    let mut source = vec!["--volume", &archive.volume, "--from", &folder];
    let key = archive
        .key
        .as_ref()
        .map(|key| format!("--archive-key={}", root.join(key).display()));
    if let Some(key) = &key {
        let refusal = quorumctl(&cluster, &[&["archive", "verify"], &source[..]].concat()).unwrap_err();
        assert!(format!("{refusal:#}").contains("key"), "{refusal:#}");
        cluster.add_node_flag(key.clone());
        source.push(key);
    }
    (0..6).for_each(|node| cluster.start_node(node));
    for command in [["archive", "verify"], ["volume", "restore"]] {
        quorumctl(&cluster, &[&command, &source[..]].concat()).unwrap();
    }
    cluster.create_compute();
    cluster.start_server();
    let client = &mut sql::connect(&cluster.server.database_uri(&archive.database));
    assert_eq!(sql::value(client, CONTENT), archive.content);
}

fn unpack(release: Release, region: Region) -> Service {
    let service = region.stopped(&Binaries::locate());
    region.unpack(release, service.directory());
    service
}

fn start_nodes_and_gateway(region: &mut Service) {
    let flags = archive_flags(&region.cluster, "archive");
    (0..6).for_each(|node| region.cluster.start_node_with(node, &flags));
    region.start_gateway(0);
}

fn metadata_formats(region: &Service) -> Vec<u8> {
    let segments = region.cluster.nodes.iter().flat_map(NodeProcess::segment_dirs);
    segments
        .map(|segment| fs::read(segment.join("segment.meta")).unwrap()[8])
        .collect()
}

/// Returns the data directories that the supervisor has kept.
fn caches(region: &Service) -> Vec<PathBuf> {
    let entries = |directory: PathBuf| {
        fs::read_dir(directory)
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().path())
    };
    let volumes = entries(
        region
            .supervisor
            .process()
            .data
            .join("computes")
            .canonicalize()
            .unwrap(),
    );
    volumes
        .flat_map(entries)
        .flat_map(entries)
        .filter(|path| path.join("PG_VERSION").exists())
        .collect()
}

fn check(region: &Service, database: &Recorded) {
    let name = database.name.as_str();
    assert_eq!(region.psql(&database.reader_uri, CONTENT), database.content);
    region.wait_until(name, "its layout", |shown| shown.layout.is_some());
    assert_includes(&region.database(&["show", name]), &database.shown, name);
    assert_eq!(region.database::<Access>(&["uri", name]).uri, database.uri);
    println!("{name}: {}", database.content);
}

/// A later release may add keys.
fn assert_includes(found: &Value, recorded: &Value, path: &str) {
    match recorded.as_object() {
        Some(fields) => fields
            .iter()
            .for_each(|(key, value)| assert_includes(&found[key], value, &format!("{path}.{key}"))),
        None => assert_eq!(found, recorded, "{path}"),
    }
}

/// Reads all tables from the nodes. With the catalogs, they are spread over both shares.
fn check_on_nodes(database: &Recorded) {
    let client = &mut connect(&database.uri);
    sql::execute(
        client,
        "ALTER EXTENSION pg_quorum UPDATE; CREATE EXTENSION amcheck; CHECKPOINT",
    );
    replica::wait_until(
        client,
        "SELECT count(*) = 2 FROM quorum.shares WHERE serving_zones = 3 AND bytes > 0",
    );
    let fetched = replica::counter(client, "pages_fetched");
    sql::value(client, "SELECT quorum.drop_cache()");
    assert_eq!(sql::value(client, CONTENT), database.content);
    let damage = "SELECT count(*) FROM pg_class, verify_heapam(oid) WHERE relkind = 'r'";
    assert_eq!(sql::value(client, damage), "0");
    assert!(replica::counter(client, "pages_fetched") > fetched + 100);
}
