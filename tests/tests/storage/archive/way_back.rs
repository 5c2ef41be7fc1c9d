//! The ways back from a mistake and from a disaster, and what is refused on them. They share one cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use deployment::{Settings, ShutdownMode, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::{members, replica, sql, wait_for};

use crate::archive::archived::{Archived, PATIENCE, entries, execute, folder, now, value};

const ROWS: &str = "SELECT count(*) FROM t";

#[test]
fn a_dropped_table_and_a_lost_volume_come_back_from_the_archive() {
    let folder = folder();
    let mut archived = Archived::start("archive-back", &folder.path().to_string_lossy(), "");
    a_stock_standby_and_pg_waldump_read_the_archive(&archived);
    a_dropped_table_comes_back_while_the_original_serves_on(&archived);
    a_used_uuid_is_refused(&archived, "already exists");
    let volumes = archived.cluster.nodes[0].segment_dirs().len();
    let bindir = archived.cluster.server.binaries.postgres.display();
    print!("{}", archived.run(&format!("archive drill --bindir {bindir}")));
    assert_eq!(archived.cluster.nodes[0].segment_dirs().len(), volumes);
    assert_eq!(entries(folder.path()).len(), 2, "a drill is not archived");

    // Nothing remains of nodes, server and authority.
    execute(
        &archived.cluster.server,
        "CREATE TABLE t AS SELECT generate_series(1, 7) a",
    );
    archived.wait_until_archived();
    let node_flags = vec!["--restore-from".to_owned(), folder.path().display().to_string()];
    archived.cluster = Cluster::nodes_only(
        "archive-new",
        Plan {
            node_flags,
            ..Plan::default()
        },
    );
    let own = folder.path().join(&archived.volume);
    bad_input_changes_nothing(&archived, &own);
    a_token_opens_no_other_archive(&archived, folder.path());
    a_used_uuid_is_refused(&archived, "is already in the archive");
    let volume = a_restore_continues_where_it_broke_off(&mut archived, &own);
    let server = archived.attach(&volume);
    assert_eq!(value(&server, ROWS), "7");
    members::wait_until_healed(&server, &[]);

    // The restored volume has an archive under its name, which shares files with the first.
    archived.from = format!("--from {} --volume before", folder.path().display());
    assert_eq!(value(&archived.attach(&archived.restore("")), ROWS), "50001");
}

fn a_stock_standby_and_pg_waldump_read_the_archive(archived: &Archived) {
    let server = &archived.cluster.server;
    let standby = archived.directory("volume export --standby");
    let fetch = format!(
        "{} wal fetch {} %f %p",
        server.binaries.quorumctl().display(),
        archived.from
    );
    let settings = Settings::default()
        .with("restore_command", fetch)
        .with("primary_conninfo", "")
        .with("wal_retrieve_retry_interval", "200ms");
    standby.configure(&settings).expect("write postgresql.conf");
    let name = value(
        server,
        "SELECT pg_walfile_name(pg_current_wal_insert_lsn() + 1048576)",
    );
    execute(server, "CREATE TABLE t AS SELECT generate_series(1, 50000) a");
    archived.wait_until_archived();
    standby.start().expect("start the standby");
    replica::wait_until(
        &mut sql::connect(&standby.uri()),
        "SELECT count(*) = 1 FROM pg_class WHERE relname = 't'",
    );
    assert_eq!(value(&standby, ROWS), "50000");
    standby.stop(ShutdownMode::Immediate).expect("pg_ctl stop");

    let file = archived.cluster.layout.sockets().join(&name);
    archived.run(&format!("wal fetch {} {name} {}", archived.from, file.display()));
    let dump = capture(
        Command::new(server.binaries.postgres("pg_waldump"))
            .arg("--limit=100")
            .arg(&file),
    );
    assert!(dump.expect("pg_waldump").contains("INSERT"));
}

fn a_dropped_table_comes_back_while_the_original_serves_on(archived: &Archived) {
    const SUBSCRIPTION: &str = "SELECT (subenabled, subslotname) FROM pg_subscription";
    let original = &archived.cluster.server;
    execute(original, "SELECT pg_create_physical_replication_slot('s', true)");
    execute(
        original,
        "CREATE SUBSCRIPTION s CONNECTION 'port=1' PUBLICATION p WITH (connect = false); ALTER SUBSCRIPTION s ENABLE",
    );
    let time = now(original);
    execute(original, "DROP TABLE t");
    archived.wait_until_archived();
    let volume = archived.restore(&format!("--time {time} --name before"));
    let restored = archived.attach("before");
    assert_eq!(value(&restored, ROWS), "50000");
    assert_eq!(value(&restored, "SELECT count(*) FROM pg_replication_slots"), "0");
    wait_for("the subscription is disabled", PATIENCE, || {
        value(&restored, SUBSCRIPTION) == "(f,)"
    });
    execute(&restored, "INSERT INTO t VALUES (0)");
    assert_eq!(value(original, "SELECT to_regclass('t')"), "");
    assert_eq!(value(original, SUBSCRIPTION), "(t,s)");
    archived.wait_for_archive_of(&volume);
    archived.delete(&restored, &volume);
}

/// Returns the object that a restore fetches last. If two members have uploaded a snapshot, this leaves only one.
fn last_piece(own: &Path) -> PathBuf {
    let read = |path: PathBuf| {
        let json = fs::read(&path)
            .ok()
            .filter(|_| path.extension() == Some("json".as_ref()))?;
        Some((
            path,
            serde_json::Deserializer::from_slice(&json)
                .into_iter::<archive::Manifest>()
                .next()?
                .ok()?,
        ))
    };
    let mut manifests = entries(&own.join("snapshots")).into_iter().filter_map(read);
    let (_, manifest) = manifests.next().expect("a snapshot");
    manifests.for_each(|(path, _)| fs::remove_file(path).expect("remove a manifest"));
    let file = manifest
        .files
        .iter()
        .rfind(|file| file.bytes > 0)
        .expect("a file");
    own.join(format!("files/{}.000000", file.object))
}

fn bad_input_changes_nothing(archived: &Archived, own: &Path) {
    let [restore, verify, status] = ["volume restore", "archive verify", "archive status"]
        .map(|command| format!("{command} {}", archived.from));
    let tokens = entries(&archived.cluster.layout.pki());
    archived.assert_refused(
        &format!("{restore} --time 2001-01-01T00:00:00Z"),
        "before the first snapshot",
    );
    archived.assert_refused(
        &format!("{restore} --time 2999-01-01T00:00:00Z"),
        "after the archived WAL",
    );
    archived.assert_refused("volume restore --from /not/there", "does not exist");
    let last_wal = entries(&own.join("wal")).pop().expect("a WAL segment");
    for (path, missing) in [(last_piece(own), "is missing"), (last_wal, "has a gap")] {
        let good = fs::read(&path).expect("read an object");
        let mut bad = good.clone();
        bad[good.len() / 2] ^= 1;
        fs::write(&path, bad).expect("damage an object");
        archived.assert_refused(&restore, "is damaged");
        archived.assert_refused(&verify, "is damaged");
        fs::remove_file(&path).expect("remove an object");
        archived.assert_refused(&restore, missing);
        fs::write(&path, good).expect("put an object back");
    }
    for node in &archived.cluster.nodes {
        assert!(node.segment_dirs().is_empty() && entries(&node.data().join("restoring")).is_empty());
    }
    assert_eq!(entries(&archived.cluster.layout.pki()), tokens);
    assert!(archived.json(&status)["verified_at"].is_null());
    archived.run(&verify);
    assert!(archived.json(&status)["verified_at"].is_string());
    print!("{}", archived.run(&status));
}

fn a_token_opens_no_other_archive(archived: &Archived, folder: &Path) {
    let (pki, link) = (
        archived.cluster.layout.pki(),
        archived.cluster.layout.root.join("link"),
    );
    std::os::unix::fs::symlink(folder, &link).expect("make a link");
    archived.assert_refused(
        &format!(
            "volume restore --from {} --volume {}",
            link.display(),
            archived.volume
        ),
        "may not read this archive",
    );
    archived.run(&format!("pki token --dir {} --name thief", pki.display()));
    fs::rename(pki.join("token.key"), pki.join("away")).expect("hide the authority's key");
    archived.assert_refused(
        &format!(
            "volume restore {} --new-token {}/thief.token",
            archived.from,
            pki.display()
        ),
        &format!("not for {}", archived.volume),
    );
    fs::rename(pki.join("away"), pki.join("token.key")).expect("put the key back");
}

/// The last file cannot be read at first, and all nodes restart. Then only that file can be read.
fn a_restore_continues_where_it_broke_off(archived: &mut Archived, own: &Path) -> String {
    let last = last_piece(own);
    let permit = |last_mode, other_mode| {
        for path in entries(&own.join("files")) {
            let mode = if path == last { last_mode } else { other_mode };
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("chmod");
        }
    };
    permit(0o000, 0o644);
    archived.assert_refused(&format!("volume restore {}", archived.from), "Repeat the command");
    (0..6).for_each(|node| archived.cluster.kill_node(node));
    permit(0o644, 0o000);
    // These three are too few, but get the log.
    (0..3).for_each(|node| archived.cluster.start_node(node));
    archived.assert_refused(
        &format!("volume restore {}", archived.from),
        "3 of the six nodes have failed",
    );
    (3..5).for_each(|node| archived.cluster.start_node(node));
    let volume = archived.restore("");
    archived.cluster.start_node(5);
    permit(0o644, 0o644);
    volume
}

/// Two volumes with one UUID would share an archive.
fn a_used_uuid_is_refused(archived: &Archived, words: &str) {
    let (pki, Archived { volume, from, .. }) = (archived.cluster.layout.pki(), archived);
    archived.run(&format!(
        "--volume {volume} pki token --dir {} --name used",
        pki.display()
    ));
    let token = pki.join("used.token");
    archived.assert_refused(
        &format!("volume restore {from} --new-token {}", token.display()),
        words,
    );
    fs::remove_file(token).expect("remove the token");
}
