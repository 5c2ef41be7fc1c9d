//! What a server needs from every member, whatever its share.

use client::{ClientConfig, PageContent, PageReader, PageRequest, observe_volume};
use deployment::ShutdownMode;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::{sql, wait_for};
use postgres::error::SqlState;
use types::{ForkNumber, Membership, SegmentMember, Share};

use crate::shares::support::*;

/// Reads the first page of each init fork from each member alone. Returns the number of these pages.
#[tokio::main(flavor = "current_thread")]
async fn compare_init_forks(cluster: &Cluster) -> usize {
    let config = ClientConfig::parse(&cluster.addresses().join(",")).unwrap();
    let volume = observe_volume(&config).await.unwrap();
    let reader = PageReader::new(volume.clone(), &config.transport).unwrap();
    let mut forks = Vec::new();
    let layout = pgdata::Layout::new(&cluster.server.pgdata, &volume.facts);
    pgdata::for_each_fork(&layout, |fork, blocks| {
        forks.extend((fork.fork == ForkNumber::Init && blocks > 0).then_some(fork));
        Ok(())
    })
    .unwrap();
    for member in volume.membership.all_members() {
        let alone = Membership::first(vec![SegmentMember {
            share: Share::WHOLE,
            ..member.clone()
        }]);
        let reader = reader.with_members(&alone).unwrap();
        for fork in &forks {
            let request = PageRequest {
                fork: *fork,
                blocks: &[0],
                lsn: volume.vdl,
                not_modified_since: volume.vdl,
                patience: TIMEOUT,
            };
            let pages = reader.get_pages(request).await.unwrap().pages;
            assert_ne!(pages, [PageContent::Zeros], "{fork} on {}", member.node);
        }
    }
    forks.len()
}

/// Half of the tables were there before the members narrowed their stores.
#[test]
fn any_member_serves_an_attach_with_unlogged_tables() {
    let mut cluster = Cluster::start_with_shares("unlogged", 1, plan(4, ""));
    let mut client = cluster.connect();
    for table in 0..24 {
        if table == 12 {
            quorumctl(&cluster, "volume split --shares 4 --without-archive");
        }
        sql::execute(
            &mut client,
            &format!("CREATE UNLOGGED TABLE u{table} (a int PRIMARY KEY); INSERT INTO u{table} VALUES (1)"),
        );
    }
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    assert_eq!(compare_init_forks(&cluster), 24);
    cluster.start_server();

    for share in ["0/4", "1/4"] {
        let down = ["az1", "az2"].map(|az| holder(&cluster, az, share).0);
        down.iter().for_each(|node| cluster.kill_node(*node));
        start_elsewhere(&mut cluster);
        let mut client = cluster.connect();
        for table in 0..24 {
            sql::execute(&mut client, &format!("INSERT INTO u{table} VALUES (1)"));
        }
        down.iter().for_each(|node| cluster.start_node(*node));
    }
}

/// The split also shows that it needs no server.
#[test]
fn a_volume_over_its_quota_starts_and_drops_a_table_after_a_split() {
    const GROW: &str = "CREATE TABLE probe AS SELECT 1; DROP TABLE probe";
    let (cluster, ledger) = start("shares-quota", 1, plan(4, ""));
    create_parts(&mut cluster.connect(), 100..101, 6000);
    cluster.server.stop(ShutdownMode::Fast).unwrap();
    quorumctl(&cluster, "volume set --quota 1GB");
    let used = || json(&cluster, "volume show")["quota_used_bytes"].as_u64();
    wait_for("the nodes report the size", TIMEOUT, || used() > Some(45 << 20));
    let quota = used().unwrap() - (4 << 20);
    quorumctl(&cluster, &format!("volume set --quota {quota}"));
    quorumctl(&cluster, "volume split --shares 4 --without-archive");

    cluster.start_server();
    let mut client = cluster.connect();
    wait_for("the writer knows its quota", TIMEOUT, || {
        sql::value(&mut client, "SELECT count(*) FROM quorum.quota WHERE exceeded") == "1"
    });
    let error = client.batch_execute(GROW).unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::DISK_FULL));
    sql::execute(&mut client, "DROP TABLE part_100");
    wait_for("tables grow again", TIMEOUT, || {
        client.batch_execute(GROW).is_ok()
    });
    check(&cluster.server, &ledger);
}
