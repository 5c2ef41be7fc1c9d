//! Whatever the writer's end, one replica succeeds it, and nothing that was acknowledged is lost.

use std::time::Instant;

use deployment::{Signal, uri_of_all};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::{is_full, sql};

use crate::failovers::group::{Group, PATIENCE, start};

const CLIENTS: u32 = 4;

/// The end of a writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    Killed,
    /// It wakes when another server is the writer, and its sessions are still connected.
    Frozen,
    Planned,
}

#[test]
fn failovers_under_load_lose_nothing() {
    // The end, the nodes that are down, and the number of rounds at full length.
    let series: [(End, &[usize], usize); 6] = [
        (End::Killed, &[], 50),
        (End::Planned, &[], 20),
        (End::Frozen, &[], 20),
        (End::Killed, &[0, 3], 8),
        (End::Planned, &[4, 5], 6),
        (End::Frozen, &[1], 6),
    ];
    let mut group = Group::start("failovers", &[1, 1]);
    let mut ledger = Ledger::prepare(&group.cluster.server, 1);
    let mut failovers = 0;
    for (end, down, rounds) in series {
        down.iter().for_each(|node| group.cluster.kill_node(*node));
        for _ in 0..if is_full() { rounds } else { 1 } {
            print!("{end:?}, {} nodes down: ", down.len());
            fail_over(&mut group, &mut ledger, end);
            failovers += 1;
        }
        down.iter().for_each(|node| group.cluster.start_node(*node));
        group.cluster.wait_until_caught_up();
    }
    assert_eq!(
        group.takeovers(),
        failovers,
        "one replica ends its sessions for each failover"
    );
    println!(
        "{failovers} failovers, {} acknowledged transactions",
        ledger.acknowledged.len()
    );
}

fn fail_over(group: &mut Group, ledger: &mut Ledger, end: End) {
    let load = ledger.start_at(&uri_of_all(group.servers(), "read-write"), CLIENTS);
    load.wait_for_progress(300, PATIENCE);
    let postmasters: Vec<_> = group
        .replicas
        .iter()
        .map(|replica| replica.postmaster())
        .collect();
    let began = Instant::now();
    match end {
        End::Killed => group.cluster.server.kill_everything().expect("kill the writer"),
        End::Frozen => group.cluster.server.signal_everything(Signal::STOP),
        End::Planned => drop(
            group
                .order(&group.replicas[0].name())
                .expect("quorumctl failover"),
        ),
    }
    let former = group.wait_for_successor();
    assert!(postmasters.contains(&group.cluster.server.postmaster()));
    let next_load = ledger.start(&group.cluster.server, 1);
    next_load.wait_for_progress(1, PATIENCE);
    println!("the next commit came after {:.1?}", began.elapsed());
    match end {
        End::Killed => start(&former),
        End::Frozen => former.signal_everything(Signal::CONT),
        End::Planned => {}
    }
    load.wait_for_progress(100, PATIENCE);
    ledger.finish(load);
    ledger.finish(next_load);
    group.wait_until_all_follow();
    for server in group.servers() {
        ledger.check(&mut sql::connect(&server.uri()));
    }
}
