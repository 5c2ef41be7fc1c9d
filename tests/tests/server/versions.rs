//! Several major versions of PostgreSQL on the same nodes, and upgrades from one to another.

use std::process::{Command, Stdio};
use std::time::Duration;

use deployment::{Account, Binaries, Server, Settings, ShutdownMode, Signal, capture, kill};
use pg_quorum_tests::checks::check_amcheck;
use pg_quorum_tests::cluster::{Cluster, Plan, refused_start};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::scratch::Scratch;
use pg_quorum_tests::{is_full, sql, wait_for};
use serde_json::Value;
use types::PgMajor::{self, V15, V16, V17, V18};

const CONTENT: &str = "
    CREATE EXTENSION pg_quorum;
    CREATE TABLE t (id serial PRIMARY KEY, words text[], body text);
    CREATE INDEX ON t USING gin (words);
    INSERT INTO t (words, body) SELECT ARRAY[(n % 97)::text], repeat(md5(n::text), n % 9) FROM generate_series(1, 5000) n;
    SELECT lo_from_bytea(4711, 'a large object');";
const CHECKSUM: &str = "SELECT md5(string_agg(t::text, '' ORDER BY id)) || lo_get(4711)::text FROM t";

/// Returns the same server with the programs of another version.
fn with_major(server: &Server, major: PgMajor) -> Server {
    let binaries = Binaries {
        ours: server.binaries.ours.clone(),
        ..Binaries::of(major)
    };
    Server {
        binaries,
        ..server.clone()
    }
}

fn filled_cluster(name: &str, major: PgMajor, plan: Plan) -> Cluster {
    let mut cluster = Cluster::nodes_only(name, plan);
    cluster.server = with_major(&cluster.server, major);
    cluster.make_cluster();
    cluster.start_server();
    sql::execute(&mut cluster.connect(), CONTENT);
    cluster
}

/// Returns the place for a second server.
fn second_server(cluster: &Cluster, major: PgMajor) -> Server {
    Server {
        pgdata: cluster.layout.compute("second"),
        log: cluster.layout.compute_log("second"),
        port: free_ports(1),
        ..with_major(&cluster.server, major)
    }
}

fn upgrade(cluster: &Cluster, new: &Server) -> Command {
    let mut command = cluster.quorumctl();
    command.args([
        "volume",
        "upgrade",
        "--name=new",
        "--auth=trust",
        "--to",
        &new.binaries.major.to_string(),
    ]);
    command.arg("--old-bindir").arg(&cluster.server.binaries.postgres);
    command.arg("--new-bindir").arg(&new.binaries.postgres);
    command.arg("-D").arg(&new.pgdata);
    command
}

fn start(cluster: &Cluster, server: &Server) {
    server
        .configure(&Settings::local(server.port, &cluster.layout.sockets()))
        .unwrap();
    server.start().unwrap();
}

/// Replaces the upgraded server's directory with an empty one, so that all pages come from the nodes.
fn start_from_the_nodes(cluster: &Cluster, new: &Server) {
    std::fs::remove_dir_all(&new.pgdata).unwrap();
    let create = [
        "--volume=new",
        "compute",
        "create",
        "--force",
        "--auth=trust",
        "-D",
    ];
    capture(cluster.quorumctl().args(create).arg(&new.pgdata)).unwrap();
    start(cluster, new);
}

fn value(server: &Server, query: &str) -> String {
    sql::value(&mut sql::connect(&server.uri()), query)
}

fn volumes(cluster: &Cluster) -> Vec<Value> {
    let listed = cluster.quorumctl().args(["--json", "volume", "list"]).output();
    serde_json::from_slice(&listed.unwrap().stdout).unwrap()
}

#[track_caller]
fn assert_refused(command: &mut Command, reason: &str) {
    let said = format!("{:#}", capture(command).unwrap_err());
    assert!(said.contains(reason), "{said}");
}

#[track_caller]
fn assert_nothing_is_left(cluster: &Cluster, new: &Server) {
    assert_eq!(volumes(cluster).len(), 1);
    assert_eq!(std::fs::read_dir(&new.pgdata).unwrap().count(), 0);
    assert!(!new.pgdata.with_extension("upgrade").exists());
}

#[test]
fn a_running_15_is_upgraded_to_17_and_the_same_nodes_then_serve_both() {
    let archive = Scratch::new(&Account::for_servers().unwrap(), "upgrade-archive");
    let plan = Plan {
        node_flags: vec![
            format!("--archive={}", archive.path().display()),
            "--archive-delay=1".to_owned(),
        ],
        ..Plan::default()
    };
    let cluster = filled_cluster("upgrade", V15, plan);
    let (old, new) = (&cluster.server, &second_server(&cluster, V17));
    // The last commit comes after the rehearsal.
    let stop = format!(
        "{programs}/psql {} -c \"INSERT INTO t (body) VALUES ('last')\" && {programs}/pg_ctl stop -D '{}'",
        old.uri(),
        old.pgdata.display(),
        programs = old.binaries.postgres.display(),
    );
    let output = upgrade(&cluster, new)
        .args(["--yes", "--stop-command", &stop])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    println!("{said}{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success());
    assert!(said.find("unavailable for about").unwrap() < said.find("stopping the server").unwrap());

    start(&cluster, new);
    cluster.start_server();
    assert_eq!(value(new, "SELECT count(*) FROM t WHERE body = 'last'"), "1");
    assert_eq!(value(new, CHECKSUM), value(old, CHECKSUM));

    let restorable = "SELECT count(*) FROM quorum.archive WHERE oldest_restore_time IS NOT NULL";
    for server in [old, new] {
        wait_for("the volume is archived", Duration::from_secs(120), || {
            value(server, restorable) == "1"
        });
    }
    assert_eq!(
        archive.path().read_dir().unwrap().count(),
        2,
        "a rehearsal is not archived"
    );

    // Pruning and freezing have different records in the two versions.
    for statement in [
        "UPDATE t SET body = id WHERE id % 3 = 0",
        "DELETE FROM t WHERE id % 7 = 0",
        "VACUUM FREEZE t",
    ] {
        for server in [old, new] {
            sql::execute(&mut sql::connect(&server.uri()), statement);
        }
    }
    let expected = value(old, CHECKSUM);
    new.kill_everything().unwrap();
    start_from_the_nodes(&cluster, new);
    cluster.restart_without_cache();
    let nodes = "SELECT string_agg(node, ' ' ORDER BY node) FROM quorum.segments";
    for server in [old, new] {
        assert_eq!(value(server, CHECKSUM), expected);
        assert_eq!(value(server, nodes), "az1-1 az1-2 az2-1 az2-2 az3-1 az3-2");
        check_amcheck(server);
        println!(
            "PostgreSQL {} runs on {}",
            value(server, "SHOW server_version"),
            value(server, nodes)
        );
    }
}

#[test]
fn a_stopped_volume_with_a_tablespace_and_another_superuser_is_upgraded() {
    let cases = [
        (V15, V18, "--wal-segsize=4"),
        (V15, V16, "--data-checksums"),
        (V16, V17, "--data-checksums"),
        (V17, V18, "--data-checksums"),
    ];
    for (major, to, option) in cases.into_iter().take(if is_full() { 4 } else { 3 }) {
        let plan = Plan {
            initdb: vec![option],
            plain: true,
            ..Plan::default()
        };
        let cluster = filled_cluster("upgrade-stopped", major, plan);
        let (old, new) = (&cluster.server, &second_server(&cluster, to));
        let location = cluster.layout.root.join("space");
        old.account.create_dir(&location).unwrap();
        let mut client = cluster.connect();
        sql::execute(
            &mut client,
            &format!("CREATE TABLESPACE space LOCATION '{}'", location.display()),
        );
        sql::execute(
            &mut client,
            "ALTER TABLE t SET TABLESPACE space; CREATE ROLE other SUPERUSER; SET SESSION AUTHORIZATION other;
             ALTER ROLE postgres RENAME TO \"first owner\"; CREATE ROLE postgres SUPERUSER LOGIN",
        );
        let expected = value(old, CHECKSUM);
        old.stop(ShutdownMode::Fast).unwrap();

        assert_refused(
            &mut upgrade(&cluster, new),
            "name their new location with --tablespaces",
        );
        assert_nothing_is_left(&cluster, new);
        let tablespaces = cluster.layout.root.join("new-spaces");
        let mut command = upgrade(&cluster, new);
        command
            .arg("--preload=pg_stat_statements")
            .arg("--tablespaces")
            .arg(tablespaces);
        println!("{}", capture(&mut command).unwrap());
        let settings = std::fs::read_to_string(new.pgdata.join("postgresql.conf")).unwrap();
        assert!(
            settings.ends_with("'pg_quorum,pg_stat_statements'\n"),
            "{settings}"
        );
        start_from_the_nodes(&cluster, new);
        assert_eq!(value(new, CHECKSUM), expected);
        assert_eq!(value(new, "SELECT nextval('t_id_seq') > 5000"), "t");
        assert_eq!(
            value(new, "SHOW default_text_search_config"),
            "pg_catalog.english"
        );
        check_amcheck(new);
    }
}

#[test]
fn an_upgrade_that_cannot_work_stops_nothing_and_leaves_nothing() {
    let cluster = filled_cluster("upgrade-refused", V15, Plan::default());
    let new = second_server(&cluster, V17);
    assert_refused(
        &mut upgrade(&cluster, &with_major(&new, V15)),
        "must name a later version",
    );
    let mut mistaken = with_major(&new, V18);
    mistaken.binaries.major = V17;
    assert_refused(&mut upgrade(&cluster, &mistaken), "expected PostgreSQL 17 in");
    assert_refused(&mut upgrade(&cluster, &new), "the volume is in use by");
    assert_refused(
        upgrade(&cluster, &with_major(&cluster.server, V17)).arg("--check"),
        "is not empty",
    );

    // The format of this type has changed in 16.
    sql::execute(&mut cluster.connect(), "CREATE TABLE obstacle (rights aclitem)");
    let stopped = cluster.layout.root.join("stopped");
    let stop = format!("--stop-command=touch '{}'", stopped.display());
    assert_refused(
        upgrade(&cluster, &new).args(["--yes", &stop]),
        "public.obstacle.rights",
    );
    assert!(!stopped.exists());
    assert_nothing_is_left(&cluster, &new);
    assert_eq!(value(&cluster.server, "SELECT count(*) FROM t"), "5000");
}

/// 18.6 is older than the format in which 15.20 stores composite values. Later releases of 18 know it.
#[test]
fn composite_values_are_upgraded_only_to_a_release_that_knows_their_format() {
    let cluster = filled_cluster("upgrade-composite", V15, Plan::default());
    let new = second_server(&cluster, V18);
    sql::execute(
        &mut cluster.connect(),
        "CREATE TYPE pair AS (a int, b text); CREATE DOMAIN pairs AS pair[];
         CREATE TABLE nested AS SELECT ARRAY[(1, 'one')::pair]::pairs AS content",
    );
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    let has_versions = |server: &Server| {
        let headers = server.binaries.pg_config("--includedir-server").unwrap();
        std::fs::read_to_string(headers.join("catalog/pg_attribute.h"))
            .unwrap()
            .contains("pg_attver")
    };
    if has_versions(&cluster.server) && !has_versions(&new) {
        assert_refused(
            &mut upgrade(&cluster, &new),
            "composite values in public.nested.content of",
        );
        assert_nothing_is_left(&cluster, &new);
    } else {
        capture(&mut upgrade(&cluster, &new)).unwrap();
        start(&cluster, &new);
        assert_eq!(value(&new, "SELECT (content[1]).b FROM nested"), "one");
    }
}

/// A service manager starts the old server again after the export. The new volume would lack its commits.
#[test]
fn an_upgrade_fails_if_the_old_volume_is_written_to_meanwhile() {
    let cluster = filled_cluster("upgrade-overtaken", V15, Plan::default());
    let new = second_server(&cluster, V17);
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    let upgrading = upgrade(&cluster, &new).stderr(Stdio::piped()).spawn().unwrap();
    wait_for("the export has ended", Duration::from_secs(120), || new.exists());
    kill(upgrading.id(), Signal::STOP);
    cluster.start_server();
    sql::execute(&mut cluster.connect(), "INSERT INTO t DEFAULT VALUES");
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    kill(upgrading.id(), Signal::CONT);
    let output = upgrading.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && said.contains("has written to the old volume"),
        "{said}"
    );
    assert_nothing_is_left(&cluster, &new);
}

#[test]
fn a_server_of_another_major_version_is_refused_and_nothing_is_lost() {
    let mut cluster = filled_cluster("other-major", V17, Plan::default());
    let expected = value(&cluster.server, CHECKSUM);
    let directory = cluster.another_compute(free_ports(1));
    for major in [V15, V18] {
        let said = refused_start(&with_major(&directory, major));
        assert!(said.contains("initialized by PostgreSQL version 17"), "{said}");

        let stranger = second_server(&cluster, major);
        stranger.initdb(&["--no-sync"]).unwrap();
        stranger.configure(&cluster.settings(stranger.port)).unwrap();
        let said = refused_start(&stranger);
        let reason = format!("holds a cluster of PostgreSQL 17, but this server is PostgreSQL {major}");
        assert!(said.contains(&reason), "{said}");
        std::fs::remove_dir_all(&stranger.pgdata).unwrap();
    }
    cluster.restart_without_cache();
    assert_eq!(value(&cluster.server, CHECKSUM), expected);
}
