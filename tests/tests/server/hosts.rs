//! What a server's host may be like: another linker or kernel, a restarted container, a disk snapshot, nodes that boot late.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode, capture};
use pg_quorum_tests::cluster::{Cluster, Plan, refused_start};
use pg_quorum_tests::disk::LoopDisk;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::{sql, wait_for};

const PATIENCE: Duration = Duration::from_secs(180);

fn stop(cluster: &Cluster) {
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
}

fn start_through(mut pg_ctl: Command, server: &Server) {
    pg_ctl.args(["start", "--wait", "--timeout=300", "--pgdata"]);
    let started = capture(pg_ctl.arg(&server.pgdata).arg("--log").arg(&server.log));
    assert!(
        started.is_ok(),
        "{started:?}: {:?}",
        fs::read_to_string(&server.log)
    );
}

/// Makes a 64-bit ELF program one that was linked with `-z lazy -z norelro`.
fn bind_lazily(program: &mut [u8]) {
    const PT_DYNAMIC: usize = 2;
    const PT_GNU_RELRO: usize = 0x6474_e552;
    const DT_FLAGS: usize = 30;
    const DT_FLAGS_1: usize = 0x6fff_fffb;
    const DF_BIND_NOW: u8 = 8;
    const DF_1_NOW: u8 = 1;
    let original = program.to_vec();
    let number = |at: usize, bytes: usize| {
        original[at..at + bytes]
            .iter()
            .rfold(0, |number, byte| number << 8 | usize::from(*byte))
    };
    for header in (number(32, 8)..).step_by(56).take(number(56, 2)) {
        match number(header, 4) {
            PT_GNU_RELRO => program[header..header + 4].fill(0),
            PT_DYNAMIC => {
                for entry in (number(header + 8, 8)..)
                    .step_by(16)
                    .take(number(header + 32, 8) / 16)
                {
                    match number(entry, 8) {
                        DT_FLAGS => program[entry + 8] &= !DF_BIND_NOW,
                        DT_FLAGS_1 => program[entry + 8] &= !DF_1_NOW,
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
    assert!(program != original, "the server is bound lazily already");
}

/// Returns a lazily bound copy of the server. It finds its libraries and shared files relative to itself.
fn lazy_server(cluster: &Cluster) -> PathBuf {
    let binaries = &cluster.server.binaries;
    let copy_of = |path: &Path| {
        let copy = cluster
            .layout
            .bin()
            .join(path.strip_prefix("/").expect("an absolute path"));
        fs::create_dir_all(copy.parent().expect("a directory")).expect("create a directory");
        copy
    };
    for option in ["--pkglibdir", "--sharedir"] {
        let directory = binaries.pg_config(option).expect("pg_config");
        std::os::unix::fs::symlink(&directory, copy_of(&directory)).expect("link a directory");
    }
    let copy = copy_of(&binaries.postgres("postgres"));
    fs::copy(binaries.postgres("postgres"), &copy).expect("copy the server");
    let mut program = fs::read(&copy).expect("read the server");
    bind_lazily(&mut program);
    fs::write(&copy, program).expect("write the server");
    copy
}

/// The loader's stub would overwrite a hook at its first call. Decoding would then pass on a commit that is not durable.
#[test]
fn a_lazily_bound_server_starts_and_keeps_its_hooks() {
    let settings = Settings::default().with("wal_level", "logical");
    let mut cluster = Cluster::nodes_only(
        "lazy-binding",
        Plan {
            settings,
            ..Plan::default()
        },
    );
    cluster.make_cluster();
    let mut pg_ctl = cluster
        .server
        .account
        .command(cluster.server.binaries.postgres("pg_ctl"));
    pg_ctl.arg("-p").arg(lazy_server(&cluster));
    start_through(pg_ctl, &cluster.server);
    let (mut decoder, mut writer) = (cluster.connect(), cluster.connect());
    sql::execute(&mut writer, "CREATE TABLE t (a int)");
    sql::execute(
        &mut decoder,
        "SELECT pg_create_logical_replication_slot('s', 'test_decoding')",
    );
    sql::execute(&mut writer, "INSERT INTO t VALUES (1)");
    let inserts =
        "SELECT count(*) FROM pg_logical_slot_peek_changes('s', NULL, NULL) WHERE data LIKE '%INSERT%'";
    assert_eq!(sql::value(&mut decoder, inserts), "1");

    (0..3).for_each(|node| cluster.kill_node(node));
    let commit = std::thread::spawn(move || sql::execute(&mut writer, "INSERT INTO t VALUES (2)"));
    let waiting =
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT%'";
    wait_for("the commit waits", PATIENCE, || {
        sql::value(&mut decoder, waiting) == "1"
    });
    let early = decoder.batch_execute(&format!("SET LOCAL statement_timeout = '1s'; {inserts}"));
    let message = sql::message(&early.expect_err("decoding waits for the quorum"));
    assert!(message.contains("statement timeout"), "{message}");
    cluster.start_node(0);
    commit.join().expect("the commit ends");
    assert_eq!(sql::value(&mut decoder, inserts), "2");
}

/// Restarts the server as a container does, whose `/dev/shm` is new afterwards. Returns what the start has logged.
fn restart_container(cluster: &Cluster, mode: ShutdownMode, meanwhile: impl FnOnce()) -> String {
    let postmaster = cluster.server.postmaster().expect("the server runs");
    let descriptors = fs::read_dir(format!("/proc/{postmaster}/fd")).expect("list the open files");
    let mut files = descriptors.filter_map(|entry| entry.ok()?.path().read_link().ok());
    let table = files.find(|file| file.to_string_lossy().starts_with("/dev/shm/pg_quorum."));
    cluster.server.stop(mode).expect("pg_ctl stop");
    fs::remove_file(table.expect("a presence table")).expect("remove the presence table");
    meanwhile();
    let before = cluster.server_log().len();
    cluster.start_server();
    cluster.server_log().split_off(before)
}

#[test]
fn unlogged_tables_outlive_a_container_only_after_a_clean_stop_and_with_all_their_files() {
    let cluster = Cluster::start("container");
    let location = cluster.layout.root.join("space");
    cluster
        .server
        .account
        .create_dir(&location)
        .expect("create a directory");
    let run = |statements: &str| sql::execute(&mut cluster.connect(), statements);
    let value = |query: &str| sql::value(&mut cluster.connect(), query);
    let file = |name: &str| {
        cluster
            .server
            .pgdata
            .join(value(&format!("SELECT pg_relation_filepath('{name}')")))
    };
    run(&format!(
        "CREATE TABLESPACE space LOCATION '{}'",
        location.display()
    ));
    run(
        "CREATE TABLE t AS SELECT generate_series(1, 1000) a; CREATE UNLOGGED TABLE u (a int); CREATE INDEX i ON u (a) TABLESPACE space",
    );
    let counts = "SET enable_seqscan = off; SELECT ((SELECT count(*) FROM t), count(ctid), (SELECT count(*) FROM u WHERE a = 7)) FROM u";
    for expected in ["(1000,1000,1)", "(1000,2000,2)"] {
        run("INSERT INTO u TABLE t");
        let unsynced = file("t");
        let log = restart_container(&cluster, ShutdownMode::Fast, || {
            fs::write(unsynced, "lost").expect("damage a file")
        });
        assert_eq!(value(counts), expected);
        assert!(
            log.contains("/dev/shm") && log.contains("unlogged tables are kept"),
            "{log}"
        );
    }
    let log = restart_container(&cluster, ShutdownMode::Immediate, || ());
    assert_eq!(value(counts), "(1000,0,0)");
    assert!(log.contains("2 unlogged relations begin empty"), "{log}");

    run("INSERT INTO u TABLE t");
    let index = file("i");
    restart_container(&cluster, ShutdownMode::Fast, || {
        fs::remove_file(index).expect("remove a file")
    });
    assert_eq!(value(counts), "(1000,0,0)");
}

#[test]
fn a_kernel_that_hides_lost_writes_gets_a_warning_and_keeps_no_pages() {
    let cluster = Cluster::start("old-kernel");
    stop(&cluster);
    let before = cluster.server_log().len();
    let mut pg_ctl = cluster.server.account.command("setarch");
    pg_ctl
        .arg("--uname-2.6")
        .arg(cluster.server.binaries.postgres("pg_ctl"));
    start_through(pg_ctl, &cluster.server);
    let log = cluster.server_log().split_off(before);
    assert!(
        log.contains("needs Linux 5.8") && log.contains("no local pages"),
        "{log}"
    );
}

#[test]
fn a_disk_snapshot_takes_the_volume_neither_from_its_original_nor_after_that_has_moved_on() {
    let settings = Settings::default().with("pg_quorum.lease", "5s");
    let mut cluster = Cluster::nodes_only(
        "disk-snapshot",
        Plan {
            settings,
            ..Plan::default()
        },
    );
    let [disk, copy] = ["primary", "snapshot"]
        .map(|name| LoopDisk::mount(&cluster.server.account, &cluster.layout.compute(name), 200));
    cluster.make_cluster();
    cluster.start_server();
    let mut client = cluster.connect();
    sql::execute(&mut client, "CREATE EXTENSION pg_quorum");
    copy.become_snapshot_of(&disk);
    let snapshot = Server {
        pgdata: copy.path().to_owned(),
        log: cluster.layout.compute_log("snapshot"),
        port: free_ports(1),
        ..cluster.server.clone()
    };
    fs::remove_file(snapshot.pgdata.join("postmaster.pid")).expect("remove the copied lock file");
    snapshot
        .configure(&Settings::default().with("port", snapshot.port))
        .expect("write postgresql.conf");
    let epoch = "SELECT epoch FROM quorum.volume";
    let before = sql::value(&mut client, epoch);
    let said = refused_start(&snapshot);
    assert!(said.contains("the volume is in use by"), "{said}");
    sql::execute(&mut client, "CREATE TABLE t AS SELECT 1");
    assert_eq!(sql::value(&mut client, epoch), before);

    stop(&cluster);
    cluster.start_server();
    stop(&cluster);
    let said = refused_start(&snapshot);
    assert!(said.contains("has taken the volume since"), "{said}");
    cluster.server = snapshot;
    cluster.take_back_by_force();
    cluster.start_server();
    assert_eq!(sql::value(&mut cluster.connect(), "TABLE t"), "1");
    stop(&cluster);
}

/// The directory then knows an older epoch than the nodes, just like an outdated snapshot.
#[test]
fn a_reboot_in_the_middle_of_an_attach_needs_no_force() {
    let cluster = Cluster::start("reboot");
    sql::execute(&mut cluster.connect(), "CREATE TABLE t AS SELECT 1");
    stop(&cluster);
    let pgdata = &cluster.server.pgdata;
    // An attach repairs the tripwire between taking an epoch and recording it.
    let (tripwire, obstacle) = (pgdata.join("backup_label"), pgdata.join("backup_label.partial"));
    let text = fs::read_to_string(&tripwire).expect("read the tripwire");
    fs::write(&tripwire, text + "\n").expect("write the tripwire");
    fs::create_dir(&obstacle).expect("create a directory");
    let said = cluster.refused_start();
    assert!(said.contains("backup_label.partial"), "{said}");
    fs::remove_dir(obstacle).expect("remove the directory");
    for _ in 0..2 {
        reboot(pgdata);
        cluster.start_server();
        assert_eq!(sql::value(&mut cluster.connect(), "TABLE t"), "1");
        stop(&cluster);
    }
}

/// Makes a directory look as if it was last used in another boot.
fn reboot(pgdata: &std::path::Path) {
    let path = pgdata.join("pg_quorum/compute.json");
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").expect("read the boot ID");
    let identity = fs::read_to_string(&path).expect("read the identity");
    assert!(identity.contains(boot.trim()), "{identity}");
    fs::write(path, identity.replace(boot.trim(), "earlier")).expect("write the identity");
}

#[test]
fn a_server_that_boots_before_its_nodes_waits_for_them() {
    let mut cluster = Cluster::start("late-nodes");
    sql::execute(&mut cluster.connect(), "CREATE TABLE t AS SELECT 1");
    stop(&cluster);
    (0..6).for_each(|node| cluster.kill_node(node));
    let server = cluster.server.clone();
    server
        .configure(&deployment::Settings::default().with("pg_quorum.attach_timeout", 1))
        .unwrap();
    cluster.refused_start();
    reboot(&server.pgdata);
    let start = std::thread::spawn(move || server.start());
    let awaited = "the server will continue as soon as";
    wait_for(awaited, PATIENCE, || {
        start.is_finished() || cluster.server_log().contains(awaited)
    });
    (0..6).for_each(|node| cluster.start_node(node));
    start.join().expect("pg_ctl ends").expect("the server starts");
    assert_eq!(sql::value(&mut cluster.connect(), "TABLE t"), "1");
}
