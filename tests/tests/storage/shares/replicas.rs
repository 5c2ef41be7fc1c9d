//! Replicas of a volume with shares.

use pg_quorum_tests::cluster::ZONES;
use pg_quorum_tests::members::wait_until_healed;
use pg_quorum_tests::replica::{self, catch_up, counter, wait_until};
use pg_quorum_tests::{sql, wait_for};
use postgres::{Client, NoTls};

use crate::shares::support::*;

#[test]
fn a_replica_reads_through_a_split_and_then_takes_over() {
    let mut plan = plan(4, "");
    plan.settings = plan
        .settings
        .with("shared_buffers", "512kB")
        .with("hot_standby_feedback", "on");
    let (mut cluster, mut ledger) = start("split-replica", 1, plan);
    let standby = cluster.create_replica();
    standby.start().unwrap();
    let (mut writer, mut reader) = (cluster.connect(), replica::connect(&standby));
    catch_up(&mut writer, &mut reader);
    let load = start_load(&cluster, &mut ledger);
    let mut read_from_nodes = || {
        let fetched = counter(&mut reader, "pages_fetched");
        sql::execute(&mut reader, "SELECT quorum.drop_cache()");
        check_prepared_parts(&mut reader);
        assert!(counter(&mut reader, "pages_fetched") > fetched);
    };
    std::thread::scope(|scope| {
        let split = scope.spawn(|| quorumctl(&cluster, "volume split --shares 4 --without-archive"));
        wait_for("the split ends", TIMEOUT, || {
            read_from_nodes();
            split.is_finished()
        });
    });
    read_from_nodes();
    wait_for_shares(&standby, 4, 3);
    finish(&mut ledger, load);
    catch_up(&mut writer, &mut reader);
    ledger.check(&mut reader);

    cluster.fail_over_to(standby);
    wait_until_healed(&cluster.server, &[]);
    let load = start_load(&cluster, &mut ledger);
    finish(&mut ledger, load);
    check(&cluster.server, &ledger);
}

/// The holders of one share keep little for a replica that lags. The other three nodes still have its position.
#[test]
fn a_replica_that_loses_one_share_attaches_again() {
    let (mut cluster, ledger) = start("lost-share", 2, plan(2, ""));
    for az in ZONES {
        let (node, _) = holder(&cluster, az, "1/2");
        cluster.stop_node(node);
        cluster.start_node_with(node, &vec!["--max-replica-lag=1MB".to_owned()]);
    }
    let standby = cluster.create_replica();
    standby.start().unwrap();
    let (mut writer, mut reader) = (cluster.connect(), replica::connect(&standby));
    sql::execute(&mut writer, "CREATE TABLESPACE other LOCATION ''");
    catch_up(&mut writer, &mut reader);
    sql::execute(&mut reader, "SELECT pg_wal_replay_pause()");
    wait_until(&mut reader, "SELECT pg_get_wal_replay_pause_state() = 'paused'");
    create_parts(&mut writer, 100..112, 400);
    // Like a large load, this makes the nodes persist everything before it.
    sql::execute(&mut writer, "ALTER DATABASE template1 SET TABLESPACE other");

    wait_for("the replica ends its sessions", TIMEOUT, || {
        reader.batch_execute("SELECT 1").is_err()
    });
    wait_for("the replica has attached again", TIMEOUT, || {
        Client::connect(&standby.uri(), NoTls).is_ok()
    });
    let log = std::fs::read_to_string(&standby.log).unwrap();
    assert!(log.contains("no longer keep the volume as it was"), "{log}");
    let mut reader = replica::connect(&standby);
    catch_up(&mut writer, &mut reader);
    check_prepared_parts(&mut reader);
    check_parts(&mut reader, 100..112, 400);
    ledger.check(&mut reader);
}
