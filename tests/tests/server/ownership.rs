//! One volume, two servers: the second one is refused while the first one lives, unless it is told to take over.
//! Two volumes on the same nodes: each server has its own.

use std::process::Stdio;
use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode};
use pg_quorum_tests::cluster::{Cluster, Plan, refused_start};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::takeover::begin_to_take_over;
use pg_quorum_tests::{sql, wait_for};
use uuid::Uuid;

/// With the usual lease, a stall of a second lets a rival take the volume.
fn start_with_long_lease(name: &str) -> Cluster {
    let plan = Plan {
        settings: Settings::default().with("pg_quorum.lease", "5s"),
        ..Plan::default()
    };
    Cluster::start_with(name, plan)
}

#[test]
fn the_segments_are_shown_as_soon_as_the_server_accepts_connections() {
    let cluster = Cluster::start("shown-segments");
    sql::execute(&mut cluster.connect(), "CREATE EXTENSION pg_quorum");
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    cluster.start_server();
    let shown = "SELECT count(*) FROM quorum.segments WHERE node <> '' AND state <> ''";
    assert_eq!(sql::value(&mut cluster.connect(), shown), "6");
}

#[test]
fn a_second_server_is_refused_while_the_first_one_lives() {
    let mut cluster = start_with_long_lease("second-server");
    sql::execute(
        &mut cluster.connect(),
        "CREATE TABLE t (a int); INSERT INTO t VALUES (1)",
    );
    let second = cluster.another_compute(free_ports(1));
    let said = refused_start(&second);
    let first = cluster.server.pgdata.display().to_string();
    assert!(
        said.contains(&first),
        "the refusal does not name the owner {first}:\n{said}"
    );
    // The first server is not affected.
    let mut client = cluster.connect();
    sql::execute(&mut client, "INSERT INTO t VALUES (2)");
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM t"), "2");
}

/// A file-level copy has everything that the original has, including its identity, and its files were copied while they
/// changed.
#[test]
fn a_copy_of_a_data_directory_neither_takes_the_volume_nor_believes_its_files() {
    let cluster = start_with_long_lease("copied");
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE TABLE t (a int); INSERT INTO t VALUES (1)");
    let copy = Server {
        pgdata: cluster.layout.compute("copy"),
        log: cluster.layout.compute_log("copy"),
        port: free_ports(1),
        ..cluster.server.clone()
    };
    let mut command = cluster.server.account.command("cp");
    command.arg("-a").arg(&cluster.server.pgdata).arg(&copy.pgdata);
    // Files may vanish meanwhile.
    command.output().expect("run cp");
    std::fs::remove_file(copy.pgdata.join("postmaster.pid")).expect("remove the copied lock file");
    copy.configure(&Settings::default().with("port", copy.port))
        .expect("write postgresql.conf");
    let said = refused_start(&copy);
    assert!(said.contains("the volume is in use by"), "{said}");
    sql::execute(&mut client, "INSERT INTO t VALUES (2)");
    drop(client);
    cluster.server.kill_everything().expect("kill the server");
    copy.start().expect("the volume's owner is dead");
    let count = "SELECT count(*) FROM t";
    assert_eq!(sql::value(&mut sql::connect(&copy.uri()), count), "2");
    let log = std::fs::read_to_string(&copy.log).expect("read the log");
    assert!(log.contains("no local pages"), "{log}");
}

/// The second server takes a dead owner's volume by itself: the lease is a few seconds long.
#[test]
fn a_dead_owners_volume_is_taken_without_force() {
    let mut cluster = Cluster::start("dead-owner");
    sql::execute(
        &mut cluster.connect(),
        "CREATE TABLE t (a int); INSERT INTO t VALUES (1)",
    );
    cluster.server.kill_everything().expect("kill the server");
    let second = cluster.another_compute(free_ports(1));
    second.start().expect("the volume's owner is dead");
    assert_eq!(
        sql::value(&mut sql::connect(&second.uri()), "SELECT a FROM t"),
        "1"
    );
}

#[test]
fn a_forced_take_over_fences_the_first_server_for_good() {
    let mut cluster = Cluster::start("force");
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE TABLE t (a int); INSERT INTO t VALUES (1)");
    let first = cluster.server.clone();
    let second = cluster.another_compute(free_ports(1));
    let mut command = cluster.quorumctl();
    command.args(["failover", "--force", "-D"]).arg(&second.pgdata);
    deployment::capture(&mut command).expect("quorumctl failover");
    second.start().expect("a forced take-over");

    wait_for("the first server stops", Duration::from_secs(30), || {
        first.postmaster().is_none()
    });
    let log = cluster.server_log();
    let taker = second.pgdata.display().to_string();
    assert!(
        log.contains(&taker),
        "the first server does not say that {taker} took over:\n{log}"
    );
    assert!(
        client.batch_execute("INSERT INTO t VALUES (2)").is_err(),
        "a fenced server acknowledged"
    );

    // The first server's machine comes back, and its unit file starts PostgreSQL. This server must not take the volume
    // back, neither while the new owner is running nor after it has stopped.
    refused_start(&first);
    let mut client = sql::connect(&second.uri());
    assert_eq!(
        sql::value(&mut client, "SELECT string_agg(a::text, ',') FROM t"),
        "1"
    );
    drop(client);
    second.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let said = refused_start(&first);
    assert!(
        said.contains("--force"),
        "the refusal does not say what to do:\n{said}"
    );
    second.start().expect("the owner starts again immediately");
}

/// With two segments lost to the standby machine, one more node that fails would be one too many.
#[test]
fn a_server_takes_back_what_a_failover_that_failed_has_got() {
    let plan = Plan {
        plain: true,
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("failed-failover", plan);
    sql::execute(
        &mut cluster.connect(),
        "CREATE TABLE t (a int); INSERT INTO t VALUES (1)",
    );
    cluster.restart_without_cache();
    let mut client = cluster.connect();
    let attachment = pgdata::load_attachment(&cluster.server.pgdata).expect("read attach.json");
    begin_to_take_over(&attachment.expect("the server is attached"), 2);
    cluster.kill_node(5);
    wait_for("the server goes on", Duration::from_secs(30), || {
        cluster.server_log().contains("this server goes on at")
    });
    sql::execute(&mut client, "INSERT INTO t VALUES (2)");
    // Everything that works under an epoch has the new one: pages come from the nodes, and the last records of a clean
    // stop reach them.
    assert_ne!(
        sql::value(&mut client, "SELECT count(*) FROM pg_description"),
        "0"
    );
    drop(client);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    cluster.start_server();
    let count = "SELECT count(*) FROM t";
    assert_eq!(sql::value(&mut cluster.connect(), count), "2");
    let log = cluster.server_log();
    assert!(!log.contains("could not be made durable"), "{log}");
}

/// `postgres -C` runs the library's startup code up to the settings, next to the running server.
#[test]
fn asking_for_a_setting_fences_nobody() {
    let cluster = Cluster::start("postgres-c");
    let server = &cluster.server;
    let mut command = server.account.command(server.binaries.postgres("postgres"));
    command.args(["-C", "wal_level", "-D"]).arg(&server.pgdata);
    let answer = deployment::capture(&mut command).expect("postgres -C");
    assert!(!answer.trim().is_empty());
    sql::execute(&mut cluster.connect(), "CREATE TABLE still_writable (a int)");
}

#[test]
fn a_clean_restart_is_not_a_take_over() {
    let cluster = Cluster::start("restart");
    for round in 1..=3 {
        sql::execute(&mut cluster.connect(), &format!("CREATE TABLE t{round} (a int)"));
        cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
        cluster.start_server();
    }
    let tables = sql::value(
        &mut cluster.connect(),
        "SELECT count(*) FROM pg_tables WHERE tablename ~ '^t[123]$'",
    );
    assert_eq!(tables, "3");
}

#[test]
fn two_volumes_share_the_nodes_and_one_is_deleted() {
    let mut cluster = Cluster::start_with(
        "two-volumes",
        Plan {
            plain: true,
            ..Plan::default()
        },
    );
    let first = cluster.server.clone();
    let first_volume = cluster.status()[0].volume.clone().expect("a volume");
    cluster.server = Server {
        pgdata: cluster.layout.compute("second"),
        log: cluster.layout.compute_log("second"),
        port: free_ports(1),
        ..first.clone()
    };
    cluster.make_cluster();
    let second = cluster.server.clone();
    let quorumctl = |cluster: &Cluster, line: &str| {
        deployment::capture(cluster.quorumctl().args(line.split(' ')).stdin(Stdio::null()))
            .map_err(|error| format!("{error:#}"))
    };
    let refused = |cluster: &Cluster, line: &str, words: &str| {
        let said = quorumctl(cluster, line).expect_err(line);
        assert!(said.contains(words), "no {words:?} in:\n{said}");
    };
    let choose = |volume: &str| {
        second
            .configure(&Settings::default().with("pg_quorum.volume", volume))
            .expect("write postgresql.conf")
    };

    // A server neither guesses its volume, nor creates one for a mistyped UUID.
    let created = quorumctl(&cluster, "volume create --name shop").expect("a volume");
    refused(&cluster, "volume create --name shop", "already exists");
    refused(&cluster, "volume show", "several volumes");
    let said = refused_start(&second);
    for words in [&first_volume, "(shop)", "pg_quorum.volume"] {
        assert!(said.contains(words), "no {words:?} in:\n{said}");
    }
    choose(&Uuid::new_v4().to_string());
    assert!(refused_start(&second).contains("the nodes keep another volume"));
    choose(created.trim());
    cluster.start_server();
    choose("");

    // The two tables have the same file name. Each directory finds its volume without a setting.
    let servers = [(&first, "1"), (&second, "2")];
    for (server, value) in servers {
        sql::execute(
            &mut sql::connect(&server.uri()),
            &format!("CREATE TABLE t AS SELECT {value} AS a"),
        );
    }
    for (server, value) in servers {
        cluster.server = server.clone();
        cluster.restart_without_cache();
        assert_eq!(sql::value(&mut cluster.connect(), "TABLE t"), value);
    }

    refused(&cluster, "--volume shop volume delete --yes", "is in use by");
    second.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    refused(&cluster, "--volume shop volume delete", "cannot be undone");
    refused(&cluster, "volume delete --yes", "name the volume");
    cluster.kill_node(5);
    refused(&cluster, "--volume shop volume delete --yes", "az3-2 (");
    cluster.start_node_with(5, &vec!["--lease-ms=1500".to_owned()]);
    wait_for("the node answers", Duration::from_secs(60), || {
        quorumctl(&cluster, &format!("--volume {first_volume} volume list")).is_ok()
    });
    quorumctl(&cluster, "--volume shop volume delete --yes").expect("the last segment is deleted");
    assert!(cluster.nodes.iter().all(|node| node.segment_dirs().len() == 1));
    let listed = quorumctl(&cluster, "--json volume list").expect("a list");
    let listed: Vec<serde_json::Value> = serde_json::from_str(&listed).expect("JSON");
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0]["volume"], first_volume);
    assert_eq!(listed[0]["members_found"], 6);
    refused_start(&second);
    assert_eq!(
        sql::value(
            &mut sql::connect(&first.uri()),
            "UPDATE t SET a = a + 2 RETURNING a"
        ),
        "3"
    );
}
