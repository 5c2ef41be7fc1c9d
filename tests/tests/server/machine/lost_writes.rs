//! Files that have lost writes. The local page cache is never synced, so a file system that fails takes pages with it
//! that this server has seen, while the machine keeps running.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use deployment::{Settings, ShutdownMode, Signal, as_root, capture, descendants, kill, wait_until_reaped};
use pg_quorum_tests::checks::check_everything;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::{eviction, sql, wait_for};
use postgres::Client;
use rustix::fs::{FallocateFlags, fallocate};

const MEGABYTES: u64 = 1024;
const SUMS: &str = "SELECT (SELECT sum(v) FROM acc) || ' ' || (SELECT sum(v) FROM acc2)";

/// The disk holds PGDATA. A caller declares it after the cluster, so that it is unmounted before the cluster's files
/// are removed.
fn cluster_on_disk(name: &str, settings: &Settings) -> (Cluster, LoopDisk) {
    let plan = Plan {
        settings: eviction::few_buffers()
            .with("checkpoint_timeout", "1h")
            .with("checkpoint_flush_after", 0)
            .with("bgwriter_flush_after", 0)
            .and(settings),
        ..Plan::default()
    };
    let mut cluster = Cluster::stopped(name, plan);
    let disk = LoopDisk::mount(&cluster.server.account, &cluster.server.pgdata, MEGABYTES);
    (0..cluster.nodes.len()).for_each(|index| cluster.start_node(index));
    cluster.make_cluster();
    cluster.start_server();
    eviction::prepare(&mut cluster.connect());
    (cluster, disk)
}

/// Kills the server although the disk with its lock file cannot be read.
fn kill_server(postmaster: u32) {
    kill(postmaster, Signal::STOP); // or it may fork after the list was made
    let children = descendants(postmaster);
    for process in std::iter::once(&postmaster).chain(&children) {
        kill(*process, Signal::KILL);
    }
    for process in children.into_iter().chain([postmaster]) {
        assert!(wait_until_reaped(process, Duration::from_secs(30)), "{process}");
    }
}

fn assert_no_page_is_refused(cluster: &Cluster) {
    cluster.wait_until_caught_up();
    for node in cluster.status() {
        assert_eq!(node.pages_unbuildable, 0, "{node:?}");
    }
}

/// A storage outage, a full pool, or a volume that was detached by force: everything that had not reached the disk is
/// lost, and the file system is checked and mounted again without a reboot.
#[test]
fn pages_that_a_failed_file_system_has_lost_are_had_from_the_nodes() {
    let (cluster, disk) = cluster_on_disk("lost-writes", &Settings::default());
    let place = cluster.layout.root.join("tablespace");
    let other = LoopDisk::mount(&cluster.server.account, &place, 64);
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        &format!("CREATE TABLESPACE other LOCATION '{}'", place.display()),
    );
    sql::execute(
        &mut client,
        "CREATE TABLE acc AS SELECT g AS id, 0 AS v FROM generate_series(1, 20000) g; \
         CREATE TABLE acc2 TABLESPACE other AS TABLE acc; CHECKPOINT",
    );
    let mut expected = 0;
    for way in [
        "after a clean stop",
        "after a checkpoint and a crash",
        "while the server runs",
        "that holds a tablespace only",
    ] {
        println!("a file system that fails {way}");
        let mut client = cluster.connect();
        sql::value(&mut client, SUMS);
        // Everything so far is on the disk. From now on, writes stay in memory.
        disk.sync();
        other.sync();
        for table in ["acc", "acc2"] {
            sql::execute(
                &mut client,
                &format!("UPDATE {table} SET v = v + 1; UPDATE {table} SET v = v + 1 WHERE id % 2 = 0"),
            );
        }
        expected += 30000;
        let sums = format!("{expected} {expected}");
        assert_eq!(sql::value(&mut client, SUMS), sums);
        let postmaster = cluster.server.postmaster().expect("the server runs");
        match way {
            "after a clean stop" | "that holds a tablespace only" => {
                drop(client);
                cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
                // The server's lock file may come back with the file system.
                assert!(wait_until_reaped(postmaster, Duration::from_secs(30)));
            }
            "after a checkpoint and a crash" => {
                sql::execute(&mut client, "CHECKPOINT");
                // The checkpoint is in the control file, which is synced.
                cluster.server.kill_everything().expect("kill the server");
            }
            _ => {
                sql::execute(&mut client, "CHECKPOINT");
                disk.shut_down();
                kill_server(postmaster);
            }
        }
        if way == "that holds a tablespace only" {
            other.shut_down();
            other.remount();
        } else {
            if way != "while the server runs" {
                disk.shut_down();
            }
            disk.remount();
        }
        cluster.start_server();
        let mut client = cluster.connect();
        assert_eq!(sql::value(&mut client, SUMS), sums, "{way}");
        sql::execute(
            &mut client,
            "UPDATE acc SET v = v WHERE id % 50 = 7; UPDATE acc2 SET v = v WHERE id % 50 = 7",
        );
        eviction::evict(&mut client, None);
        assert_eq!(sql::value(&mut client, SUMS), sums, "{way}, from the nodes");
    }
    assert_no_page_is_refused(&cluster);
    check_everything(&cluster.server);
    // The cluster would find its server by a file on the disk, but the disk is unmounted first.
    cluster.server.kill_everything().expect("kill the server");
}

/// The disk has lost a write without reporting an error: the file still has the previous page.
#[test]
fn an_older_page_in_a_file_is_neither_read_nor_changed() {
    let cluster = Cluster::start_with(
        "older-page",
        Plan {
            settings: eviction::few_buffers(),
            ..Plan::default()
        },
    );
    let mut client = cluster.connect();
    eviction::prepare(&mut client);
    sql::execute(
        &mut client,
        "CREATE TABLE t AS SELECT g AS id, 0 AS v FROM generate_series(1, 5000) g",
    );
    let out_of_buffers = |client: &mut Client| {
        sql::execute(client, "CHECKPOINT");
        sql::value(client, "SELECT pg_prewarm('filler') + pg_prewarm('filler')");
    };
    let path = sql::value(&mut client, "SELECT pg_relation_filepath('t')");
    let path = cluster.server.pgdata.join(path);
    out_of_buffers(&mut client);
    let before = std::fs::read(&path).expect("read the table's file");
    sql::execute(&mut client, "UPDATE t SET v = v + 1");
    out_of_buffers(&mut client);
    let lose_writes = || {
        let file = std::fs::File::options().write(true).open(&path);
        file.and_then(|file| file.write_all_at(&before, 0))
            .expect("write the older pages");
    };
    lose_writes();
    assert_eq!(sql::value(&mut client, "SELECT sum(v) FROM t"), "5000");
    assert!(cluster.server_log().contains("the file system has lost block "));
    sql::execute(&mut client, "UPDATE t SET v = v + 1 WHERE id % 20 = 3");
    out_of_buffers(&mut client);
    drop(client);

    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    lose_writes();
    cluster.start_server();
    let starts_with_pages = cluster.server_log().matches("local pages are kept in").count();
    assert_eq!(starts_with_pages, 2, "after the import, and after the stop");
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, "SELECT sum(v) FROM t"), "5250");
    assert_no_page_is_refused(&cluster);
}

/// No matter what has filled the disk, pages that the nodes have make room for a start.
#[test]
fn a_server_starts_on_a_disk_that_its_cache_has_filled() {
    let (mut cluster, disk) = cluster_on_disk(
        "full-start",
        // The view of `pg_stat_statements` reads a file that the library creates at startup, wherever it is in the
        // list.
        &Settings::default().with("shared_preload_libraries", "pg_stat_statements,pg_quorum"),
    );
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        "CREATE EXTENSION pg_stat_statements; \
         CREATE TABLE t AS SELECT g AS id, repeat('x', 900) AS x FROM generate_series(1, 200000) g; CHECKPOINT",
    );
    drop(client);
    for way in ["after a clean stop", "after a crash", "after a mount"] {
        println!("a full disk {way}");
        if way == "after a crash" {
            cluster.server.kill_everything().expect("kill the server");
        } else {
            cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
        }
        if way == "after a mount" {
            disk.remount();
        }
        disk.fill(64 << 10);
        cluster.start_server();
        let mut client = cluster.connect();
        assert_eq!(
            sql::value(&mut client, "SELECT count(*) FROM t"),
            "200000",
            "{way}"
        );
        sql::execute(&mut client, "UPDATE t SET id = id WHERE id % 100 = 0");
        assert_ne!(
            sql::value(&mut client, "SELECT count(query) FROM pg_stat_statements"),
            "0"
        );
        // The cache has shrunk to almost nothing. Unless it grows again, the next round has no pages that could make room.
        disk.free();
        wait_for("the cache has the table again", Duration::from_secs(60), || {
            sql::value(&mut client, "SELECT quorum.prewarm('t')");
            sql::value(&mut client, "SELECT cached > 150 << 20 FROM quorum.cache") == "t"
        });
    }

    // The presence table of a removed data directory is deleted when any server starts next.
    let gone = cluster.server.pgdata.clone();
    assert_eq!(presence_tables(&gone), 1);
    cluster.server.kill_everything().expect("kill the server");
    drop(disk);
    std::fs::remove_dir_all(&gone).expect("remove PGDATA");
    cluster.create_compute();
    cluster.start_server();
    assert_eq!(
        (presence_tables(&gone), presence_tables(&cluster.server.pgdata)),
        (0, 1)
    );
}

/// Returns how many files in `/dev/shm` belong to a data directory. Its path is in their second page.
fn presence_tables(pgdata: &Path) -> usize {
    use std::os::unix::ffi::OsStrExt;
    let entries = std::fs::read_dir("/dev/shm").expect("read /dev/shm").flatten();
    let is_of = |entry: &std::fs::DirEntry| {
        let mut owner = vec![0; pgdata.as_os_str().len() + 1];
        let file = std::fs::File::open(entry.path());
        file.and_then(|file| file.read_exact_at(&mut owner, 4096)).is_ok()
            && owner.strip_suffix(&[0]) == Some(pgdata.as_os_str().as_bytes())
    };
    entries.filter(is_of).count()
}

/// Storage that several file systems share. They report room that the pool does not have, and fail long after they have
/// confirmed the server's writes. Unmounted on drop.
struct Pool {
    path: PathBuf,
}

impl Pool {
    fn mount(path: PathBuf, megabytes: u64) -> Pool {
        std::fs::create_dir_all(&path).expect("make the pool's directory");
        let mut mount = as_root("mount").expect("root");
        mount.args(["-t", "tmpfs", "-o", &format!("size={megabytes}m"), "tmpfs"]);
        capture(mount.arg(&path)).expect("mount");
        Pool { path }
    }

    fn filler(&self) -> PathBuf {
        self.path.join("filler")
    }

    fn fill(&self) {
        /// Room for what is being written meanwhile.
        const LEFT_BYTES: u64 = 256 << 10;
        let free = rustix::fs::statvfs(&self.path).expect("statvfs");
        let taken = free.f_bavail * free.f_frsize - LEFT_BYTES;
        let file = std::fs::File::create(self.filler()).expect("make the filler");
        fallocate(&file, FallocateFlags::empty(), 0, taken).expect("fill the pool");
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        let mut unmount = as_root("umount").expect("root");
        drop(capture(unmount.arg("--lazy").arg(&self.path)));
    }
}

#[test]
fn a_server_hears_of_lost_writes_after_a_checkpoint_and_believes_its_files_no_more() {
    const MEGABYTES: u64 = 100;
    let plan = Plan {
        settings: eviction::few_buffers().with("checkpoint_timeout", "1h"),
        ..Plan::default()
    };
    let cluster = Cluster::start_with("failed-writes", plan);
    let pool = Pool::mount(cluster.layout.root.join("pool"), MEGABYTES + 20);
    let place = pool.path.join("tablespace");
    let disk = LoopDisk::mount(&cluster.server.account, &place, MEGABYTES);
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        &format!("CREATE TABLESPACE thin LOCATION '{}'", place.display()),
    );
    // Allocates storage for the whole file system. Later, `fstrim` releases the free space, and the pool is filled, so
    // that only used blocks have storage.
    let image = std::fs::File::options()
        .write(true)
        .open(pool.path.join("tablespace.img"));
    fallocate(
        image.expect("open the image"),
        FallocateFlags::empty(),
        0,
        MEGABYTES << 20,
    )
    .expect("fill the image");
    sql::execute(
        &mut client,
        "CREATE TABLE t TABLESPACE thin AS SELECT g AS id, 0 AS v, repeat('x', 500) AS x FROM generate_series(1, 20000) g; \
         UPDATE t SET v = 1",
    );
    sql::execute(&mut client, "VACUUM t");
    // Files that are new are synced once. After a CHECKPOINT, the server would look for lost writes up to a second later,
    // which may be in the middle of the next updates.
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    cluster.start_server();
    let mut client = cluster.connect();
    let mut trim = as_root("fstrim").expect("root");
    capture(trim.arg(disk.path())).expect("fstrim");
    pool.fill();

    sql::execute(&mut client, "UPDATE t SET v = v + 1; UPDATE t SET v = v + 1");
    let postmaster = cluster.server.postmaster().expect("the server runs");
    sql::execute(&mut client, "CHECKPOINT");
    wait_for("the lost writes are noticed", Duration::from_secs(60), || {
        cluster.server_log().contains("a file system has lost writes")
    });
    // The tablespace may be read-only by now, and no server can start with that.
    kill_server(postmaster);
    std::fs::remove_file(pool.filler()).expect("remove the filler");
    disk.remount();
    cluster.start_server();
    let mut client = cluster.connect();
    assert_eq!(sql::value(&mut client, "SELECT sum(v) FROM t"), "60000");
    sql::execute(&mut client, "UPDATE t SET v = v WHERE id % 50 = 7");
    assert_no_page_is_refused(&cluster);
}
