//! A follower begins as a restore, but is not a clone.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use client::{ClientConfig, observe_volume, read_wal};
use deployment::{Server, Settings, ShutdownMode, Signal};
use pg_quorum_tests::cluster::{Cluster, Plan, parse_lsn};
use pg_quorum_tests::regions::{EAST, PATIENCE, Region, Regions, WEST, is_true, wait_until};
use pg_quorum_tests::{sql, wait_for};
use serde_json::Value;
use types::Lsn;

/// Returns a plan with these flags for the nodes, in which only the test commits.
pub fn plan_with(flags: &str) -> Plan {
    let mut plan = Regions::plan();
    plan.settings = plan.settings.with("autovacuum", "off");
    plan.node_flags
        .extend(flags.split_whitespace().map(str::to_owned));
    plan
}

/// Runs each statement in a transaction of its own.
pub fn execute(server: &Server, statements: &str) {
    let mut client = sql::connect(&server.uri());
    statements
        .split(';')
        .for_each(|statement| sql::execute(&mut client, statement));
}

pub fn value(server: &Server, query: &str) -> String {
    sql::value(&mut sql::connect(&server.uri()), query)
}

pub fn lsn(text: &Value) -> u64 {
    text.as_str().and_then(parse_lsn).unwrap_or(0)
}

/// Waits until a follower has everything that `writer` has now.
pub fn catch_up(region: &Region, name: &str, writer: &Server) {
    let end = lsn(&value(writer, "SELECT quorum.durable_lsn()").into());
    wait_for("the follower has caught up", PATIENCE, || {
        lsn(&region.json(&format!("--volume {name} follower status"))[0]["relay"]["vdl"]) >= end
    });
}

/// Returns the names of the region's volumes, in order. One without a name has an empty one.
pub fn names(region: &Region) -> Vec<String> {
    let list = region.json("volume list");
    let volumes = list.as_array().expect("a list of volumes").iter();
    volumes
        .map(|volume| volume["name"].as_str().unwrap_or_default().to_owned())
        .collect()
}

/// Kills a command later each time, until it ends by itself. It must then succeed.
pub fn kill_until_it_ends(region: &Region, arguments: &str) {
    let mut delay = Duration::from_millis(20);
    for kills in 0.. {
        let mut command = region.command(arguments);
        let mut child = command
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("run quorumctl");
        std::thread::sleep(delay);
        child.kill().expect("kill quorumctl");
        let output = child.wait_with_output().expect("wait for quorumctl");
        if output.status.code().is_some() {
            assert!(
                output.status.success(),
                "{}",
                String::from_utf8_lossy(&output.stderr)
            );
            println!("{arguments:.28}: ended after {kills} kills");
            return;
        }
        delay = delay.mul_f32(1.15);
    }
}

/// Makes a follower the primary without starting a server.
pub fn switch_over(region: &Region) {
    region.wait_until_restorable();
    region.wait_for_state("streaming");
    region.run("--volume shop follower switchover --without-replica");
}

/// Makes the nodes turn all log into pages, which they do before they copy a database.
pub fn make_pages(region: &Region, writer: &Server) {
    let end = lsn(&value(writer, "SELECT quorum.durable_lsn()").into());
    execute(
        writer,
        "SET allow_in_place_tablespaces = on; CREATE TABLESPACE other LOCATION ''; ALTER DATABASE template1 SET TABLESPACE other;
         ALTER DATABASE template1 SET TABLESPACE pg_default; DROP TABLESPACE other",
    );
    wait_for("the nodes have made pages", PATIENCE, || {
        region.cluster.status().iter().all(|node| node.applied_lsn >= end)
    });
}

fn write_megabytes(writer: &Server, count: u32) {
    let message = "pg_logical_emit_message(true, '', repeat('x', 100000))";
    execute(
        writer,
        &format!("SELECT count({message}) FROM generate_series(1, {count}0)"),
    );
}

fn create(regions: &Regions) -> String {
    format!("follower create --of shop --source {}", regions[EAST].nodes())
}

/// Returns what a command that succeeds prints on standard error.
fn warnings(region: &Region, arguments: &str) -> String {
    let output = region.command(arguments).output().expect("run quorumctl");
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{text}");
    text
}

#[track_caller]
pub fn assert_says(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in: {text}");
}

#[test]
fn creating_a_follower_is_refused_clearly_or_repeated_harmlessly() {
    let regions = Regions::without_follower("seed-create", &Regions::plan());
    let (east, west, create) = (&regions[EAST], &regions[WEST], create(&regions));
    east.run("--volume shop volume clone --name bare --no-archive");
    assert_says(
        &west.refusal(&create.replace("shop", "bare")),
        "created without an archive",
    );
    assert_says(
        &west.refusal(&create.replace("shop", "none")),
        "no volume is named none",
    );
    assert_says(&east.refusal(&create), "choose another --name");
    let alias = west.cluster.layout.root.join("alias");
    std::os::unix::fs::symlink(archive_folder(east), &alias).expect("link the archive");
    assert_says(
        &west.refusal(&format!("{create} --from {}", alias.display())),
        "--restore-from",
    );
    assert_eq!(names(west), [""; 0]);

    kill_until_it_ends(west, &create);
    let repeated = west.json(&create);
    assert_eq!(names(west), ["shop"]);
    assert_eq!(repeated["volume"], west.status()["volume"]);
    assert_eq!(west.status()["role"], "follower");
}

#[test]
fn a_copy_of_a_follower_is_a_primary_and_other_commands_know_its_role() {
    let mut regions = Regions::start("seed-copies");
    let east = regions[EAST].servers[0].clone();
    execute(&east, "CREATE TABLE t AS SELECT 1 AS a");
    catch_up(&regions[WEST], "shop", &east);
    let west = &regions[WEST];
    let root = west.cluster.layout.computes().display().to_string();
    assert_says(&west.refusal("failover --to any"), "follower switchover");
    assert_says(
        &west.refusal(&format!("volume upgrade --to 18 -D {root}/up")),
        "upgrade the primary",
    );
    assert_says(
        &warnings(west, &format!("compute create -D {root}/early")),
        "only after a switchover",
    );
    west.run(&format!("volume export -D {root}/export"));
    assert!(Path::new(&root).join("export/global/pg_control").exists());
    west.run("archive status --wait 180s");
    west.run("archive verify");
    west.run("--volume shop volume restore --name restored");
    west.run("--volume shop volume clone --name cloned");
    assert_says(
        &regions[EAST].refusal("--volume shop volume delete --yes"),
        "follows this one",
    );

    // The relay holds the follower's lease.
    west.run("--volume shop volume delete --yes");
    let identifier = "SELECT system_identifier FROM pg_control_system()";
    for copy in ["restored", "cloned"] {
        regions[WEST].run(&format!("--volume {copy} volume rename shop"));
        let server = regions.add_writer(WEST);
        execute(&server, "INSERT INTO t VALUES (2)");
        assert_eq!(value(&server, "SELECT sum(a) FROM t"), "3");
        assert_ne!(value(&server, identifier), value(&east, identifier));
        regions[WEST].run(&format!("--volume shop volume rename {copy}"));
    }
}

#[test]
fn a_switchover_keeps_subscriptions_slots_and_tablespaces() {
    let stock = Cluster::stopped("seed-publisher", Regions::plan());
    let publisher = &stock.server;
    stock.make_stock_cluster(&[]);
    publisher
        .configure(&Settings::default().with("wal_level", "logical"))
        .expect("write postgresql.conf");
    publisher.start().expect("start the publisher");
    execute(
        publisher,
        "CREATE TABLE t (a int); CREATE PUBLICATION p FOR TABLE t",
    );
    let mut regions = Regions::without_follower("seed-keeps", &Regions::plan());
    let east = regions[EAST].servers[0].clone();
    let location = regions[EAST]
        .cluster
        .layout
        .root
        .join("far")
        .display()
        .to_string();
    east.account
        .create_dir(Path::new(&location))
        .expect("create the location");
    let subscribe = format!(
        "CREATE SUBSCRIPTION s CONNECTION '{}' PUBLICATION p",
        publisher.uri()
    );
    execute(
        &east,
        &format!(
            "CREATE TABLESPACE far LOCATION '{location}'; CREATE TABLE t (a int) TABLESPACE far; {subscribe}"
        ),
    );
    regions[EAST].run("archive status --wait 180s");
    regions.create_follower();
    execute(
        &east,
        "SELECT pg_create_physical_replication_slot('reader', true)",
    );
    execute(publisher, "INSERT INTO t VALUES (1)");
    wait_until(&east, "sum(a) = 1 FROM t");

    east.stop(ShutdownMode::Fast).expect("stop the writer");
    // Both regions are on one machine, where only one server can have the location.
    fs::rename(&location, format!("{location}-east")).expect("move the location");
    east.account
        .create_dir(Path::new(&location))
        .expect("create the location");
    switch_over(&regions[WEST]);
    let west = regions.add_writer(WEST);
    execute(publisher, "INSERT INTO t VALUES (2)");
    wait_until(&west, "sum(a) = 3 FROM t");
    let located = "SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 'far'";
    assert_eq!(value(&west, located), location);
    assert_eq!(
        value(&west, "SELECT slot_name FROM pg_replication_slots"),
        "reader"
    );

    // After a promotion with loss, a subscription is disabled once, and keeps its slot.
    catch_up(&regions[EAST], "shop", &west);
    regions.link.cut();
    west.stop(ShutdownMode::Fast).expect("stop the writer");
    fs::rename(&location, format!("{location}-west")).expect("move the location");
    east.account
        .create_dir(Path::new(&location))
        .expect("create the location");
    regions[EAST].run("follower promote --accept-loss --skip-archive");
    let promoted = regions.add_writer(EAST);
    wait_until(
        &promoted,
        "NOT subenabled AND subslotname = 's' FROM pg_subscription",
    );
    execute(&promoted, "ALTER SUBSCRIPTION s ENABLE");
    execute(publisher, "INSERT INTO t VALUES (4)");
    wait_until(&promoted, "sum(a) = 7 FROM t");
}

/// The newest snapshot is some WAL segments after the last checkpoint, and no writer is left to make another one.
#[test]
fn a_replica_opens_on_a_follower_of_an_idle_volume() {
    let mut regions = Regions::without_follower("seed-idle", &plan_with("--archive-snapshot-seconds 5"));
    let east = regions[EAST].servers[0].clone();
    execute(&east, "CREATE TABLE t AS SELECT 1 AS a; CHECKPOINT");
    write_megabytes(&east, 4);
    let end = lsn(&value(&east, "SELECT quorum.durable_lsn()").into());
    // The nodes make pages only up to the writer's read point.
    wait_for("a snapshot after the checkpoint", PATIENCE, || {
        regions[EAST].json("archive status")["snapshot_lsn"].as_u64() >= Some(end - (1 << 20))
    });
    east.kill_everything().expect("kill the writer");
    regions.create_follower();
    assert!(is_true(
        &regions.add_replica(WEST),
        "pg_is_in_recovery() AND sum(a) = 1 FROM t"
    ));
}

#[test]
fn a_source_with_shares_gives_a_follower_with_shares() {
    let mut regions = Regions::without_follower("seed-shares", &Regions::plan());
    let east = regions[EAST].servers[0].clone();
    execute(&east, "CREATE TABLE t AS SELECT generate_series(1, 1000) AS a");
    regions[EAST].run("volume split --shares 2");
    regions.create_follower();
    assert_eq!(regions[WEST].json("volume list")[0]["share_count"], 2);
    execute(&east, "CREATE TABLE u AS SELECT a FROM t");
    east.stop(ShutdownMode::Fast).expect("stop the writer");
    switch_over(&regions[WEST]);
    assert_eq!(
        value(&regions.add_writer(WEST), "SELECT sum(a) FROM t JOIN u USING (a)"),
        "500500"
    );
}

fn archive_folder(region: &Region) -> PathBuf {
    region.archive.trim_start_matches("file://").into()
}

fn has_wal_at(region: &Region, lsn: Lsn) -> bool {
    let mut config = ClientConfig::parse(&region.nodes()).expect("addresses");
    // Log that is not kept does not come back.
    config.transport.timeouts.quorum = Duration::ZERO;
    tokio::runtime::Runtime::new()
        .expect("a runtime")
        .block_on(async {
            let volume = observe_volume(&config).await.expect("the volume");
            let mut reader = read_wal(&volume, lsn, lsn + 1, &config.transport).expect("a reader");
            reader.next().await.is_ok()
        })
}

/// Stops the relay, and writes until all of the source's nodes have trimmed the follower's next record. Returns the follower's end.
fn leave_behind(regions: &mut Regions) -> u64 {
    let east = regions[EAST].servers[0].clone();
    catch_up(&regions[WEST], "shop", &east);
    regions[WEST].end_relay(Signal::TERM);
    let end = lsn(&value(&east, "SELECT quorum.durable_lsn()").into());
    execute(&east, "INSERT INTO t VALUES (1)");
    wait_for("the source has trimmed its log", PATIENCE, || {
        write_megabytes(&east, 3);
        execute(&east, "CHECKPOINT");
        make_pages(&regions[EAST], &east);
        !has_wal_at(&regions[EAST], Lsn(end + (2 << 20)))
    });
    regions[EAST].run("archive status --wait 180s");
    end
}

#[test]
fn a_relay_continues_from_the_archive_and_names_only_a_real_gap() {
    let plan = plan_with("--log-retention-bytes 0 --test-log-file-bytes 1000000");
    let mut regions = Regions::without_follower("seed-archive", &plan);
    let (east, folder) = (regions[EAST].servers[0].clone(), archive_folder(&regions[EAST]));
    execute(&east, "CREATE TABLE t (a int)");
    regions.create_follower();
    leave_behind(&mut regions);
    let set_mode = |mode| fs::set_permissions(&folder, Permissions::from_mode(mode)).expect("chmod");
    set_mode(0o000);
    regions[WEST].start_relay();
    wait_for("the relay reports the store's failure", PATIENCE, || {
        let relay = &regions[WEST].status()["relay"];
        assert_ne!(relay["state"], "gap", "{relay}");
        relay.to_string().contains("could not read the archive")
    });
    set_mode(0o755);
    catch_up(&regions[WEST], "shop", &east);

    let end = leave_behind(&mut regions);
    let volume = value(&east, "SELECT volume FROM quorum.volume");
    let file = format!("00000001{:08X}{:08X}.zst", 0, (end >> 20) + 1);
    let (object, hidden) = (folder.join(volume).join("wal").join(file), folder.join("hidden"));
    fs::rename(&object, &hidden).expect("remove a WAL segment");
    for part in fs::read_dir(object.parent().expect("a folder").with_file_name("parts"))
        .into_iter()
        .flatten()
        .flatten()
    {
        if part
            .file_name()
            .to_string_lossy()
            .starts_with(&*object.file_stem().expect("a name").to_string_lossy())
        {
            drop(fs::remove_file(part.path()));
        }
    }
    regions[WEST].start_relay();
    regions[WEST].wait_for_state("gap");
    let status = regions[WEST]
        .command("follower status")
        .output()
        .expect("run quorumctl");
    assert!(!status.status.success());
    assert_says(
        &String::from_utf8_lossy(&[status.stdout, status.stderr].concat()),
        "it lacks the WAL from",
    );

    fs::rename(&hidden, &object).expect("put the WAL segment back");
    execute(&east, "INSERT INTO t VALUES (1)");
    catch_up(&regions[WEST], "shop", &east);
    east.stop(ShutdownMode::Fast).expect("stop the writer");
    switch_over(&regions[WEST]);
    assert_eq!(value(&regions.add_writer(WEST), "SELECT sum(a) FROM t"), "3");
}
