//! Nodes with a full disk, a damaged log, or nothing at all in their directory.

use std::fs;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::members::{member_on, stop_and_compare_pages, wait_until_healed};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::{sql, wait_for};
use postgres::Client;
use proto::v1;
use proto::v1::pages_client::PagesClient;
use storage_service::derived::store::{FjallSettings, FjallStore, PageStore, Space, StoreBatch};
use types::{ForkNumber, Lsn, PageKey, RelFileNode, RelFork, SlruKind};

fn says(cluster: &Cluster, index: usize) -> String {
    let status = cluster.status();
    let row = &status[index];
    let state = row.state.clone().unwrap_or_default();
    let message = row.message.clone().unwrap_or_default();
    let log = fs::read_to_string(cluster.nodes[index].log()).unwrap_or_default();
    format!("{state} {message}\n{log}")
}

fn without_healing() -> Plan {
    Plan {
        settings: Settings::default().with("pg_quorum.replace_after", "-1"),
        ..Plan::default()
    }
}

/// A node that has lost its directory must not come back under its old name: its vote would not account for what it has
/// acknowledged.
#[test]
fn a_node_with_an_empty_directory_does_not_vote() {
    let mut cluster = Cluster::start_with("amnesia", without_healing());
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let load = ledger.start(&cluster.server, 4);
    load.wait_for_progress(200, Duration::from_secs(60));
    cluster.wipe_node(1);
    load.wait_for_progress(200, Duration::from_secs(60));
    let status = cluster.status();
    assert_eq!(status[1].state.as_deref(), Some("unassigned"), "{:?}", status[1]);
    // With two more nodes down, four of the six named in the membership are up, but only three of them hold anything.
    cluster.kill_node(2);
    cluster.kill_node(3);
    let mut before = load.acknowledged();
    wait_for("commits stall", Duration::from_secs(30), || {
        std::thread::sleep(Duration::from_millis(500));
        std::mem::replace(&mut before, load.acknowledged()) == load.acknowledged()
    });
    cluster.start_node(2);
    load.wait_for_progress(100, Duration::from_secs(60));
    ledger.finish(load);
    ledger.check(&mut cluster.connect());
}

#[test]
fn a_node_whose_disk_is_full_says_so_and_the_others_go_on() {
    let mut cluster = Cluster::start("full-disk");
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    cluster.stop_node(4);
    let used = directory_bytes(&cluster.nodes[4].data());
    let quota = used + (1 << 20);
    cluster.start_node_with(4, &vec![format!("--test-disk-quota-bytes={quota}")]);
    let load = ledger.start(&cluster.server, 4);
    wait_for("the node reports its disk", Duration::from_secs(60), || {
        let said = says(&cluster, 4).to_lowercase();
        said.contains("no space") || said.contains("disk is full") || said.contains("full")
    });
    load.wait_for_progress(200, Duration::from_secs(60));
    // There is room again, so the node catches up.
    cluster.stop_node(4);
    cluster.start_node(4);
    load.wait_for_progress(100, Duration::from_secs(60));
    ledger.finish(load);
    assert!(ledger.failed.is_empty(), "{:?}", ledger.failed.first());
    cluster.wait_until_caught_up();
    ledger.check(&mut cluster.connect());
}

/// A torn tail is cut when a node starts. Damage below what it has acknowledged is something else: it must not vote
/// with a shorter log than it promised, and its peers have what it lacks.
#[test]
fn a_log_that_is_corrupt_in_the_middle_is_mended_from_peers_and_counts_again() {
    let mut cluster = Cluster::start_with("corrupt-log", without_healing());
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let load = ledger.start(&cluster.server, 4);
    load.wait_for_progress(500, Duration::from_secs(60));
    cluster.stop_node(2);
    let log = largest_log_file(&cluster.nodes[2].data());
    flip_a_byte_in_the_middle(&log);
    cluster.start_node(2);
    load.wait_for_progress(200, Duration::from_secs(60));
    // With two other nodes dead, there is no quorum without it.
    cluster.kill_node(0);
    cluster.kill_node(1);
    load.wait_for_progress(200, Duration::from_secs(60));
    ledger.finish(load);
    cluster.burn_compute();
    cluster.create_compute();
    cluster.start_server();
    ledger.check(&mut cluster.connect());
}

#[test]
fn nodes_keep_everything_over_a_graceful_restart() {
    let mut cluster = Cluster::start("node-restart");
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let load = ledger.start(&cluster.server, 4);
    for index in 0..6 {
        load.wait_for_progress(100, Duration::from_secs(60));
        cluster.stop_node(index);
        cluster.start_node(index);
        cluster.wait_until_caught_up();
    }
    ledger.finish(load);
    assert!(ledger.failed.is_empty(), "{:?}", ledger.failed.first());
    cluster.burn_compute();
    cluster.create_compute();
    cluster.start_server();
    ledger.check(&mut cluster.connect());
    sql::execute(&mut cluster.connect(), "CHECKPOINT");
}

/// All machines have new DHCP leases and are in one zone now. The server continues once it is given the new addresses,
/// and so does the node that was away meanwhile.
#[test]
fn a_running_server_finds_nodes_that_have_all_moved_after_a_reload() {
    let mut cluster = Cluster::start("moved-nodes");
    let mut ledger = Ledger::prepare(&cluster.server, 1);
    let load = ledger.start(&cluster.server, 4);
    load.wait_for_progress(200, Duration::from_secs(60));
    cluster.kill_node(5);
    load.wait_for_progress(200, Duration::from_secs(60));
    for index in 0..5 {
        cluster.stop_node(index);
    }
    let warning = "the loss of zone \"az1\" would stop commits";
    assert!(!cluster.server_log().contains(warning));
    for (node, port) in cluster.nodes.iter_mut().zip(free_ports(6)..) {
        node.port = port;
        "az1".clone_into(&mut node.az);
    }
    for index in 0..6 {
        cluster.start_node(index);
    }
    let moved = Settings::default().with("pg_quorum.nodes", cluster.addresses().join(","));
    cluster.server.configure(&moved).expect("write postgresql.conf");
    sql::execute(&mut cluster.connect(), "SELECT pg_reload_conf()");
    load.wait_for_progress(200, Duration::from_secs(60));
    cluster.wait_until_caught_up();
    ledger.finish(load);
    assert!(ledger.failed.is_empty(), "{:?}", ledger.failed.first());
    wait_for("the log has the warning", Duration::from_secs(60), || {
        cluster.server_log().contains(warning)
    });
    // The process that ships the last WAL finds them as well.
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    let log = cluster.server_log();
    assert!(!log.contains("could not be made durable"), "{log}");
    cluster.start_server();
    ledger.check(&mut cluster.connect());
}

/// One bit has flipped on one disk. The node must neither serve the page nor guess its content. It can repair the page,
/// since five other nodes have it.
#[test]
fn a_page_that_has_rotted_on_one_node_is_refused_there_and_mended_from_a_peer() {
    const ROTTEN: usize = 3;
    // The test requests pages with a client of its own, which is not encrypted.
    let plan = Plan {
        plain: true,
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("rotten-page", plan);
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        "CREATE TABLE t AS SELECT g AS a, repeat('x', 500) AS b FROM generate_series(1, 100) g",
    );
    let in_table = page_of(&mut client, "t", 2);
    wait_until_pages_are_made(&cluster, &mut client);
    cluster.stop_node(ROTTEN);
    rot(&cluster, ROTTEN, &[in_table, CLOG]);
    cluster.start_node(ROTTEN);
    cluster.wait_until_caught_up();

    let read = |index: usize, key| page(&cluster, index, key);
    let good = [in_table, CLOG].map(|key| read(0, key).expect("the page of another node"));
    for (mended, key) in (0..).zip([in_table, CLOG]) {
        wait_for("the page is asked for", Duration::from_secs(60), || {
            read(ROTTEN, key).is_err() || cluster.status()[ROTTEN].pages_mended > mended
        });
    }
    wait_for("the pages are mended", Duration::from_secs(60), || {
        let status = cluster.status();
        let node = &status[ROTTEN];
        node.pages_mended == 2 && node.pages_unbuildable == 0 && node.message.as_deref() == Some("")
    });
    let mended = [in_table, CLOG].map(|key| read(ROTTEN, key).expect("the mended page"));
    assert_eq!(mended, good);
    // This also holds after another restart, and after more records for the page.
    sql::execute(&mut client, "UPDATE t SET b = 'y' WHERE a % 2 = 0");
    cluster.stop_node(ROTTEN);
    cluster.start_node(ROTTEN);
    cluster.wait_until_caught_up();
    let read = |index: usize, key| page(&cluster, index, key).expect("the page");
    wait_for("the nodes know of the commit", Duration::from_secs(60), || {
        [0, ROTTEN].into_iter().all(|index| read(index, CLOG) != good[1])
    });
    for (key, good) in [in_table, CLOG].into_iter().zip(good) {
        let changed = read(0, key);
        assert_ne!(changed, good, "{key}");
        assert_eq!(read(ROTTEN, key), changed, "{key}");
    }
}

/// The node votes with its log alone. Its pages are copied from another node and are identical.
#[test]
fn a_node_whose_page_store_is_damaged_votes_at_once_and_copies_its_pages_from_another() {
    const DAMAGED: usize = 3;
    let plan = Plan {
        plain: true,
        // Nothing else may change a page between two reads.
        settings: Settings::default().with("autovacuum", "off"),
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("damaged-store", plan);
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        "CREATE TABLE t AS SELECT g AS a, repeat('x', 500) AS b FROM generate_series(1, 10000) g; \
         CREATE INDEX ON t (a)",
    );
    let number =
        |client: &mut _, query: &str| -> u32 { sql::value(client, query).parse().expect("a number") };
    let db = number(
        &mut client,
        "SELECT oid FROM pg_database WHERE datname = 'postgres'",
    );
    let rel = number(&mut client, "SELECT pg_relation_filenode('t')");
    let fork = RelFork {
        rel: RelFileNode { spc: 1663, db, rel },
        fork: ForkNumber::Main,
    };
    cluster.stop_node(DAMAGED);
    let derived = cluster.nodes[DAMAGED].segment_dir().join("derived");
    for file in files_below(&derived) {
        if file.iter().any(|part| {
            ["blobs", "pages", "meta"]
                .map(std::ffi::OsStr::new)
                .contains(&part)
        }) {
            flip_a_byte_in_the_middle(&file);
        }
    }
    cluster.start_node(DAMAGED);
    // With two other nodes down, each commit needs this one.
    cluster.stop_node(0);
    cluster.stop_node(1);
    sql::execute(&mut client, "UPDATE t SET b = 'y' WHERE a % 10 = 0");
    let keys = [0, 300, 600].map(|block| PageKey::Relation { rel: fork, block });
    for key in keys.into_iter().chain([CLOG]) {
        // The nodes hear at different times what is durable.
        let what = format!("{key} is as on another node");
        wait_for(&what, Duration::from_secs(60), || {
            let copy = page(&cluster, DAMAGED, key);
            copy.is_ok() && copy == page(&cluster, 2, key)
        });
    }
    cluster.start_node(0);
    cluster.start_node(1);
    cluster.wait_until_caught_up();
    let status = cluster.status();
    assert_eq!(
        status[DAMAGED].message.as_deref(),
        Some(""),
        "{:?}",
        status[DAMAGED]
    );
    // A new machine finds everything on the four remaining nodes, of which this is one.
    cluster.stop_node(2);
    cluster.stop_node(4);
    cluster.burn_compute();
    cluster.create_compute();
    cluster.start_server();
    let changed = "SELECT count(*) FROM t WHERE b = 'y'";
    assert_eq!(sql::value(&mut cluster.connect(), changed), "1000");
}

/// The second time, the other nodes have gone on to another WAL segment, and their offers do not reach back to the pages.
#[test]
fn a_segment_that_replaces_a_lost_log_keeps_its_pages_if_the_log_continues_them() {
    let plan = Plan {
        plain: true,
        settings: Settings::default().with("autovacuum", "off"),
        ..Plan::default()
    };
    let mut cluster = Cluster::start_with("lost-log", plan);
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        "CREATE EXTENSION pg_quorum; \
         CREATE TABLE t AS SELECT g AS a, repeat('x', 500) AS b FROM generate_series(1, 2000) g",
    );
    wait_until_pages_are_made(&cluster, &mut client);
    for (node, are_kept) in [(1, true), (4, false)] {
        let old = member_on(&cluster, node).expect("the node has a member");
        cluster.stop_node(node);
        for file in files_below(&cluster.nodes[node].segment_dir().join("log")) {
            fs::remove_file(file).expect("remove a file of the log");
        }
        if !are_kept {
            sql::execute(&mut client, "SELECT pg_switch_wal()");
        }
        sql::execute(
            &mut client,
            &format!("UPDATE t SET b = '{node}' WHERE a % 10 = 0"),
        );
        wait_until_pages_are_made(&cluster, &mut client);
        cluster.start_node(node);
        wait_until_healed(&cluster.server, &[old]);
        let log = fs::read_to_string(cluster.nodes[node].log()).expect("read the node's log");
        let taken = log
            .lines()
            .find(|line| line.contains("a snapshot is now the page store"));
        assert_eq!(
            taken.map(|line| line.contains(&old.to_string())),
            Some(are_kept),
            "{log}"
        );
    }
    assert!(stop_and_compare_pages(&cluster) > 100);
}

/// The page with the state of the newest transactions.
const CLOG: PageKey = PageKey::Slru {
    kind: SlruKind::Clog,
    page: 0,
};

/// Returns the key of a page of a relation in the database `postgres`.
fn page_of(client: &mut Client, relation: &str, block: u32) -> PageKey {
    let mut number = |query: &str| -> u32 { sql::value(client, query).parse().expect("a number") };
    let rel = RelFork {
        rel: RelFileNode {
            spc: 1663,
            db: number("SELECT oid FROM pg_database WHERE datname = 'postgres'"),
            rel: number(&format!("SELECT pg_relation_filenode('{relation}')")),
        },
        fork: ForkNumber::Main,
    };
    PageKey::Relation { rel, block }
}

/// Waits until all nodes that run have stored images of everything written so far.
fn wait_until_pages_are_made(cluster: &Cluster, client: &mut Client) {
    let written = sql::value(client, "SELECT pg_current_wal_lsn()");
    let written: Lsn = written.parse().expect("an LSN");
    wait_for("the nodes have made pages of it", Duration::from_secs(60), || {
        std::thread::sleep(Duration::from_millis(200));
        cluster
            .status()
            .iter()
            .all(|node| node.error.is_some() || node.applied_lsn >= written.0)
    });
}

/// Flips a bit in every stored image of the given pages, on a stopped node.
fn rot(cluster: &Cluster, index: usize, keys: &[PageKey]) {
    let derived = cluster.nodes[index].segment_dir().join("derived");
    let current = fs::read_to_string(derived.join("CURRENT")).expect("the store's name");
    let directory = derived.join(current.trim_end());
    let store = FjallStore::open(&directory, &FjallSettings::default()).expect("open the store");
    let mut batch = StoreBatch::default();
    for key in keys {
        let mut images = 0;
        let key = key.to_bytes();
        let behind = [&key[..], &[0xFF]].concat();
        for version in store.view().scan(Space::Pages, &key, &behind) {
            let (version, image) = version.expect("a stored image");
            let mut image = image.to_vec();
            image[1] ^= 0x10; // in its checksum: a change of compressed bytes might decode to the same page
            batch.put(Space::Pages, &version.key, version.lsn, image);
            images += 1;
        }
        assert!(images > 0, "an image is stored");
    }
    store.commit(batch).expect("write to the store");
    store.flush(Space::Pages).expect("flush the store");
    drop(store);
    for file in files_below(&derived) {
        cluster.server.account.own(&file).expect("give the file back");
    }
}

/// Three pages are lost on all nodes. Everything else comes back, and the export reports what does not.
#[test]
fn an_export_names_the_relations_of_pages_that_no_node_can_build() {
    let mut cluster = Cluster::start("rotten-everywhere");
    let mut client = cluster.connect();
    sql::execute(
        &mut client,
        "CREATE TABLE t AS SELECT g AS a, repeat('x', 500) AS b FROM generate_series(1, 1000) g; \
         CREATE INDEX t_a ON t (a); CREATE TABLE whole AS SELECT * FROM t",
    );
    let on_page = "SELECT count(*) FROM t WHERE ctid >= '(2,0)' AND ctid < '(4,0)'";
    let lost: u32 = sql::value(&mut client, on_page).parse().expect("a number");
    let rotten = [
        page_of(&mut client, "t", 2),
        page_of(&mut client, "t", 3),
        page_of(&mut client, "t_a", 1),
    ];
    wait_until_pages_are_made(&cluster, &mut client);
    drop(client);
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    for index in 0..cluster.nodes.len() {
        cluster.stop_node(index);
        rot(&cluster, index, &rotten);
    }
    for index in 0..cluster.nodes.len() {
        cluster.start_node(index);
    }
    let copy = Server {
        pgdata: cluster.layout.compute("copy"),
        log: cluster.layout.compute_log("copy"),
        ..cluster.server.clone()
    };
    let mut command = cluster.quorumctl();
    command
        .args(["--json", "volume", "export", "-D"])
        .arg(&copy.pgdata);
    let output = command.output().expect("run quorumctl");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("index public.t_a in database postgres"), "{said}");
    let printed: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let incomplete = printed["incomplete"].as_array().expect("a list");
    let blocks = |name: &str| {
        let row = incomplete.iter().find(|row| row["relation"] == name);
        row.map(|row| row["blocks"].clone())
    };
    assert_eq!(blocks("public.t"), Some(serde_json::json!([2, 3])), "{printed}");
    assert_eq!(blocks("public.t_a"), Some(serde_json::json!([1])), "{printed}");
    assert_eq!(incomplete.len(), 2, "{printed}");
    copy.trust_loopback().expect("write pg_hba.conf");
    let settings = Settings::local(copy.port, &cluster.layout.sockets());
    copy.configure(&settings).expect("write postgresql.conf");
    copy.start().unwrap_or_else(|error| panic!("{error:#}"));
    let mut client = sql::connect(&copy.uri());
    sql::execute(&mut client, "REINDEX INDEX t_a");
    let count = |client: &mut _, table: &str| -> u32 {
        sql::value(client, &format!("SELECT count(*) FROM {table}"))
            .parse()
            .expect("a number")
    };
    assert_eq!(count(&mut client, "whole"), 1000);
    assert_eq!(count(&mut client, "t"), 1000 - lost);
}

/// Returns the page as a node gives it to the server, with everything that is durable, or the reason why it does not.
fn page(cluster: &Cluster, index: usize, key: PageKey) -> Result<Vec<u8>, String> {
    let durable = cluster.status().iter().map(|node| node.vdl).max();
    let attachment = pgdata::load_attachment(&cluster.server.pgdata)
        .expect("read attach.json")
        .expect("the server is attached");
    let address = cluster.nodes[index].address();
    let member = attachment
        .membership
        .members
        .iter()
        .find(|member| member.address == address);
    let segment = member.expect("the node is a member").segment;
    let (fork, slru, number) = match key {
        PageKey::Relation { rel, block } => (Some(rel.into()), None, block),
        PageKey::Slru { kind, page } => (None, Some(kind as u32), page),
    };
    let request = v1::GetPagesRequest {
        context: Some(attachment.context(segment).into()),
        lsn: u64::MAX,
        not_modified_since: durable.expect("six nodes"),
        fork,
        blocks: vec![number],
        slru,
        accepts_compressed: false,
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = PagesClient::connect(format!("http://{address}")).await;
        let mut client = client.map_err(|error| error.to_string())?;
        let reply = client
            .get_pages(request)
            .await
            .map_err(|error| error.to_string())?;
        let reply = reply.into_inner();
        if let Some(refused) = reply.refused {
            return Err(refused.message);
        }
        let page = reply.pages.into_iter().next().ok_or("no page")?;
        match page.error.as_str() {
            "" => Ok(page.page.to_vec()),
            why => Err(why.to_owned()),
        }
    })
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.push(path);
        }
    }
    files
}

fn directory_bytes(directory: &Path) -> u64 {
    files_below(directory)
        .iter()
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

/// Returns the hot log's largest file.
fn largest_log_file(data: &Path) -> PathBuf {
    let is_log = |path: &PathBuf| path.components().any(|part| part.as_os_str() == "log");
    let logs = files_below(data).into_iter().filter(is_log);
    logs.max_by_key(|file| file.metadata().map_or(0, |metadata| metadata.len()))
        .expect("the node has a log")
}

fn flip_a_byte_in_the_middle(path: &Path) {
    let mut file = fs::File::options()
        .read(true)
        .write(true)
        .open(path)
        .expect("open the log");
    // The frames may be followed by zeros.
    let content = fs::read(path).expect("read the log");
    let middle = content.iter().rposition(|byte| *byte != 0).expect("frames") as u64 / 2;
    let mut byte = [0];
    file.seek(SeekFrom::Start(middle)).expect("seek");
    file.read_exact(&mut byte).expect("read");
    byte[0] ^= 0x55;
    file.seek(SeekFrom::Start(middle)).expect("seek");
    file.write_all(&byte).expect("write");
}
