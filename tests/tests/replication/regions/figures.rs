//! The measurements of `cargo xtask bench regions`, which reads the line of JSON. All times are in seconds.

use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use deployment::{Server, Settings, capture};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::region_link::Link;
use pg_quorum_tests::regions::{EAST, PATIENCE, Regions, WEST, is_true, wait_until};
use pg_quorum_tests::{is_full, sql, wait_for};
use postgres::{Client, NoTls};
use serde_json::json;

const DELAY: Duration = Duration::from_millis(40);
/// The load beside which lag is measured. It is limited, so that both sides get the same.
const RATE: &str = "--rate=200";
const TURN: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(1);
const RECONNECT: Duration = Duration::from_millis(20);

/// A writer, and a server that follows it across a link.
struct Pair {
    writer: Server,
    far: Server,
}

fn pgbench(server: &Server, arguments: &[&str]) {
    let mut command = Command::new(server.binaries.postgres("pgbench"));
    capture(command.args(arguments).arg(server.uri())).expect("pgbench");
}

fn prepare(writer: &Server) {
    pgbench(writer, &["--initialize", "--quiet", "--scale=4"]);
    sql::execute(
        &mut sql::connect(&writer.uri()),
        "CREATE TABLE probe WITH (fillfactor = 50) AS SELECT 0::bigint AS number; CREATE TABLE commits (a int)",
    );
}

fn stock_pair(cluster: &Cluster) -> Pair {
    let (writer, link) = (cluster.server.clone(), Link::default());
    cluster.make_stock_cluster(&[]);
    writer.start().unwrap();
    prepare(&writer);
    let far = Server {
        pgdata: cluster.layout.compute("standby"),
        log: cluster.layout.compute_log("standby"),
        port: free_ports(1),
        ..writer.clone()
    };
    let through_link = format!("host=127.0.0.1 port={} user=postgres", link.port_to(writer.port));
    let mut copy = far.account.command(far.binaries.postgres("pg_basebackup"));
    copy.args([
        "--write-recovery-conf",
        "--checkpoint=fast",
        "--dbname",
        &through_link,
    ]);
    capture(copy.arg("-D").arg(&far.pgdata)).unwrap();
    far.configure(&Settings::local(far.port, &cluster.layout.sockets()))
        .unwrap();
    far.start().unwrap();
    link.set_delay(DELAY);
    Pair { writer, far }
}

impl Pair {
    /// Commits, and returns the time until the far server shows that.
    fn probe(writer: &mut Client, far: &mut Client) -> f64 {
        let number = sql::value(writer, "UPDATE probe SET number = number + 1 RETURNING number");
        let committed_at = Instant::now();
        while sql::value(far, "TABLE probe") != number {
            assert!(
                committed_at.elapsed() < PATIENCE,
                "the far server does not show a commit"
            );
            thread::sleep(POLL);
        }
        committed_at.elapsed().as_secs_f64()
    }

    fn catch_up(&self) {
        Pair::probe(
            &mut sql::connect(&self.writer.uri()),
            &mut sql::connect(&self.far.uri()),
        );
    }

    /// Runs TPC-B for a turn, and returns the lags of commits beside it.
    fn lags(&self, flags: &[&str]) -> Vec<f64> {
        let (mut writer, mut far) = (sql::connect(&self.writer.uri()), sql::connect(&self.far.uri()));
        let time = format!("--time={}", TURN.as_secs());
        thread::scope(|scope| {
            let load = scope.spawn(|| {
                pgbench(
                    &self.writer,
                    &[&["--no-vacuum", "--client=4", &time], flags].concat(),
                )
            });
            Vec::from_iter(std::iter::from_fn(|| {
                (!load.is_finished()).then(|| Pair::probe(&mut writer, &mut far))
            }))
        })
    }

    /// Returns the bytes on the link and the bytes of WAL, for a turn of TPC-B at full speed.
    fn bytes(&self, link: &Link) -> [u64; 2] {
        let mut session = sql::connect(&self.writer.uri());
        let mut look = || {
            self.catch_up();
            [
                link.bytes(),
                sql::value(&mut session, "SELECT pg_current_wal_lsn() - '0/0'")
                    .parse()
                    .unwrap(),
            ]
        };
        let before = look();
        self.lags(&[]);
        let after = look();
        [after[0] - before[0], after[1] - before[1]]
    }

    /// Returns the latencies of single-row commits.
    fn commits(&self) -> Vec<f64> {
        let mut session = sql::connect(&self.writer.uri());
        let latencies = (0..40).map(|_| {
            let began = Instant::now();
            sql::execute(&mut session, "INSERT INTO commits VALUES (1)");
            began.elapsed().as_secs_f64()
        });
        latencies.collect()
    }
}

/// Returns the longest time between two commits of a client that names all servers, while `change` ends the writer.
fn time_without_writer(regions: &Regions, change: impl FnOnce()) -> f64 {
    let (uri, commits, is_over) = (regions.writer_uri(), AtomicU64::new(0), AtomicBool::new(false));
    let wait_for_commits = || {
        let wanted = commits.load(Ordering::Relaxed) + 20;
        wait_for("commits go on", PATIENCE, || {
            commits.load(Ordering::Relaxed) >= wanted
        });
    };
    thread::scope(|scope| {
        let client = scope.spawn(|| {
            let (began, mut last, mut longest) = (Instant::now(), None, Duration::ZERO);
            while !is_over.load(Ordering::Relaxed) && began.elapsed() < PATIENCE {
                let mut session = Client::connect(&uri, NoTls);
                while !is_over.load(Ordering::Relaxed)
                    && began.elapsed() < PATIENCE
                    && let Ok(session) = &mut session
                    && session.batch_execute("INSERT INTO commits VALUES (1)").is_ok()
                {
                    let previous = last.replace(Instant::now());
                    longest = longest.max(previous.map_or(Duration::ZERO, |at| at.elapsed()));
                    commits.fetch_add(1, Ordering::Relaxed);
                }
                thread::sleep(RECONNECT);
            }
            longest.as_secs_f64()
        });
        wait_for_commits();
        change();
        wait_for_commits();
        is_over.store(true, Ordering::Relaxed);
        client.join().unwrap()
    })
}

/// Kills the east's writer, and starts it again as a replica.
fn fail_over(regions: &Regions) -> f64 {
    let mut servers = regions[EAST].servers.iter();
    let writer = servers
        .find(|server| is_true(server, "NOT pg_is_in_recovery()"))
        .unwrap();
    wait_until(
        writer,
        "count(*) = 1 FROM quorum.replicas WHERE state = 'streaming'",
    );
    let time = time_without_writer(regions, || writer.kill_everything().unwrap());
    regions[EAST].start_server(writer);
    time
}

fn switch_over(regions: &Regions, region: usize) -> f64 {
    regions[region].wait_for_state("streaming");
    wait_until(
        &regions[region].servers[0],
        "bool_and(state = 'streaming') FROM quorum.replicas",
    );
    time_without_writer(regions, || drop(regions.switch_over_to(region)))
}

#[test]
#[ignore = "a benchmark"]
fn measure_two_regions() {
    let rounds = if is_full() { 4 } else { 2 };
    let plan = Plan {
        plain: true,
        ..Plan::default()
    };
    let stock_cluster = Cluster::stopped("figures-stock", plan.clone());
    let stock = stock_pair(&stock_cluster);
    let mut regions = Regions::without_follower("figures", &plan);
    let writer = regions[EAST].servers[0].clone();
    prepare(&writer);
    regions.create_follower();
    let ours = Pair {
        writer,
        far: regions.add_replica(WEST),
    };
    wait_until(&ours.far, "count(*) = 0 FROM commits");
    regions[WEST].wait_until_restorable();
    regions.link.set_delay(DELAY);

    let mut lags = [Vec::new(), Vec::new()];
    // The first turn fills the caches.
    for round in 0..=rounds {
        for (pair, lags) in [&ours, &stock].into_iter().zip(&mut lags) {
            pair.catch_up();
            lags.extend(pair.lags(&[RATE]).into_iter().filter(|_| round > 0));
        }
    }
    let bytes = Vec::from_iter((0..rounds).map(|_| ours.bytes(&regions.link)));

    regions[WEST].run("follower set --max-loss 0");
    let mut session = sql::connect(&stock.writer.uri());
    sql::execute(&mut session, "ALTER SYSTEM SET synchronous_standby_names = '*'");
    sql::execute(&mut session, "SELECT pg_reload_conf()");
    wait_until(&stock.writer, "sync_state = 'sync' FROM pg_stat_replication");
    let commits = [ours.commits(), stock.commits()];
    regions[EAST].run("follower set --max-loss off");
    drop(stock_cluster);

    let switchovers = Vec::from_iter((0..rounds).map(|round| switch_over(&regions, [WEST, EAST][round % 2])));
    regions.add_replica(EAST);
    let failovers = Vec::from_iter((0..rounds).map(|_| fail_over(&regions)));
    println!(
        "\n{}",
        json!({ "lags": lags, "bytes": bytes, "commits": commits, "switchovers": switchovers, "failovers": failovers })
    );
}
