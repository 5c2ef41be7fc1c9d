//! Replicas of a follower, and servers whose volume changes its role.

use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode, Signal, capture};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::regions::{EAST, NAME, PATIENCE, Regions, WEST, is_true, wait_until};
use pg_quorum_tests::{replica, sql, wait_for};

const FROM_NODES: &str = "count(*) = 1 FROM pg_stat_wal_receiver WHERE conninfo = 'pg_quorum.nodes'";
const ATTACHES_AGAIN: &str = "attaches again";

fn execute(server: &Server, statements: &str) {
    sql::execute(&mut sql::connect(&server.uri()), statements);
}

fn log(server: &Server) -> String {
    std::fs::read_to_string(&server.log).expect("read a server's log")
}

fn durable_end(writer: &Server) -> u64 {
    let end = sql::value(
        &mut sql::connect(&writer.uri()),
        "SELECT quorum.durable_lsn() - '0/0'",
    );
    end.parse().expect("a number")
}

/// Returns a condition on the server's own row of `quorum.replicas`.
fn own_row(condition: &str) -> String {
    format!("count(*) = 1 FROM quorum.replicas WHERE port = inet_server_port() AND {condition}")
}

fn from_server(writer: &Server) -> String {
    format!(
        "count(*) = 1 FROM pg_stat_wal_receiver WHERE status = 'streaming' AND sender_port = {}",
        writer.port
    )
}

/// Starts a replica in the west without `--primary`. It has no `restore_command` that could stand in for its stream.
fn add_plain_replica(regions: &mut Regions, settings: Settings) -> Server {
    let server = regions[WEST].create_directory("replica", free_ports(1), &[]);
    server
        .configure(&settings.with("restore_command", ""))
        .expect("write postgresql.conf");
    regions.add_server(WEST, server.clone());
    server
}

/// Starts both regions with a table `t`, and a writer without `primary_conninfo`, which is returned.
fn start_without_conninfo(name: &str) -> (Regions, Server) {
    let mut regions = Regions::without_follower(name, &Regions::plan());
    let writer = regions[EAST].servers[0].clone();
    execute(&writer, "CREATE TABLE t AS SELECT 1 AS a");
    writer.stop(ShutdownMode::Fast).expect("stop the writer");
    let path = writer.pgdata.join("postgresql.conf");
    let text = std::fs::read_to_string(&path).expect("read postgresql.conf");
    std::fs::write(&path, text.replace("\nprimary_conninfo", "\n#primary_conninfo"))
        .expect("write postgresql.conf");
    regions[EAST].start_server(&writer);
    assert!(is_true(&writer, "current_setting('primary_conninfo') = ''"));
    regions.create_follower();
    regions[WEST].wait_until_restorable();
    (regions, writer)
}

/// Waits until the region's first server is ready, and makes it the writer.
fn switch_over_to(regions: &Regions, region: usize) {
    wait_for("the follower is ready", PATIENCE, || {
        let relay = &regions[region].status()["relay"];
        relay["state"] == "streaming" && relay["lag_seconds"].as_f64() < Some(1.0)
    });
    wait_until(&regions[region].servers[0], &own_row("state = 'streaming'"));
    regions.switch_over_to(region);
}

fn assert_same_content(regions: &Regions, far: &Server) {
    let (mut writer, mut reader) = (sql::connect(&regions.writer_uri()), replica::connect(far));
    replica::catch_up(&mut writer, &mut reader);
    assert_eq!(replica::content(&mut reader), replica::content(&mut writer));
}

#[test]
fn a_far_replica_equals_its_source_after_switches_large_records_and_faults() {
    let mut regions = Regions::start("far-replica");
    let mut ledger = Ledger::prepare(&regions[EAST].servers[0], 1);
    regions.add_replica(EAST);
    let settings = Settings::default()
        .with("hot_standby_feedback", "on")
        .with("wal_receiver_create_temp_slot", "on")
        .with("shared_buffers", "2MB");
    let far = add_plain_replica(&mut regions, settings);
    let load = ledger.start_at(&regions.writer_uri(), 2);
    load.throttle(Duration::from_millis(10));
    let step = |regions: &Regions| {
        load.wait_for_progress(30, PATIENCE);
        let mut writer = sql::connect(&regions.writer_uri());
        // The message spans three segments.
        sql::execute(
            &mut writer,
            "SELECT pg_switch_wal(), pg_logical_emit_message(true, 'large', repeat('x', 2500000)), pg_switch_wal()",
        );
        let mut reader = replica::connect(&far);
        replica::catch_up(&mut writer, &mut reader);
        replica::wait_until(&mut reader, "SELECT count(*) = 100000 FROM pgbench_accounts");
    };
    step(&regions);
    assert!(is_true(&far, FROM_NODES));
    let writer = regions[EAST].servers[0].clone();
    assert!(is_true(&writer, "count(*) = 0 FROM pg_replication_slots"));

    regions[WEST].start_relay();
    regions[WEST].end_relay(Signal::KILL);
    step(&regions);
    let receiver = sql::value(
        &mut replica::connect(&far),
        "SELECT pid FROM pg_stat_wal_receiver",
    );
    deployment::kill(receiver.parse().expect("a process"), Signal::TERM);
    step(&regions);
    // One of these is the node that streams.
    for zone in [[0, 1], [2, 3], [4, 5]] {
        zone.iter()
            .for_each(|node| regions[WEST].cluster.kill_node(*node));
        step(&regions);
        zone.iter()
            .for_each(|node| regions[WEST].cluster.start_node(*node));
        regions[WEST].cluster.wait_until_caught_up();
    }
    writer.kill_everything().expect("kill the writer");
    step(&regions);
    ledger.finish(load);

    assert_same_content(&regions, &far);
    ledger.check(&mut replica::connect(&far));
    wait_until(&far, &own_row("state = 'streaming' AND holds = 6"));
    assert!(!log(&far).contains(ATTACHES_AGAIN));
}

#[test]
fn a_replica_opens_on_a_follower_of_an_idle_volume() {
    let mut regions = Regions::without_follower("idle-source", &Regions::plan());
    let writer = regions[EAST].servers[0].clone();
    execute(&writer, "CREATE TABLE t AS SELECT generate_series(1, 50000) AS a");
    execute(&writer, "CHECKPOINT");
    execute(&writer, "UPDATE t SET a = 1");
    let end = durable_end(&writer);
    wait_for("the nodes know the VDL", PATIENCE, || {
        regions[EAST].cluster.status().iter().all(|node| node.vdl >= end)
    });
    writer.kill_everything().expect("kill the writer");
    regions.create_follower();
    let far = add_plain_replica(&mut regions, Settings::default());
    wait_until(&far, "sum(a) = 50000 FROM t");
    wait_until(&far, &own_row("state = 'streaming' AND lag_bytes = 0"));
}

#[test]
fn a_followers_replica_says_why_it_waits_and_takes_no_order() {
    let mut regions = Regions::start("far-orders");
    let far = add_plain_replica(&mut regions, Settings::default());
    wait_until(&far, &own_row("state = 'streaming' AND fit IS NULL"));
    let west = &regions[WEST];
    let check = west.json(&format!("--volume {NAME} failover --check"));
    assert!(
        check["fit"] == false && check["reasons"].to_string().contains("is a follower"),
        "{check}"
    );
    let order = west.refusal(&format!(
        "--volume {NAME} failover --to {} --allow-unfit",
        far.name()
    ));
    assert!(order.contains("is a follower"), "{order}");
    let list = west.run(&format!("--volume {NAME} replica list"));
    assert!(
        list.contains("streaming") && list.contains("another region"),
        "{list}"
    );
    let error = replica::connect(&far)
        .batch_execute("SELECT pg_promote()")
        .expect_err("no promotion");
    assert!(sql::message(&error).contains("is a follower"), "{error:?}");
    let mut promote = far.account.command(far.binaries.postgres("pg_ctl"));
    capture(
        promote
            .args(["promote", "--no-wait", "--pgdata"])
            .arg(&far.pgdata),
    )
    .expect("pg_ctl promote");
    wait_for("the refusal", PATIENCE, || {
        log(&far).contains("the promotion is refused: the volume is a follower")
    });
    let directory = regions[EAST].cluster.layout.compute("refused");
    let create = regions[EAST].refusal(&format!("replica create -D {}", directory.display()));
    assert!(
        create.contains("add --primary") && !directory.exists(),
        "{create}"
    );

    regions.link.cut();
    wait_until(
        &far,
        &own_row("state = 'waiting' AND reason LIKE '%disconnected%' AND lag_ms > 1000"),
    );
    regions.link.restore();
    regions[WEST].end_relay(Signal::KILL);
    wait_until(
        &far,
        &own_row("state = 'waiting' AND reason LIKE '%no relay is running%'"),
    );
    regions[WEST].start_relay();
    wait_until(
        &far,
        &own_row("state = 'streaming' AND holds = 6 AND lag_ms < 1000"),
    );
    assert!(is_true(&far, "pg_is_in_recovery()"));
}

#[test]
fn all_servers_change_their_roles_with_the_volume() {
    let (mut regions, east) = start_without_conninfo("roles");
    let (east_replica, west) = (regions.add_replica(EAST), regions.add_replica(WEST));
    let (west_replica, plain) = (
        regions.add_replica(WEST),
        add_plain_replica(&mut regions, Settings::default()),
    );
    let postmasters = Vec::from_iter(regions.servers().map(Server::postmaster));
    wait_until(&west, "sum(a) = 1 FROM t");
    let write = |regions: &Regions, writer: &Server, sum: u32| {
        execute(writer, "UPDATE t SET a = a + 1");
        regions
            .servers()
            .for_each(|server| wait_until(server, &format!("sum(a) = {sum} FROM t")));
    };

    switch_over_to(&regions, WEST);
    write(&regions, &west, 2);
    wait_until(&west_replica, &from_server(&west));
    [&east, &east_replica, &plain]
        .iter()
        .for_each(|server| wait_until(server, FROM_NODES));
    wait_until(&plain, &own_row("warnings::text LIKE '%set primary_conninfo%'"));
    assert!(log(&east).contains("the volume has become a follower"));
    assert!(log(&west).contains("of the replica's pages are kept"));

    switch_over_to(&regions, EAST);
    write(&regions, &east, 3);
    wait_until(&east_replica, &from_server(&east));
    regions[WEST]
        .servers
        .iter()
        .for_each(|server| wait_until(server, FROM_NODES));
    assert_eq!(
        Vec::from_iter(regions.servers().map(Server::postmaster)),
        postmasters
    );
    for server in [&east_replica, &west_replica, &plain] {
        assert!(
            !log(server).contains("restarts its processes"),
            "{}",
            server.name()
        );
    }
}

#[test]
fn a_paused_writer_cannot_take_a_demoted_volume_back() {
    let (mut regions, east) = start_without_conninfo("paused-writer");
    let west = regions.add_replica(WEST);
    let mut session = sql::connect(&east.uri());
    sql::execute(&mut session, "BEGIN; INSERT INTO t VALUES (100)");
    east.signal_everything(Signal::STOP);
    switch_over_to(&regions, WEST);
    execute(&west, "INSERT INTO t VALUES (2)");
    // Without a relay, no lease protects the volume.
    regions[EAST].end_relay(Signal::TERM);
    east.signal_everything(Signal::CONT);
    assert!(session.batch_execute("COMMIT").is_err());
    wait_until(&east, "pg_is_in_recovery()");
    assert_eq!(regions[EAST].status()["role"], "follower");
    regions[EAST].start_relay();
    wait_until(&east, "pg_is_in_recovery() AND sum(a) = 3 FROM t");
}

#[test]
fn a_writer_that_was_stopped_in_a_switchover_starts_as_a_replica() {
    let (mut regions, east) = start_without_conninfo("stopped-writer");
    let west = regions.add_replica(WEST);
    east.stop(ShutdownMode::Fast).expect("stop the writer");
    switch_over_to(&regions, WEST);
    execute(&west, "INSERT INTO t VALUES (2)");
    regions[EAST].start_server(&east);
    wait_until(&east, "pg_is_in_recovery() AND sum(a) = 3 FROM t");
}

/// With three nodes stopped, the others get log from the relay that never becomes durable.
#[test]
fn a_far_replica_shows_nothing_that_a_promotion_loses() {
    let mut regions = Regions::start("far-loss");
    let east = regions[EAST].servers[0].clone();
    let (west, witness) = (regions.add_replica(WEST), regions.add_replica(WEST));
    execute(&east, "CREATE TABLE t AS SELECT 1 AS a");
    wait_until(&witness, "sum(a) = 1 FROM t");
    (0..3).for_each(|node| regions[WEST].cluster.kill_node(node));
    execute(&east, "INSERT INTO t VALUES (100)");
    let end = durable_end(&east);
    let has_tail = |node: &pg_quorum_tests::status::NodeStatus| node.scl >= end;
    wait_for("three nodes have the commit", PATIENCE, || {
        regions[WEST]
            .cluster
            .status()
            .into_iter()
            .filter(has_tail)
            .count()
            == 3
    });
    regions.link.cut();
    regions[WEST].end_relay(Signal::KILL);
    wait_until(&witness, &own_row("reason LIKE '%no relay is running%'"));
    assert!(is_true(&witness, "sum(a) = 1 FROM t"));

    // A promotion needs four nodes, so it finds the commit on one of them, or loses it. Either way, the replicas agree with it.
    (0..3).for_each(|node| regions[WEST].cluster.start_node(node));
    regions[WEST].run(&format!(
        "follower promote --accept-loss --skip-archive --to {}",
        west.name()
    ));
    execute(&east, "INSERT INTO t VALUES (1000)");
    execute(&west, "INSERT INTO t VALUES (2)");
    let sum = sql::value(&mut sql::connect(&west.uri()), "SELECT sum(a) FROM t");
    assert!(["3", "103"].contains(&sum.as_str()), "{sum}");
    wait_until(&witness, &format!("sum(a) = {sum} FROM t"));
    assert!(!log(&witness).contains(ATTACHES_AGAIN));
}

/// After a promotion, both writers have the same system identifier and timeline, and the same LSNs.
#[test]
fn a_replica_refuses_the_writer_of_another_volume() {
    let mut regions = Regions::start("other-writer");
    let east = regions[EAST].servers[0].clone();
    let (near, west) = (regions.add_replica(EAST), regions.add_replica(WEST));
    execute(&east, "CREATE TABLE t AS SELECT 1 AS a");
    wait_until(&west, "sum(a) = 1 FROM t");
    regions.link.cut();
    regions[WEST].run("follower promote --accept-loss --skip-archive");
    regions.link.restore();
    execute(&west, "INSERT INTO t SELECT 0 FROM generate_series(1, 100000)");
    let moved = Settings::default()
        .with("primary_conninfo", west.uri())
        .with("pg_quorum.follow_writer", "off");
    near.configure(&moved).expect("write postgresql.conf");
    execute(&near, "SELECT pg_reload_conf()");
    wait_until(
        &near,
        &own_row("state = 'waiting' AND reason LIKE '%is not a server of volume%'"),
    );
    assert!(is_true(&near, "count(*) = 1 FROM t"));
}

#[test]
fn a_far_replica_that_has_lost_its_position_attaches_again() {
    let mut regions = Regions::start("far-position");
    let east = regions[EAST].servers[0].clone();
    let far = add_plain_replica(&mut regions, Settings::default());
    execute(&east, "CREATE TABLE t AS SELECT generate_series(1, 50000) AS a");
    wait_until(&far, "count(*) = 50000 FROM t");
    execute(&far, "SELECT pg_wal_replay_pause()");
    far.signal_everything(Signal::STOP);
    execute(&east, "UPDATE t SET a = 1");
    let end = durable_end(&east);
    wait_for("the nodes have moved on", PATIENCE, || {
        regions[WEST]
            .cluster
            .status()
            .iter()
            .all(|node| node.applied_lsn >= end)
    });
    far.signal_everything(Signal::CONT);
    wait_until(&far, "sum(a) = 50000 FROM t");
    assert!(log(&far).contains(ATTACHES_AGAIN));
    assert_same_content(&regions, &far);
}

#[test]
fn a_session_on_a_far_replica_writes_and_reads_its_write() {
    let mut regions = Regions::start("far-writes");
    let (east, west) = (regions[EAST].servers[0].clone(), regions.add_replica(WEST));
    execute(&east, "CREATE TABLE t (a int)");
    wait_until(&west, "count(*) = 0 FROM t");
    regions[WEST].wait_until_restorable();
    regions.link.set_delay(Duration::from_millis(20));
    let write_on = |far: &Server, count: u32| {
        let mut session = sql::connect(&far.uri());
        sql::execute(
            &mut session,
            "SET pg_quorum.forward_writes = on; SET pg_quorum.forward_wait = '60s'",
        );
        // The relay reports the writer's address once a second.
        wait_for("the write is forwarded", PATIENCE, || {
            match session.batch_execute("INSERT INTO t VALUES (1)") {
                Ok(()) => true,
                Err(error) => {
                    assert_eq!(error.code().map(|state| state.code()), Some("08001"), "{error:?}");
                    false
                }
            }
        });
        assert_eq!(
            sql::value(&mut session, "SELECT count(*) FROM t"),
            count.to_string()
        );
        assert!(is_true(
            far,
            &format!("pg_is_in_recovery() AND count(*) = {count} FROM t")
        ));
    };
    write_on(&west, 1);
    switch_over_to(&regions, WEST);
    wait_until(&east, &own_row("state = 'streaming'"));
    write_on(&east, 2);
}
