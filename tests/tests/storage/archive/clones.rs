//! Clones at a time, and the space that clones take in the archive.

use deployment::ShutdownMode;
use pg_quorum_tests::cluster::parse_lsn;
use pg_quorum_tests::wait_for;

use crate::archive::archived::{Archived, PATIENCE, entries, execute, folder, now, value};

#[test]
fn archives_of_deleted_volumes_are_listed_and_deleted_or_expire() {
    let folder = folder();
    let path = folder.path().display().to_string();
    let mut archived = Archived::start("archive-deleted", &path, "");
    archived
        .cluster
        .server
        .stop(ShutdownMode::Fast)
        .expect("pg_ctl stop");
    for name in ["kept", "expiring"] {
        archived.run(&format!("volume clone --name {name}"));
        archived.wait_for_archive_of(name);
    }
    let delete = format!("archive delete --from {path} --volume kept");
    archived.assert_refused(&format!("{delete} --yes --force"), "delete the volume first");
    archived.run("--volume kept volume delete --yes");
    archived.restart_nodes(&format!("--archive {path} --archive-keep-deleted 1s"));
    archived.run("--volume expiring volume delete --yes");
    wait_for("one archive has expired", PATIENCE, || {
        entries(folder.path()).len() == 2
    });

    let listed = archived.json("archive list");
    assert_eq!(listed[0]["volume"], archived.volume);
    assert_eq!(listed[1]["name"], "kept");
    assert!(listed[1]["oldest_snapshot_at"].is_string() && listed[1]["archived_at"].is_string());
    archived.assert_refused(&delete, "confirm it with --yes");
    archived.cluster.kill_node(0);
    archived.assert_refused(&format!("{delete} --yes"), "add --force");
    archived.run(&format!("{delete} --yes --force"));
    wait_for("only the original is left", PATIENCE, || {
        entries(folder.path()) == [folder.path().join(&archived.volume)]
    });
    archived.run("archive verify");
}

#[test]
fn a_clone_without_an_archive_gets_none_from_a_new_member() {
    let folder = folder();
    let mut archived = Archived::start("archive-exempt", &folder.path().to_string_lossy(), "");
    archived
        .cluster
        .server
        .stop(ShutdownMode::Fast)
        .expect("pg_ctl stop");
    archived.cluster.stop_node(0);
    archived.run("volume clone --name test --no-archive");
    archived.cluster.start_node(0);
    let server = archived.attach("test");
    execute(&server, "CREATE TABLE t ()");
    pg_quorum_tests::members::wait_until_healed(&server, &[]);
    wait_for("the new member has saved the mark", PATIENCE, || {
        archived.cluster.nodes[0]
            .segment_dirs()
            .iter()
            .any(|dir| dir.join("drill").exists())
    });
    archived.assert_refused("--volume test archive status", "created without an archive");
    assert_eq!(entries(folder.path()).len(), 1);
}

#[test]
fn a_clone_at_a_time_has_the_transactions_up_to_it() {
    let folder = folder();
    let archived = Archived::start(
        "clone-time",
        &folder.path().to_string_lossy(),
        "--backtrack-seconds 3600",
    );
    let server = &archived.cluster.server;
    execute(server, "CREATE TABLE t AS SELECT 1 a");
    let early = now(server);
    // A record that is longer than a WAL segment, and one that ends a segment.
    execute(
        server,
        "SELECT pg_logical_emit_message(false, '', repeat('x', 2500000)), pg_switch_wal()",
    );
    execute(server, "INSERT INTO t VALUES (2)");
    for (time, sum) in [(now(server), "3"), (early, "1")] {
        let clone = archived.run(&format!("volume clone --no-archive --time {time}"));
        assert_eq!(value(&archived.attach(clone.trim()), "SELECT sum(a) FROM t"), sum);
    }
    archived.assert_refused("volume clone --time 2001-01-01T00:00:00Z", "volume restore");
    archived.assert_refused("volume clone --time 2999-01-01T00:00:00Z", "has not been reached");
}

#[test]
fn an_idle_volume_is_cloned_at_a_time_after_its_last_commit_without_backtracking() {
    let folder = folder();
    let archived = Archived::start("clone-idle", &folder.path().to_string_lossy(), "");
    let server = &archived.cluster.server;
    let early = now(server);
    execute(server, "CREATE TABLE t AS SELECT 1 a");
    let late = now(server);
    let end = parse_lsn(&value(server, "SELECT pg_current_wal_insert_lsn()")).expect("an LSN");
    execute(server, "CHECKPOINT");
    wait_for("the pages are newer than the last commit", PATIENCE, || {
        archived
            .cluster
            .status()
            .iter()
            .all(|node| node.applied_lsn > end)
    });
    archived.assert_refused(&format!("volume clone --time {early}"), "is no longer kept");
    let clone = archived.run(&format!("volume clone --no-archive --time {late}"));
    assert_eq!(value(&archived.attach(clone.trim()), "SELECT a FROM t"), "1");
}

#[test]
fn clones_share_their_files_in_the_archive_and_are_restored_without_their_relatives() {
    let folder = folder();
    let path = folder.path().display().to_string();
    let mut archived = Archived::start("archive-shared", &path, "--archive-snapshot-seconds 1");
    execute(
        &archived.cluster.server,
        "CREATE TABLE t AS SELECT a, md5(a::text) FROM generate_series(1, 300000) a",
    );
    archived.force_round();
    archived
        .cluster
        .server
        .stop(ShutdownMode::Fast)
        .expect("pg_ctl stop");
    let names = ["a", "b", "c", "d", "e"];
    let clones = names.map(|name| {
        archived
            .run(&format!("volume clone --name {name}"))
            .trim()
            .to_owned()
    });
    names.iter().for_each(|name| archived.wait_for_archive_of(name));
    let stored = |volume: &str| -> u64 {
        let pieces = entries(&folder.path().join(volume).join("files"));
        pieces
            .iter()
            .filter_map(|piece| piece.metadata().ok())
            .map(|piece| piece.len())
            .sum()
    };
    let (original, sizes) = (
        stored(&archived.volume),
        clones.each_ref().map(|clone| stored(clone)),
    );
    println!("files of the original: {original} bytes; of five clones: {sizes:?}");
    assert!(sizes.iter().sum::<u64>() < original);

    for volume in clones[..4].iter().chain([&archived.volume]) {
        archived.run(&format!("--volume {volume} volume delete --yes"));
        archived.run(&format!("archive delete --from {path} --volume {volume} --yes"));
    }
    archived.run("--volume e archive verify");
    archived.run(&format!("archive list --from {path}"));
    archived.run("--volume e volume delete --yes");
    archived.from = format!("--from {path} --volume e");
    let restored = archived.restore("");
    assert_eq!(
        value(&archived.attach(&restored), "SELECT count(DISTINCT md5) FROM t"),
        "300000"
    );
    archived.wait_for_archive_of(&restored);
    archived.run(&format!(
        "archive delete --from {path} --volume {} --yes",
        clones[4]
    ));
    archived.run(&format!("--volume {restored} archive verify"));
}
