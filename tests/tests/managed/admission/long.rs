//! The tests that the default run leaves out.

use deployment::ShutdownMode;
use pg_quorum_tests::{c_library, replica, sql, wait_for};

use crate::admission::hibernation::{has_cache, has_unlogged_rows, hibernated, restart_with_write_out};
use crate::admission::setup::*;

#[test]
fn a_replica_accepts_only_readers_and_drains_until_it_becomes_the_writer() {
    let mut cluster = prepare("admission-replica");
    cluster.start_server();
    let mut writer = local(&cluster, &cluster.server);
    sql::execute(&mut writer, "SET pg_quorum.admission = closed");
    let server = cluster.create_replica();
    set_key(&cluster, &server, KEY);
    server.start().unwrap();
    let mut agent = local(&cluster, &server);
    replica::catch_up(&mut writer, &mut agent);
    assert!(has_no_client(&mut writer));
    assert_eq!(activity(&mut agent)["is_replica"], true);

    assert_unavailable(&server, &header(TRUSTED));
    offer(&server, &reader()).unwrap();
    sql::execute(&mut agent, "SET pg_quorum.admission = draining");
    assert_unavailable(&server, &reader());
    cluster.fail_over_to(server);
    wait_for("the new writer accepts", TIMEOUT, || {
        offer(&cluster.server, &header(TRUSTED)).is_ok()
    });

    (0..3).for_each(|node| cluster.pause_node(node));
    wait_for("a writer without a lease refuses", TIMEOUT, || {
        offer(&cluster.server, &reader()).is_err()
    });
}

#[test]
fn a_kill_during_hibernation_costs_the_cache_but_no_unlogged_table() {
    let cluster = hibernated("admission-killed");
    restart_with_write_out(&cluster, "is_killed");
    assert!(!has_cache(&cluster) && has_unlogged_rows(&cluster));

    cluster.server.stop(ShutdownMode::Fast).unwrap();
    let path = pgdata::presence_table_path(&cluster.server.pgdata).unwrap();
    let table = std::fs::File::options().write(true).open(path).unwrap();
    table.set_len(table.metadata().unwrap().len() / 2).unwrap();
    cluster.start_server();
    assert!(!has_cache(&cluster) && has_unlogged_rows(&cluster));
}

#[test]
fn the_write_out_of_one_stop_does_not_count_for_the_next() {
    let cluster = hibernated("admission-once");
    configure(&cluster.server, "pg_quorum.hibernate_cache", "off");
    cluster.start_server();
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    std::fs::write(cluster.layout.bin().join("held_syncfs.so.fails"), "").unwrap();
    c_library::start_with_preloaded(&cluster, "held_syncfs");
    assert!(!has_cache(&cluster));
}
