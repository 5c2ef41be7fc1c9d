//! Nodes, data directories, archives and tokens of each release.

use std::fs;

use deployment::{Release, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::members::{member_on, stop_and_compare_pages, wait_until_healed};
use pg_quorum_tests::sample::TABLESPACE;
use pg_quorum_tests::sql;

use crate::releases::fixture::unpack;

#[test]
fn nodes_and_data_directories_open_whole_and_heal() {
    for &release in Release::RECORDED {
        println!("from {}", release.commit);
        let (mut cluster, sample) = unpack(release);
        (0..6).for_each(|node| cluster.start_node(node));
        cluster.start_server();
        sample.check_volume(&cluster);
        // Later releases need their table in shared memory for this, which only the suite `upgrade` has.
        if release == Release::FIRST {
            sample.check_unlogged(&cluster);
        }
        sample.check_on_nodes(&mut cluster);
        let gone = member_on(&cluster, 0).unwrap();
        cluster.wipe_node(0);
        wait_until_healed(&cluster.server, &[gone]);
        assert!(stop_and_compare_pages(&cluster) > 2000);
    }
}

#[test]
fn a_migration_waits_for_a_missing_tablespace_unless_it_is_given_up() {
    for comes_back in [true, false] {
        let (mut cluster, sample) = unpack(Release::FIRST);
        (0..6).for_each(|node| cluster.start_node(node));
        let pgdata = &cluster.server.pgdata;
        let (location, unmounted) = (pgdata.join(TABLESPACE), cluster.layout.root.join("unmounted"));
        fs::rename(&location, &unmounted).unwrap();
        let said = cluster.refused_start();
        assert!(said.contains("Mount its disk"), "{said}");
        if comes_back {
            fs::rename(unmounted, location).unwrap();
        } else {
            fs::remove_file(pgdata.join("pg_quorum/whole_since_boot")).unwrap();
        }
        cluster.start_server();
        sample.check_volume(&cluster);
        if comes_back {
            sample.check_unlogged(&cluster);
        }
    }
}

/// The first release has no archive, so the current build archives its page store.
#[test]
fn archives_are_restored_on_empty_nodes() {
    for &release in Release::RECORDED {
        let (mut cluster, sample) = unpack(release);
        let archive = cluster.layout.root.join("archive").display().to_string();
        let flags = vec![format!("--archive={archive}"), "--archive-delay=1".to_owned()];
        let quorumctl = |cluster: &Cluster, arguments: &[&str]| {
            let mut command = cluster.quorumctl();
            command.env("XDG_CONFIG_HOME", cluster.layout.sockets());
            capture(command.args(["--volume", &sample.volume]).args(arguments)).unwrap();
        };
        if release == Release::FIRST {
            (0..6).for_each(|node| cluster.start_node_with(node, &flags));
            cluster.start_server();
            quorumctl(&cluster, &["archive", "status", "--wait=120"]);
            cluster.burn_compute();
            (0..6).for_each(|node| cluster.kill_node(node));
        }
        fs::remove_dir_all(cluster.layout.nodes()).unwrap();
        (0..6).for_each(|node| cluster.start_node_with(node, &flags));
        quorumctl(&cluster, &["archive", "verify", "--from", &archive]);
        quorumctl(&cluster, &["volume", "restore", "--from", &archive]);
        cluster.create_compute();
        cluster.start_server();
        sample.check_content(&cluster.server);
    }
}

#[test]
fn tokens_are_accepted() {
    for &release in Release::RECORDED {
        let mut cluster = Cluster::stopped("token", Plan::default());
        for name in ["compute.token", "token.pub"] {
            fs::write(
                cluster.layout.pki().join(name),
                fs::read(release.fixtures().join(name)).unwrap(),
            )
            .unwrap();
        }
        (0..6).for_each(|node| cluster.start_node(node));
        cluster.make_cluster();
        cluster.start_server();
        sql::execute(&mut cluster.connect(), "CREATE EXTENSION pg_quorum");
        wait_until_healed(&cluster.server, &[]);
    }
}
