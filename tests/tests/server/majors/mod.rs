//! The places where major versions of PostgreSQL take different ways through the extension. Every test runs on every version.

mod log;
mod reads;

use deployment::Settings;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::eviction::{self, few_buffers};
use pg_quorum_tests::replica::wait_until;
use pg_quorum_tests::sql;
use postgres::Client;

/// Starts a server with data checksums and few buffers, and connects to it.
fn start(name: &str, settings: &Settings) -> (Cluster, Client) {
    let plan = Plan {
        settings: few_buffers().and(settings),
        initdb: vec!["--data-checksums"],
        ..Plan::default()
    };
    let cluster = Cluster::start_with(name, plan);
    let mut client = cluster.connect();
    eviction::prepare(&mut client);
    (cluster, client)
}

fn number(client: &mut Client, query: &str) -> u64 {
    sql::value(client, query).parse().expect("a number")
}

/// Waits until a row of `pg_stat_activity` meets the condition.
fn wait_for_process(observer: &mut Client, condition: &str) {
    wait_until(
        observer,
        &format!("SELECT EXISTS (SELECT FROM pg_stat_activity WHERE {condition})"),
    );
}
