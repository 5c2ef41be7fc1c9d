//! The adoption of an existing cluster, which moves to the nodes with two settings and a start.

use std::ffi::OsString;
use std::time::Duration;

use deployment::{NodeProcess, Server, Settings, ShutdownMode, as_root, capture, distribution_major, run};
use pg_quorum_tests::checks::{assert_same_dump, check_everything, dump};
use pg_quorum_tests::cluster::{Cluster, Plan, refused_start};
use pg_quorum_tests::{sql, wait_for};

/// Starts a stock cluster with the given content in the place of the cluster's server.
fn stock_cluster(name: &str, initdb: &[&str], content: &str) -> Cluster {
    let cluster = Cluster::nodes_only(name, Plan::default());
    cluster.make_stock_cluster(initdb);
    cluster.start_server();
    sql::execute(&mut cluster.connect(), content);
    cluster
}

fn adopt(cluster: &Cluster) {
    cluster
        .server
        .configure(&cluster.quorum_settings())
        .expect("write postgresql.conf");
}

const CONTENT: &str = "\
    CREATE TABLE t (id int PRIMARY KEY, a text); \
    INSERT INTO t SELECT g, md5(g::text) FROM generate_series(1, 20000) g; \
    DELETE FROM t WHERE id % 7 = 0; UPDATE t SET a = 'x' || a WHERE id % 11 = 0; \
    CREATE SEQUENCE s; SELECT nextval('s'); \
    CREATE UNLOGGED TABLE u (a int PRIMARY KEY)";

#[test]
fn a_stopped_cluster_is_adopted_by_two_settings() {
    let mut cluster = stock_cluster("adoption", &[], CONTENT);
    sql::execute(&mut cluster.connect(), "CREATE DATABASE other");
    sql::execute(
        &mut sql::connect(&cluster.server.database_uri("other")),
        "CREATE TABLE o AS SELECT 1 AS a",
    );
    // Unlogged content belongs to the data directory and stays there after a clean stop.
    sql::execute(&mut cluster.connect(), "INSERT INTO u VALUES (1)");
    let before = dump(&cluster.server);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    adopt(&cluster);
    cluster.start_server();
    assert_same_dump(&before, &dump(&cluster.server));
    check_everything(&cluster.server);
    // From now on, the cluster's data is on the nodes.
    sql::execute(
        &mut cluster.connect(),
        "DROP EXTENSION IF EXISTS pg_visibility CASCADE",
    );
    sql::execute(&mut cluster.connect(), "DELETE FROM u");
    let before = dump_without_tools(&cluster);
    cluster.burn_compute();
    cluster.create_compute();
    cluster.start_server();
    assert_same_dump(&before, &dump_without_tools(&cluster));
    check_everything(&cluster.server);
}

/// Returns a dump without the extensions that the checks install, since a dump from before the checks has none.
fn dump_without_tools(cluster: &Cluster) -> String {
    for database in ["postgres", "other", "template1"] {
        let mut client = sql::connect(&cluster.server.database_uri(database));
        sql::execute(
            &mut client,
            "DROP EXTENSION IF EXISTS pg_visibility; DROP EXTENSION IF EXISTS amcheck",
        );
    }
    dump(&cluster.server)
}

#[test]
fn a_cluster_with_data_checksums_is_adopted() {
    let mut cluster = stock_cluster("checksums", &["--data-checksums"], CONTENT);
    let mut client = cluster.connect();
    for statement in [
        "CREATE TABLE h AS SELECT g AS a, repeat('x', 500) AS b FROM generate_series(1, 7000) g",
        "DELETE FROM h WHERE a % 2 = 0",
        "VACUUM h",
    ] {
        sql::execute(&mut client, statement);
    }
    let size = "SELECT pg_relation_size('h')";
    let before = sql::value(&mut client, size);
    drop(client);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    adopt(&cluster);
    cluster.start_server();
    cluster.burn_compute();
    cluster.create_compute();
    cluster.start_server();
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, "SHOW data_checksums"), "on");
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM t"), "17143");
    // The free space maps were imported as well.
    sql::execute(
        &mut client,
        "INSERT INTO h SELECT g, repeat('y', 500) FROM generate_series(1, 3000) g",
    );
    assert_eq!(sql::value(&mut client, size), before);
    assert!(!cluster.server_log().contains("invalid page"));
    check_everything(&cluster.server);
}

/// The cluster was a standby once. Its log has a history, and begins in the middle of a segment of an older timeline.
#[test]
fn a_cluster_on_a_later_timeline_is_adopted() {
    let mut cluster = stock_cluster("timeline", &[], CONTENT);
    for timeline in 2..=3 {
        cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
        std::fs::write(cluster.server.pgdata.join("standby.signal"), "").expect("write standby.signal");
        cluster.start_server();
        let mut client = cluster.connect();
        assert_eq!(sql::value(&mut client, "SELECT pg_promote()"), "t");
        sql::execute(
            &mut client,
            &format!("CREATE TABLE on_{timeline} AS SELECT {timeline} AS a"),
        );
    }
    let before = dump(&cluster.server);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    adopt(&cluster);
    cluster.start_server();
    let timeline = "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)";
    for _ in 0..2 {
        let mut client = cluster.connect();
        assert_eq!(sql::value(&mut client, timeline), "00000003");
        assert_same_dump(&before, &dump(&cluster.server));
        for _ in 0..2 {
            sql::value(
                &mut client,
                "SELECT pg_logical_emit_message(true, 'some', repeat('x', 100000))",
            );
            sql::value(&mut client, "SELECT pg_switch_wal()");
        }
        let histories = "SELECT count(*) FROM pg_ls_waldir() WHERE name LIKE '%.history'";
        assert_eq!(sql::value(&mut client, histories), "2");
        drop(client);
        cluster.burn_compute();
        cluster.create_compute();
        cluster.start_server();
    }
    check_everything(&cluster.server);
}

#[test]
fn a_cluster_that_was_not_stopped_cleanly_is_refused() {
    let cluster = stock_cluster("unclean", &[], CONTENT);
    cluster.server.kill_everything().expect("kill the server");
    adopt(&cluster);
    let said = cluster.refused_start();
    assert!(
        said.contains("not shut down cleanly") || said.contains("not stopped cleanly"),
        "{said}"
    );
    assert!(said.contains("HINT"), "no hint:\n{said}");
    // After a start and a clean stop without the library, the cluster is accepted.
    cluster
        .server
        .configure(&Settings::default().with("shared_preload_libraries", ""))
        .expect("write postgresql.conf");
    cluster.start_server();
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    adopt(&cluster);
    cluster.start_server();
    assert_eq!(
        sql::value(&mut cluster.connect(), "SELECT count(*) FROM t"),
        "17143"
    );
}

/// Returns a stopped cluster whose import takes a while.
fn cluster_with_a_long_import(name: &str) -> Cluster {
    let cluster = stock_cluster(name, &[], CONTENT);
    sql::execute(
        &mut cluster.connect(),
        "CREATE TABLE large AS SELECT g, repeat(md5(g::text), 30) AS a FROM generate_series(1, 200000) g",
    );
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    adopt(&cluster);
    cluster
}

/// Starts the server and calls `interrupt` while it imports. Returns the error of the failed start.
fn interrupted_start(cluster: &mut Cluster, interrupt: impl FnOnce(&mut Cluster)) -> String {
    let starting = std::thread::spawn({
        let server = cluster.server.clone();
        move || server.start()
    });
    // Waits for all nodes: before that, the volume is still being created on them and taken.
    wait_for("all nodes import", Duration::from_secs(60), || {
        cluster.nodes.iter().all(|node| !imported_stores(node).is_empty())
    });
    interrupt(cluster);
    match starting.join().expect("the starting thread") {
        Ok(()) => panic!("the import was over before it was interrupted"),
        Err(error) => format!("{error:#}"),
    }
}

/// Checks that the next start has sent everything again, and that no node keeps anything from the earlier import.
fn assert_repeated_cleanly(cluster: &Cluster) {
    assert_eq!(
        sql::value(&mut cluster.connect(), "SELECT count(*) FROM large"),
        "200000"
    );
    check_everything(&cluster.server);
    // Counts finished imports, since the first start may have been interrupted before it logged that it was importing.
    let imports = cluster.server_log().matches("pg_quorum: imported ").count();
    assert_eq!(imports, 1, "{}", cluster.server_log());
    for node in &cluster.nodes {
        let stores = imported_stores(node);
        assert_eq!(stores.len(), 1, "{}: {stores:?}", node.name);
    }
}

/// Returns the directories of a node's imports. Each exists from the beginning of its import.
fn imported_stores(node: &NodeProcess) -> Vec<OsString> {
    let segments = node.segment_dirs().into_iter();
    let entries = segments
        .flat_map(|dir| std::fs::read_dir(dir.join("derived")))
        .flatten();
    let names = entries.map(|entry| entry.expect("an entry").file_name());
    names
        .filter(|name| name.to_string_lossy().starts_with("store-"))
        .collect()
}

/// The server dies in the middle of the import. The next start sends everything again.
#[test]
fn an_interrupted_import_is_replaced_by_the_next_start() {
    let mut cluster = cluster_with_a_long_import("interrupted-import");
    interrupted_start(&mut cluster, |cluster| {
        cluster.server.kill_everything().expect("kill the server");
    });
    cluster.start_server();
    assert_repeated_cleanly(&cluster);
}

/// Three nodes die in the middle of the import. The start reports it and leaves the cluster as it was. Once the nodes
/// are back, the next start repeats the import.
#[test]
fn an_import_that_loses_its_quorum_is_repeated_by_the_next_start() {
    const LOST: [usize; 3] = [0, 2, 4];
    let mut cluster = cluster_with_a_long_import("import-without-a-quorum");
    let said = interrupted_start(&mut cluster, |cluster| {
        LOST.into_iter().for_each(|index| cluster.kill_node(index));
    });
    assert!(
        said.contains("fewer than four segments got a complete base"),
        "{said}"
    );
    assert!(said.contains("Nothing in this directory was changed"), "{said}");
    LOST.into_iter().for_each(|index| cluster.start_node(index));
    cluster.start_server();
    assert_repeated_cleanly(&cluster);
}

/// Checks that neither state of the cluster is given up, and that the message names both.
#[track_caller]
fn assert_refused_for_another_state(server: &Server) {
    let said = refused_start(server);
    for words in [
        "hold another state of it",
        "last checkpoint of this directory is at 0/",
        "is durable up to 0/",
        "quorumctl compute create -D",
        "quorumctl volume create",
        "Nothing was changed",
    ] {
        assert!(said.contains(words), "no {words:?} in:\n{said}");
    }
}

/// Starts a stock server on a directory that was to be adopted.
fn take_back_to_stock(server: &Server) {
    server
        .configure(&Settings::default().with("shared_preload_libraries", ""))
        .expect("write postgresql.conf");
    server.start().unwrap_or_else(|error| panic!("{error:#}"));
}

/// A cluster is adopted, exported, used as a stock cluster, and adopted again. The nodes still hold the first import,
/// which is older.
#[test]
fn a_directory_that_never_held_the_volume_is_never_emptied() {
    let cluster = stock_cluster("older-volume", &[], CONTENT);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    adopt(&cluster);
    cluster.start_server();
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let copy = Server {
        pgdata: cluster.layout.compute("copy"),
        log: cluster.layout.compute_log("copy"),
        ..cluster.server.clone()
    };
    let mut export = cluster.quorumctl();
    export.args(["volume", "export", "-D"]).arg(&copy.pgdata);
    capture(&mut export).expect("quorumctl volume export");
    copy.trust_loopback().expect("write pg_hba.conf");
    let settings = Settings::local(copy.port, &cluster.layout.sockets());
    copy.configure(&settings).expect("write postgresql.conf");
    copy.start().unwrap_or_else(|error| panic!("{error:#}"));
    sql::execute(
        &mut sql::connect(&copy.uri()),
        "INSERT INTO t SELECT g, 'of the copy' FROM generate_series(20001, 21000) g",
    );
    copy.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    copy.configure(&cluster.quorum_settings())
        .expect("write postgresql.conf");
    assert_refused_for_another_state(&copy);
    // Only a compute may take the volume by force.
    let mut force = cluster.quorumctl();
    force.args(["failover", "--force", "-D"]).arg(&copy.pgdata);
    let said = format!("{:#}", capture(&mut force).expect_err("a failover to no compute"));
    assert!(said.contains("is not a compute"), "{said}");
    // The volume has not changed hands, and the copy is as it was.
    cluster.start_server();
    let count = "SELECT count(*) FROM t";
    assert_eq!(sql::value(&mut cluster.connect(), count), "17143");
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    take_back_to_stock(&copy);
    assert_eq!(sql::value(&mut sql::connect(&copy.uri()), count), "18143");
}

/// The tripwire marks a directory as a cache. Here it has been removed, as if to use the files with a stock server.
#[test]
fn a_compute_without_its_tripwire_is_not_emptied() {
    let cluster = stock_cluster("no-tripwire", &[], CONTENT);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    adopt(&cluster);
    cluster.start_server();
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let tripwire = cluster.server.pgdata.join("backup_label");
    let text = std::fs::read(&tripwire).expect("the tripwire");
    std::fs::remove_file(&tripwire).expect("remove the tripwire");
    assert_refused_for_another_state(&cluster.server);
    std::fs::write(&tripwire, text).expect("write the tripwire");
    cluster.start_server();
}

/// Returns a stopped cluster whose import has reached the nodes although nothing in the directory says so, as if the
/// server had been killed in between.
fn cluster_with_an_unnoted_import(name: &str) -> Cluster {
    let cluster = stock_cluster(name, &[], CONTENT);
    sql::execute(&mut cluster.connect(), "INSERT INTO u VALUES (1)");
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    adopt(&cluster);
    // The first of these notes would be written here.
    let obstacle = cluster.server.pgdata.join("backup_label.partial");
    std::fs::create_dir(&obstacle).expect("make an obstacle");
    let said = cluster.refused_start();
    assert!(said.contains("backup_label.partial"), "{said}");
    std::fs::remove_dir(&obstacle).expect("remove the obstacle");
    cluster
}

#[test]
fn an_import_that_was_not_noted_is_completed_by_the_next_start() {
    let cluster = cluster_with_an_unnoted_import("unnoted-import");
    cluster.start_server();
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM t"), "17143");
    // Only this directory has the unlogged rows.
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM u"), "1");
    assert_eq!(cluster.server_log().matches("pg_quorum: importing ").count(), 1);
    check_everything(&cluster.server);
}

#[test]
fn a_cluster_that_has_moved_on_since_its_import_was_interrupted_keeps_its_rows() {
    let cluster = cluster_with_an_unnoted_import("outdated-import");
    take_back_to_stock(&cluster.server);
    sql::execute(
        &mut cluster.connect(),
        "INSERT INTO t SELECT g, 'later' FROM generate_series(20001, 20999) g; CREATE TABLE later ()",
    );
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    adopt(&cluster);
    assert_refused_for_another_state(&cluster.server);
    take_back_to_stock(&cluster.server);
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM t"), "18142");
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM later"), "0");
}

mod needs_distribution_server {
    use super::*;

    /// A cluster as created by Debian, with its configuration in /etc, outside of its data directory.
    #[test]
    fn a_debian_cluster_is_adopted_where_it_is() {
        let cluster = Cluster::nodes_only("debian", Plan::default());
        let name = format!("pgq{}", rand::random::<u32>());
        let debian = DebianCluster::create(&cluster, &name);
        debian.control("start");
        let mut client = sql::connect(&cluster.server.uri());
        sql::execute(&mut client, CONTENT);
        drop(client);
        let before = dump(&cluster.server);
        debian.control("stop");
        let settings = cluster.quorum_settings().to_conf();
        let draft = cluster.layout.root.join("quorum.conf");
        std::fs::write(&draft, settings).expect("write the settings");
        let target = debian.added_settings();
        run(as_root("install")
            .expect("root")
            .args(["-m", "644"])
            .arg(&draft)
            .arg(target))
        .expect("install the settings");
        debian.control("start");
        assert_same_dump(&before, &dump(&cluster.server));
        check_everything(&cluster.server);
        let shown = sql::value(&mut cluster.connect(), "SHOW shared_preload_libraries");
        assert_eq!(shown, "pg_quorum");
    }
}

/// A Debian cluster, dropped when the test ends, with everything that it has in /etc.
struct DebianCluster {
    name: String,
}

impl DebianCluster {
    /// Returns the path of a configuration file that is not one of Debian's own.
    fn added_settings(&self) -> String {
        format!(
            "/etc/postgresql/{}/{}/conf.d/quorum.conf",
            distribution_major(),
            self.name
        )
    }

    fn create(cluster: &Cluster, name: &str) -> DebianCluster {
        let server = &cluster.server;
        let mut command = as_root("pg_createcluster").expect("root");
        command
            .args([
                &distribution_major().to_string(),
                name,
                "--start-conf",
                "manual",
                "--port",
                &server.port.to_string(),
                "--datadir",
            ])
            .arg(&server.pgdata)
            .arg("--logfile")
            .arg(&server.log)
            .arg("--user")
            .arg(&server.account.name)
            .args(["--locale", "C.UTF-8", "--", "--auth=trust", "--username=postgres"]);
        capture(&mut command).expect("pg_createcluster");
        DebianCluster {
            name: name.to_owned(),
        }
    }

    fn control(&self, action: &str) {
        let mut command = as_root("pg_ctlcluster").expect("root");
        // If systemd is running, it would start the cluster as a service of its own.
        command.args([
            "--skip-systemctl-redirect",
            &distribution_major().to_string(),
            &self.name,
            action,
        ]);
        capture(&mut command).expect("pg_ctlcluster");
    }
}

impl Drop for DebianCluster {
    fn drop(&mut self) {
        // The cluster's directory in /etc is not removed if it contains files that Debian did not create.
        let added = self.added_settings();
        let steps: [(&str, &[&str]); 2] = [
            ("rm", &["-f", &added]),
            (
                "pg_dropcluster",
                &["--stop", &distribution_major().to_string(), &self.name],
            ),
        ];
        for (program, arguments) in steps {
            let done = as_root(program).and_then(|mut command| capture(command.args(arguments)));
            if let Err(error) = done {
                eprintln!("{error:#}");
            }
        }
    }
}
