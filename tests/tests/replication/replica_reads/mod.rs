//! Every read on a replica returns what the writer had committed at the replica's position.
//!
//! All servers have very few buffers and a small local cache, so pages come and go while redo changes them. One table
//! changes in small transactions beside a vacuum. Another one grows, is truncated by a vacuum, and gets new files. One
//! replica sends feedback and stays. The other one cancels queries that are in the way of redo, and attaches again and again.

mod history;
mod reader;
mod writer;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use deployment::{Server, Settings, ShutdownMode};
use parking_lot::{Mutex, MutexGuard};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::replica::{assert_is_conflict, connect, content};
use pg_quorum_tests::{is_full, sql, wait_for};
use postgres::Client;
use postgres::error::SqlState;

use self::history::TableHistory;
use self::reader::SCANS;
use self::writer::TableWriter;

const STEADY_ROWS: i32 = 4000;
/// How far a replica may be behind before the load waits for it.
const MOST_LAG_BYTES: i64 = 2 << 20;
/// How much longer than planned to run until everything has happened at least once.
const PATIENCE: Duration = Duration::from_secs(300);
/// How long to wait between two reads of a session.
const READ_PAUSE: Duration = Duration::from_millis(50);
const COUNTERS: [&str; 7] = [
    "cache_hits",
    "pages_dropped",
    "records_passed_over",
    "records_replayed",
    "records_replayed_in_part",
    "pages_fetched_by_redo",
    "reads_raced",
];

#[test]
fn replica_agrees_with_the_writer_at_its_lsn() {
    run(&Load {
        duration: Duration::from_secs(if is_full() { 1800 } else { 12 }),
        pause: Duration::from_millis(25),
        wave_rows: 1500,
        consistency_checking: "",
        initdb: &[],
    });
}

/// Each record has an image of its pages as the writer has left them. A replica compares them with its own pages, and with
/// the nodes' pages if it has passed over the record. It ends if they differ.
#[test]
fn replica_has_the_writers_pages_after_every_record() {
    run(&Load {
        duration: Duration::from_secs(if is_full() { 300 } else { 5 }),
        pause: Duration::from_millis(150),
        wave_rows: 100,
        consistency_checking: "all",
        initdb: &["--data-checksums"],
    });
}

struct Load {
    duration: Duration,
    /// How long to wait between two transactions of a session.
    pause: Duration,
    wave_rows: i32,
    /// `wal_consistency_checking`.
    consistency_checking: &'static str,
    initdb: &'static [&'static str],
}

/// The state that the threads share.
struct Run<'a> {
    load: &'a Load,
    histories: [TableHistory; 2],
    is_over: AtomicBool,
    /// Held during each change of the table `steady`.
    steady_change: Mutex<()>,
    /// How often each kind of event has happened.
    events: Mutex<BTreeMap<&'static str, u64>>,
}

fn run(load: &Load) {
    let (cluster, [staying, restarting]) = create_servers(load);
    let run = Run {
        load,
        histories: ["steady", "waves"].map(TableHistory::new),
        is_over: AtomicBool::new(false),
        steady_change: Mutex::default(),
        events: Mutex::default(),
    };
    let steady = TableWriter::create(cluster.connect(), &run.histories[0], STEADY_ROWS);
    let waves = TableWriter::create(cluster.connect(), &run.histories[1], 1);
    let mut writer = cluster.connect();
    sql::execute(
        &mut writer,
        &format!(
            "ALTER SYSTEM SET wal_consistency_checking = '{}'",
            load.consistency_checking
        ),
    );
    sql::execute(&mut writer, "SELECT pg_reload_conf()");
    for replica in [&staying, &restarting] {
        replica.start().expect("start a replica");
        catch_up(&mut writer, replica);
    }
    std::thread::scope(|scope| {
        let threads = [
            scope.spawn(|| run.change_steadily(steady)),
            scope.spawn(|| run.make_waves(waves)),
            scope.spawn(|| run.maintain(&mut writer)),
            scope.spawn(|| run.read(&staying, None)),
            scope.spawn(|| run.read(&restarting, Some(ShutdownMode::Immediate))),
        ];
        let began = Instant::now();
        while !threads.iter().any(|thread| thread.is_finished())
            && began.elapsed() < load.duration + PATIENCE
            && (began.elapsed() < load.duration || !run.missing_events().is_empty())
        {
            sleep(Duration::from_millis(100));
        }
        run.is_over.store(true, Ordering::Relaxed);
    });
    let wal = sql::value(
        &mut writer,
        "SELECT pg_size_pretty(wal_bytes_shipped) FROM quorum.stat",
    );
    println!("{wal} of WAL: {:?}", run.events.lock());
    assert!(
        run.missing_events().is_empty(),
        "never happened: {:?}",
        run.missing_events()
    );
    for replica in [&staying, &restarting] {
        catch_up(&mut writer, replica);
        assert_eq!(content(&mut connect(replica)), content(&mut writer));
        let log = std::fs::read_to_string(&replica.log).expect("read the replica's log");
        assert!(!log.contains("reinitializing"), "a replica has crashed:\n{log}");
    }
}

/// Waits until the replica has replayed the writer's log. Each check has its own session, because redo may end it.
fn catch_up(writer: &mut Client, replica: &Server) {
    let end = sql::value(writer, "SELECT pg_logical_emit_message(true, 'catch up', '')");
    let query = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
    wait_for("the replica has caught up", PATIENCE, || {
        let row = connect(replica).query_one(&query, &[]);
        row.inspect_err(assert_is_conflict_or_end)
            .is_ok_and(|row| row.get(0))
    });
}

fn create_servers(load: &Load) -> (Cluster, [Server; 2]) {
    let settings = Settings::default()
        .with("shared_buffers", "1MB")
        .with("pg_quorum.cache_size", "4MB")
        .with("autovacuum", "off")
        // A stall of the machine must not make the writer refuse a statement.
        .with("pg_quorum.lease", "5min")
        .with("jit", "off")
        .with("max_wal_size", "128MB")
        .with("wal_receiver_status_interval", "1s");
    let plan = Plan {
        warms_cache: true,
        settings,
        initdb: load.initdb.to_vec(),
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("replica-reads", plan);
    sql::execute(
        &mut cluster.connect(),
        "CREATE EXTENSION pg_quorum; CREATE EXTENSION bloom; CREATE TABLE versions (name text, number int)",
    );
    let replicas = [
        ("hot_standby_feedback", "on"),
        ("max_standby_streaming_delay", "200ms"),
    ]
    .map(|(name, value)| {
        let replica = cluster.create_replica();
        replica
            .configure(
                &Settings::default()
                    .with(name, value)
                    .with("pg_quorum.cache_size", "2MB"),
            )
            .expect("write postgresql.conf");
        replica
    });
    (cluster, replicas)
}

impl Run<'_> {
    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    fn count(&self, event: &'static str, times: u64) {
        *self.events.lock().entry(event).or_default() += times;
    }

    fn missing_events(&self) -> Vec<&'static str> {
        let events = self.events.lock();
        let scans = SCANS.iter().map(|scan| scan.plan);
        let required = scans
            .chain(COUNTERS)
            .chain(["truncations", "rebuilds", "attaches"]);
        required
            .filter(|event| events.get(event).is_none_or(|times| *times == 0))
            .collect()
    }

    /// Waits between two transactions, so that the replicas keep up on any machine.
    fn pace(&self, writer: &mut TableWriter<'_>) {
        self.count("transactions", 1);
        sleep(self.load.pause);
        let began = Instant::now();
        while !self.is_over() && writer.replica_lag_bytes() > MOST_LAG_BYTES {
            assert!(began.elapsed() < PATIENCE, "a replica's redo stands still");
            sleep(self.load.pause);
        }
    }

    fn change_steadily(&self, mut writer: TableWriter<'_>) {
        while !self.is_over() {
            let change = self.steady_change.lock();
            writer.change_some(STEADY_ROWS);
            drop(change);
            self.pace(&mut writer);
        }
    }

    fn make_waves(&self, mut writer: TableWriter<'_>) {
        const STEPS: i32 = 10;
        let step_rows = self.load.wave_rows / STEPS;
        while !self.is_over() {
            // The second wave grows into the blocks that were truncated after the first one.
            for kept_rows in [step_rows / 2, 5 * step_rows] {
                for step in (0..STEPS).take_while(|_| !self.is_over()) {
                    writer.fill(step * step_rows..(step + 1) * step_rows);
                    self.pace(&mut writer);
                }
                writer.delete_from(kept_rows);
                // A replica's feedback keeps the rows for a while.
                for _ in (0..20).take_while(|_| !self.is_over()) {
                    sleep(Duration::from_millis(300));
                    if writer.vacuum() {
                        self.count("truncations", 1);
                        break;
                    }
                }
            }
            writer.rebuild();
            self.count("rebuilds", 1);
        }
    }

    fn maintain(&self, client: &mut Client) {
        let steps = [
            "VACUUM steady, versions",
            "CHECKPOINT",
            "VACUUM FREEZE steady",
            "VACUUM pg_class, pg_attribute, pg_index",
        ];
        for step in steps.iter().cycle().take_while(|_| !self.is_over()) {
            let alone = self.protect_hash_images(client);
            sql::execute(client, step);
            drop(alone);
            sleep(Duration::from_secs(1));
        }
    }

    /// For the check, a vacuum takes an image of a hash bucket's first page without a lock (`hashbucketcleanup`, hash.c 15.20). If
    /// another session changes the page meanwhile, the record's checksum is wrong: see
    /// `findings/consistency-checking-of-hash-indexes-writes-bad-wal.sh`. So `client` goes on either without these images, or
    /// alone, for as long as the guard lives.
    fn protect_hash_images(&self, client: &mut Client) -> Option<MutexGuard<'_, ()>> {
        const ALL_BUT_HASH: &str = "heap,heap2,btree,gin,gist,sequence,spgist,brin,generic";
        if self.load.consistency_checking.is_empty() {
            return None;
        }
        let is_alone = rand::random_bool(0.5);
        let checked = if is_alone { "DEFAULT" } else { ALL_BUT_HASH };
        sql::execute(client, &format!("SET wal_consistency_checking = {checked}"));
        is_alone.then(|| self.steady_change.lock())
    }

    /// Reads in rounds, with one session for each table. With `restart`, each round ends with a new attach.
    fn read(&self, replica: &Server, restart: Option<ShutdownMode>) {
        let round = Duration::from_secs(if is_full() { 15 } else { 4 });
        let mut counted = [0; COUNTERS.len()];
        while !self.is_over() {
            let until = Instant::now() + round;
            std::thread::scope(|scope| {
                for history in &self.histories {
                    scope.spawn(move || self.read_table(replica, history, until));
                }
            });
            for (name, counted) in COUNTERS.into_iter().zip(&mut counted) {
                let query = format!("SELECT value FROM quorum.counters() WHERE name = '{name}'");
                match connect(replica).query_one(&query, &[]) {
                    Ok(row) => {
                        let total = row.get::<_, i64>(0).cast_unsigned();
                        self.count(name, total - std::mem::replace(counted, total));
                    }
                    Err(error) => assert_is_conflict_or_end(&error),
                }
            }
            if let Some(mode) = restart {
                replica.stop(mode).expect("pg_ctl stop");
                replica.start().expect("start a replica");
                counted.fill(0);
                self.count("attaches", 1);
            }
        }
    }

    fn read_table(&self, replica: &Server, history: &TableHistory, until: Instant) {
        let mut client = connect(replica);
        for scan in SCANS.iter().cycle().skip(rand::random_range(0..SCANS.len())) {
            match reader::check(&mut client, history, scan) {
                Ok(true) => self.count(scan.plan, 1),
                Ok(false) => self.count("other plans", 1),
                Err(error) => {
                    assert_is_conflict_or_end(&error);
                    self.count("conflicts", 1);
                    client = connect(replica);
                }
            }
            if self.is_over() || Instant::now() >= until {
                return;
            }
            sleep(READ_PAUSE);
        }
    }
}

/// A conflict may end the session, and the client does not always receive the reason. A crash shows in the replica's log.
/// Redo holds the locks of all of the writer's sessions, so a reader of two tables can also be in a deadlock with it.
fn assert_is_conflict_or_end(error: &postgres::Error) {
    if error
        .code()
        .is_some_and(|code| *code != SqlState::T_R_DEADLOCK_DETECTED)
    {
        assert_is_conflict(error);
    }
}
