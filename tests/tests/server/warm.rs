//! The local page cache after a crash: pages that are still good come from the local files. Pages that the log has
//! changed, or that reflect records that were cut, do not.

use std::path::{Path, PathBuf};
use std::time::Duration;

use deployment::{Settings, ShutdownMode, Signal, descendants, kill, wait_until_reaped};
use pg_quorum_tests::checks::{assert_same_dump, check_everything, dump};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::eviction::{self, cache};
use pg_quorum_tests::{c_library, sql, wait_for};
use postgres::Client;
use rustix::fs::{FlockOperation, fcntl_lock};

/// Starts a cluster with very few buffers, so that reads go to the files.
fn cluster(name: &str, initdb: Vec<&'static str>) -> Cluster {
    let settings = eviction::few_buffers()
        .with("checkpoint_timeout", "1h")
        .with("max_wal_size", "4GB");
    cluster_with(name, initdb, settings)
}

fn cluster_with(name: &str, initdb: Vec<&'static str>, settings: Settings) -> Cluster {
    let plan = Plan {
        settings,
        initdb,
        ..Plan::default()
    };
    let cluster = Cluster::start_with(name, plan);
    eviction::prepare(&mut cluster.connect());
    cluster
}

/// Waits until the whole log is durable, because reads prune pages and evict the pruned ones. If a page is written
/// while the log has records that a crash then cuts, its neighbors are lost with it. A commit makes these records
/// durable.
fn wait_until_all_is_durable(client: &mut Client) {
    wait_for("everything is durable", Duration::from_secs(60), || {
        sql::execute(client, "SELECT pg_logical_emit_message(true, 'test', '')");
        sql::value(client, "SELECT undurable_bytes FROM quorum.volume") == "0"
    });
}

/// Kills the postmaster and all its children with SIGKILL. Holds the lock of the checks for lost writes meanwhile, because
/// killing one would cost the cache.
fn kill_between_checks(cluster: &Cluster) {
    let postmaster = cluster.server.postmaster().expect("the server runs");
    let descriptors = std::fs::read_dir(format!("/proc/{postmaster}/fd")).expect("list the open files");
    let mut files = descriptors.filter_map(|entry| entry.ok()?.path().read_link().ok());
    let table = files.find(|file| file.to_string_lossy().starts_with("/dev/shm/pg_quorum."));
    let table = std::fs::File::open(table.expect("a presence table")).expect("open the presence table");
    fcntl_lock(&table, FlockOperation::LockShared).expect("lock the presence table");
    cluster.server.kill_everything().expect("kill the server");
}

/// Kills the server, starts it, and waits until it uses its kept pages.
fn crash(cluster: &Cluster) {
    kill_between_checks(cluster);
    cluster.start_server();
    cluster.wait_until_kept_pages_are_checked();
}

/// Returns how many pages the last start reports as kept, and how many as not kept.
fn kept_at_start(cluster: &Cluster) -> (u64, u64) {
    let log = cluster.server_log();
    let line = log.lines().rev().find(|line| line.contains("attached to volume"));
    let line = line.expect("the server has attached");
    let number = |before: &str| -> Option<u64> {
        let words = line.split(before).next()?;
        words.split(' ').next_back()?.parse().ok()
    };
    let kept = number(" local pages are kept, ");
    kept.map_or((0, 0), |kept| {
        (kept, number(" are not in ").expect("how many are not"))
    })
}

fn load(client: &mut Client, table: &str) {
    sql::execute(
        client,
        &format!(
            "CREATE TABLE {table} (a int PRIMARY KEY, b text); \
             INSERT INTO {table} SELECT g, repeat('x', 300) || g FROM generate_series(1, 20000) g"
        ),
    );
    sql::execute(client, &format!("VACUUM {table}"));
}

fn look(client: &mut Client, table: &str) -> String {
    let query =
        format!("SELECT count(*) || ' ' || sum(a) || ' ' || md5(string_agg(b, '' ORDER BY a)) FROM {table}");
    sql::value(client, &query)
}

#[test]
fn a_scan_after_a_crash_reads_what_was_here_and_fetches_what_has_changed() {
    for initdb in [vec![], vec!["--data-checksums"]] {
        let cluster = cluster("warm-crash", initdb);
        let mut client = cluster.connect();
        load(&mut client, "t");
        sql::execute(&mut client, "CHECKPOINT");
        // The scan sets hint bits, so the pages are written once more. After the drop, they are fetched once.
        look(&mut client, "t");
        sql::value(&mut client, "SELECT quorum.drop_cache('t')");
        sql::execute(
            &mut client,
            "UPDATE t SET b = 'newer' || a WHERE a BETWEEN 5001 AND 5200",
        );
        let expected = look(&mut client, "t");
        let blocks: u64 = sql::value(&mut client, "SELECT pg_relation_size('t') / 8192")
            .parse()
            .unwrap();
        wait_until_all_is_durable(&mut client);
        drop(client);
        crash(&cluster);
        let (kept, _) = kept_at_start(&cluster);
        assert!(kept > blocks, "{kept} pages are kept, the table has {blocks}");
        let mut client = cluster.connect();
        let fetched_before = fetched(&mut client);
        let gone_before = cache(&mut client, "kept_gone");
        assert_eq!(look(&mut client, "t"), expected);
        let fetched = fetched(&mut client) - fetched_before;
        assert!(fetched < blocks / 5, "{fetched} of {blocks} pages were fetched");
        let gone = cache(&mut client, "kept_gone") - gone_before;
        assert!(
            (8..blocks / 5).contains(&gone),
            "{gone} pages have changed since the checkpoint"
        );
        assert!(cache(&mut client, "kept_good") > blocks / 2);
        drop(client);
        check_everything(&cluster.server);
    }
}

fn fetched(client: &mut Client) -> u64 {
    sql::value(client, "SELECT pages_fetched FROM quorum.stat")
        .parse()
        .expect("a number")
}

/// A backend that is killed takes all others with it; the postmaster lives, and attaches again.
#[test]
fn a_killed_backend_costs_little_of_the_cache() {
    let cluster = cluster("warm-backend", vec![]);
    let mut client = cluster.connect();
    load(&mut client, "t");
    sql::execute(&mut client, "CHECKPOINT");
    let expected = look(&mut client, "t");
    for round in 1..=3 {
        let pid = sql::backend_pid(&mut client);
        kill(pid, Signal::KILL);
        let attached = |round: usize| {
            let log = cluster.server_log();
            log.matches("database system is ready to accept connections")
                .count()
                > round
        };
        wait_for("the server has restarted", Duration::from_secs(60), || {
            attached(round)
        });
        cluster.wait_until_kept_pages_are_checked();
        client = cluster.connect();
        let blocks: u64 = sql::value(&mut client, "SELECT pg_relation_size('t') / 8192")
            .parse()
            .unwrap();
        let before = fetched(&mut client);
        assert_eq!(look(&mut client, "t"), expected, "round {round}");
        let fetched = fetched(&mut client) - before;
        assert!(
            fetched < blocks / 10,
            "{fetched} of {blocks} pages were fetched in round {round}"
        );
        // These changes come after the attach's own checkpoint, and no other checkpoint follows them.
        sql::execute(
            &mut client,
            "CREATE TABLE IF NOT EXISTS more (a int); INSERT INTO more SELECT generate_series(1, 5000)",
        );
        let rows = (round * 5000).to_string();
        assert_eq!(sql::value(&mut client, "SELECT count(*) FROM more"), rows);
    }
    drop(client);
    check_everything(&cluster.server);
}

/// Each crash finds pages that have not been read since the one before it. They may have changed before that one.
#[test]
fn what_is_not_read_between_two_crashes_is_not_believed_for_it() {
    let cluster = cluster("warm-twice", vec![]);
    let mut client = cluster.connect();
    for table in ["a", "b", "c"] {
        load(&mut client, table);
    }
    sql::execute(&mut client, "CHECKPOINT");
    let change = |client: &mut Client, table: &str, to: &str| {
        sql::execute(
            client,
            &format!("UPDATE {table} SET b = '{to}' || a WHERE a % 100 = 7"),
        );
    };
    change(&mut client, "a", "before the first crash");
    change(&mut client, "b", "before the first crash");
    let a = look(&mut client, "a");
    wait_until_all_is_durable(&mut client);
    crash(&cluster);
    let mut client = cluster.connect();
    change(&mut client, "b", "before the second crash");
    change(&mut client, "c", "before the second crash");
    let (b, c) = (look(&mut client, "b"), look(&mut client, "c"));
    wait_until_all_is_durable(&mut client);
    crash(&cluster);
    let mut client = cluster.connect();
    assert!(kept_at_start(&cluster).0 > 2000);
    for (table, expected) in [("a", &a), ("b", &b), ("c", &c)] {
        assert_eq!(&look(&mut client, table), expected, "{table}");
    }
    assert!(cache(&mut client, "kept_good") > 1000 && cache(&mut client, "kept_gone") > 500);
    // Now with a checkpoint in between, and with a clean stop while some blocks are not settled.
    change(&mut client, "a", "before the checkpoint");
    sql::execute(&mut client, "CHECKPOINT");
    let a = look(&mut client, "a");
    crash(&cluster);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    cluster.start_server();
    crash(&cluster);
    let mut client = cluster.connect();
    for (table, expected) in [("a", &a), ("b", &b), ("c", &c)] {
        assert_eq!(&look(&mut client, table), expected, "{table}");
    }
    drop(client);
    check_everything(&cluster.server);
}

/// While the quorum is away, asynchronous commits become visible, readers note on the pages that these have committed,
/// and the pages are written out. Then the log is cut before these commits.
#[test]
fn pages_that_know_of_commits_that_were_cut_are_not_kept() {
    let mut cluster = cluster("warm-cut", vec![]);
    let mut client = cluster.connect();
    load(&mut client, "t");
    load(&mut client, "quiet");
    sql::execute(&mut client, "CHECKPOINT");
    let (expected, quiet) = (look(&mut client, "t"), look(&mut client, "quiet"));
    cluster.wait_until_caught_up();
    (0..4).for_each(|index| cluster.kill_node(index));
    sql::execute(
        &mut client,
        "SET synchronous_commit = off; UPDATE t SET b = 'was cut' WHERE a % 3 = 0; DELETE FROM t WHERE a % 3 = 1; \
         INSERT INTO t SELECT g, 'was cut' FROM generate_series(30000, 31000) g",
    );
    // Readers trust a commit only after it has been flushed, in this case to the local log.
    let end = sql::value(&mut client, "SELECT pg_current_wal_insert_lsn()");
    wait_for("the commits are flushed", Duration::from_secs(30), || {
        let flushed = format!("SELECT pg_current_wal_flush_lsn() >= '{end}'");
        sql::value(&mut client, &flushed) == "t"
    });
    for _ in 0..2 {
        let seen = sql::value(&mut client, "SELECT count(*) FROM t WHERE b = 'was cut'");
        assert_eq!(seen, "7667");
    }
    sql::value(&mut client, "SELECT pg_prewarm('filler') + pg_prewarm('filler')");
    drop(client);
    kill_between_checks(&cluster);
    (4..6).for_each(|index| cluster.kill_node(index));
    (0..4).for_each(|index| cluster.start_node(index));
    cluster.start_server();
    let (kept, void) = kept_at_start(&cluster);
    assert!(kept > 500 && void > 500, "{kept} pages are kept, {void} are not");
    cluster.wait_until_kept_pages_are_checked();
    let mut client = cluster.connect();
    for _ in 0..2 {
        assert_eq!(look(&mut client, "t"), expected);
    }
    assert_eq!(look(&mut client, "quiet"), quiet);
    (4..6).for_each(|index| cluster.start_node(index));
    cluster.wait_until_caught_up();
    sql::execute(&mut client, "UPDATE t SET b = b WHERE a % 10 = 1");
    assert_eq!(look(&mut client, "t"), expected);
    drop(client);
    check_everything(&cluster.server);
}

#[test]
fn relations_that_come_shrink_and_go_before_the_crash_are_the_volumes_after_it() {
    let cluster = cluster("warm-relations", vec![]);
    let mut client = cluster.connect();
    for table in ["truncated", "dropped", "shrunk", "rewritten", "replaced"] {
        load(&mut client, table);
    }
    sql::execute(
        &mut client,
        "CREATE UNLOGGED TABLE unlogged AS SELECT generate_series(1, 20000) AS a; CREATE SEQUENCE s",
    );
    for statement in [
        "CREATE DATABASE gone",
        "CREATE DATABASE copied STRATEGY FILE_COPY",
        "CHECKPOINT",
    ] {
        sql::execute(&mut client, statement);
    }
    sql::execute(
        &mut client,
        "TRUNCATE truncated; INSERT INTO truncated VALUES (1, 'after it'); \
         DROP TABLE dropped; CREATE TABLE dropped (a int PRIMARY KEY, b text); INSERT INTO dropped VALUES (2, 'another'); \
         DELETE FROM shrunk WHERE a > 3000",
    );
    sql::execute(&mut client, "VACUUM shrunk");
    sql::execute(&mut client, "VACUUM FULL rewritten");
    sql::execute(&mut client, "DROP DATABASE gone");
    sql::execute(
        &mut client,
        "BEGIN; TRUNCATE replaced; INSERT INTO replaced SELECT g, 'new' FROM generate_series(1, 9000) g; COMMIT; \
         SELECT nextval('s') FROM generate_series(1, 7)",
    );
    // Changes that never commit, and a session's temporary table.
    let mut other = cluster.connect();
    sql::execute(
        &mut other,
        "CREATE TEMP TABLE temporary AS SELECT repeat('x', 500) FROM generate_series(1, 9000); \
         BEGIN; CREATE TABLE never AS SELECT repeat('x', 500) FROM generate_series(1, 9000); \
         INSERT INTO shrunk SELECT g, repeat('y', 300) FROM generate_series(50000, 60000) g",
    );
    let before = dump(&cluster.server);
    let last: u64 = sql::value(&mut client, "SELECT last_value FROM s")
        .parse()
        .unwrap();
    sql::execute(&mut client, "DROP TABLE IF EXISTS nothing");
    crash(&cluster);
    assert!(kept_at_start(&cluster).0 > 500);
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, "SELECT count(*) FROM unlogged"), "0");
    let next: u64 = sql::value(&mut client, "SELECT nextval('s')").parse().unwrap();
    assert!(next > last && next <= last + 33, "{next} after {last}");
    let contents =
        "SELECT string_agg(a || b, ',') FROM truncated UNION ALL SELECT string_agg(a || b, ',') FROM dropped";
    let rows = client.query(contents, &[]).expect("both tables");
    let rows: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(rows, ["1after it", "2another"]);
    assert_eq!(
        sql::value(&mut client, "SELECT count(*) || ' ' || max(a) FROM shrunk"),
        "3000 3000"
    );
    assert_eq!(
        sql::value(&mut client, "SELECT count(*) || ' ' || min(b) FROM replaced"),
        "9000 new"
    );
    // Values of the sequence and the unlogged table's rows are gone as after any crash.
    let without_those = |dump: &str| -> String {
        let is_kept = |line: &&str| !line.contains("setval") && line.parse::<u32>().is_err();
        dump.lines().filter(is_kept).collect::<Vec<_>>().join("\n")
    };
    assert_same_dump(&without_those(&before), &without_those(&dump(&cluster.server)));
    drop(client);
    check_everything(&cluster.server);
}

#[test]
fn a_tiny_cache_stays_within_its_limit_over_crashes() {
    let settings = eviction::few_buffers().with("pg_quorum.cache_size", "4MB");
    let cluster = cluster_with("warm-tiny", vec![], settings);
    let mut client = cluster.connect();
    load(&mut client, "t");
    let expected = look(&mut client, "t");
    for _ in 0..3 {
        crash(&cluster);
        client = cluster.connect();
        assert!(cache(&mut client, "cached") > 1 << 20, "something is kept");
        assert_eq!(look(&mut client, "t"), expected);
        sql::execute(&mut client, "UPDATE t SET b = b WHERE a % 50 = 0");
        wait_for("the cache is within its limit", Duration::from_secs(30), || {
            cache(&mut client, "cached") <= 4 << 20
        });
        let base = cluster.server.pgdata.join("base");
        let used: u64 = walk(&base);
        assert!(used < 24 << 20, "the files take {used} bytes of disk");
    }
    drop(client);
    check_everything(&cluster.server);
}

/// Returns the disk space of all files below a directory, in bytes.
fn walk(directory: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(directory).expect("read the directory");
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => walk(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    entries.filter_map(Result::ok).map(size).sum()
}

#[test]
fn nothing_is_kept_once_another_compute_has_had_the_volume() {
    let mut cluster = cluster("warm-other", vec![]);
    let mut client = cluster.connect();
    load(&mut client, "t");
    sql::execute(&mut client, "CHECKPOINT");
    drop(client);
    // A start that fails before it has the volume does not lose anything either.
    kill_between_checks(&cluster);
    (0..3).for_each(|index| cluster.kill_node(index));
    let limit = |seconds| {
        cluster
            .server
            .configure(&deployment::Settings::default().with("pg_quorum.attach_timeout", seconds))
            .unwrap()
    };
    limit(2);
    let refused = cluster.refused_start();
    limit(60);
    assert!(refused.contains("fewer than four"), "{refused}");
    (0..3).for_each(|index| cluster.start_node(index));
    cluster.start_server();
    assert!(kept_at_start(&cluster).0 > 500);
    kill_between_checks(&cluster);
    cluster.lend_to_another_compute("UPDATE t SET b = 'newer' WHERE a = 1");
    cluster.start_server();
    assert_eq!(kept_at_start(&cluster), (0, 0));
    let mut client = cluster.connect();
    assert_eq!(cache(&mut client, "kept_good"), 0);
    assert_eq!(sql::value(&mut client, "SELECT b FROM t WHERE a = 1"), "newer");
    drop(client);
    check_everything(&cluster.server);
}

/// Loads the table `t`, kills the server, and calls `meanwhile` with the table's file. Also returns the result of [`look`].
fn crash_with_table(name: &str, meanwhile: impl FnOnce(&Path)) -> (Cluster, String) {
    let cluster = cluster(name, vec![]);
    let mut client = cluster.connect();
    load(&mut client, "t");
    let expected = look(&mut client, "t");
    let file = sql::value(&mut client, "SELECT pg_relation_filepath('t')");
    sql::execute(&mut client, "CHECKPOINT");
    wait_until_all_is_durable(&mut client);
    kill_between_checks(&cluster);
    meanwhile(&cluster.server.pgdata.join(file));
    (cluster, expected)
}

/// A server that was killed and started again, and whose check for lost writes lasts until the test ends it.
struct HeldCheck {
    cluster: Cluster,
    library: PathBuf,
    /// The result of [`look`] for the table `t`.
    expected: String,
}

impl HeldCheck {
    /// See [`crash_with_table`].
    fn begin(name: &str, meanwhile: impl FnOnce(&Path)) -> HeldCheck {
        let (cluster, expected) = crash_with_table(name, meanwhile);
        let library = c_library::start_with_held_syncfs(&cluster);
        assert!(kept_at_start(&cluster).0 > 500);
        HeldCheck {
            cluster,
            library,
            expected,
        }
    }

    fn end(&self, outcome: &str) {
        std::fs::write(self.library.with_added_extension(outcome), "").expect("end the check");
    }

    fn end_after_stop(&self, outcome: &str) {
        let server = &self.cluster.server;
        let processes = descendants(server.postmaster().expect("the server runs"));
        server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
        self.end(outcome);
        for process in processes {
            assert!(wait_until_reaped(process, Duration::from_secs(60)), "{process}");
        }
    }
}

/// Changes the rows in a file, but not the LSNs of their pages, so that stamps notice nothing.
fn change_rows(file: &Path) {
    let mut bytes = std::fs::read(file).expect("read the table's file");
    for word in bytes.chunks_mut(16).filter(|word| **word == [b'x'; 16]) {
        word[8] = b'y';
    }
    std::fs::write(file, bytes).expect("write the table's file");
}

#[test]
fn a_start_does_not_wait_for_the_write_out_and_early_reads_cost_only_their_own_pages() {
    let check = HeldCheck::begin("warm-early", |_| ());
    let mut client = check.cluster.connect();
    for key in (1..20000).step_by(1000) {
        sql::execute(&mut client, &format!("UPDATE t SET b = b WHERE a = {key}"));
    }
    let scan = |client: &mut Client, blocks| -> u64 {
        sql::value(
            client,
            &format!("SELECT pg_prewarm('t', 'read', 'main', {blocks})"),
        );
        sql::value(client, "SELECT page_requests FROM quorum.stat")
            .parse()
            .expect("a number")
    };
    // The first statements also read catalogs.
    scan(&mut client, "0, 0");
    let before = scan(&mut client, "0, 0");
    let requests = scan(&mut client, "128, 383") - before;
    assert!(requests < 128, "{requests} requests for 256 pages");
    assert_eq!(cache(&mut client, "kept_good"), 0);
    check.end("passes");
    check.cluster.wait_until_kept_pages_are_checked();
    let before = fetched(&mut client);
    assert_eq!(look(&mut client, "t"), check.expected);
    let fetched = fetched(&mut client) - before;
    assert!(fetched < 200, "{fetched} pages were fetched");
}

#[test]
fn no_kept_page_is_read_before_the_write_out_or_after_it_has_failed() {
    for (outcome, reason) in [
        ("fails", "a file system has lost writes: Input/output error"),
        (
            "is_killed",
            "for lost writes: the process was terminated by signal 9",
        ),
    ] {
        let check = HeldCheck::begin("warm-failed", change_rows);
        let cluster = &check.cluster;
        let changed = "SELECT count(*) FROM t WHERE a < 500 AND b LIKE '%y%'";
        assert_eq!(sql::value(&mut cluster.connect(), changed), "0");
        check.end(outcome);
        wait_for_restart_without_pages(cluster, reason);
        assert_eq!(look(&mut cluster.connect(), "t"), check.expected);
    }
}

fn wait_for_restart_without_pages(cluster: &Cluster, reason: &str) {
    wait_for("the server has restarted", Duration::from_secs(60), || {
        let log = cluster.server_log();
        let after = log.split_once(reason);
        after.is_some_and(|(_, after)| after.contains("ready to accept connections"))
    });
    assert_eq!(kept_at_start(cluster), (0, 0));
}

/// The write-out that follows would succeed, so only the write-back knows of the loss.
#[test]
fn a_write_that_is_lost_in_the_write_back_after_a_crash_costs_the_cache() {
    let (cluster, expected) = crash_with_table("warm-write-back", change_rows);
    c_library::start_with_preloaded(&cluster, "failing_write_back");
    wait_for_restart_without_pages(&cluster, "a file system has lost writes: Input/output error");
    assert_eq!(look(&mut cluster.connect(), "t"), expected);
}

/// The kernel reports a lost write once, so the next start's own write-out succeeds.
#[test]
fn a_write_out_that_fails_after_the_server_has_stopped_is_not_forgotten() {
    let check = HeldCheck::begin("warm-failed-late", change_rows);
    let cluster = &check.cluster;
    check.end_after_stop("fails");
    cluster.start_server();
    assert_eq!(look(&mut cluster.connect(), "t"), check.expected);
}

#[test]
fn a_write_out_that_is_killed_after_a_clean_stop_costs_the_cache_but_no_unlogged_table() {
    let check = HeldCheck::begin("warm-killed-late", change_rows);
    let (cluster, mut client) = (&check.cluster, check.cluster.connect());
    // The pages of `t` are kept, and those of `recent` present.
    load(&mut client, "recent");
    sql::execute(&mut client, "CREATE UNLOGGED TABLE only_here AS TABLE recent");
    let file = sql::value(&mut client, "SELECT pg_relation_filepath('recent')");
    check.end_after_stop("is_killed");
    change_rows(&cluster.server.pgdata.join(file));
    for has_cache in [false, true] {
        cluster.start_server();
        let mut client = cluster.connect();
        for table in ["t", "recent", "only_here"] {
            assert_eq!(look(&mut client, table), check.expected, "{table}");
        }
        assert_eq!(fetched(&mut client) < 500, has_cache);
        cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    }
}

#[test]
fn a_write_out_that_outlives_a_crash_is_awaited_and_costs_the_cache_only_if_it_is_killed() {
    for (outcome, is_good) in [("passes", true), ("is_killed", false)] {
        let check = HeldCheck::begin("warm-outlived", |file| {
            if !is_good {
                change_rows(file);
            }
        });
        let cluster = &check.cluster;
        cluster.server.stop(ShutdownMode::Immediate).expect("pg_ctl stop");
        cluster.start_server();
        let postmaster = cluster.server.postmaster().expect("the server runs");
        wait_for("the next check waits", Duration::from_secs(60), || {
            let locks = std::fs::read_to_string("/proc/locks").expect("read /proc/locks");
            let mut waiters = locks.lines().filter(|line| line.contains("-> POSIX"));
            let processes = descendants(postmaster);
            waiters.any(|line| processes.iter().any(|pid| line.contains(&format!(" {pid} "))))
        });
        check.end(outcome);
        cluster.wait_until_kept_pages_are_checked();
        let mut client = cluster.connect();
        assert_eq!(look(&mut client, "t"), check.expected);
        assert_eq!(cache(&mut client, "kept_good") > 500, is_good);
    }
}
