//! A managed database with a follower under a second supervisor.

use api::{Access, ComputeState, Database, RelayState, Role, State};
use deployment::capture;
use pg_quorum_tests::service::{Options, Service, TIMEOUT, flags};
use pg_quorum_tests::wait_for;

struct Pair {
    // The west archives in the east's directory, so it ends first.
    west: Service,
    east: Service,
    /// The database `shop` in the east.
    source: Access,
}

impl Pair {
    /// Starts both regions, and creates the database with a table, and its follower. That is not a database yet.
    fn start(name: &str, has_one_authority: bool) -> Pair {
        let node_flags = flags(&["--archive-delay=1"]);
        let options = Options {
            archive: true,
            node_flags: node_flags.clone(),
            ..Options::default()
        };
        let east = Service::start_with(&format!("{name}-east"), options);
        let source = east.create("shop", &["--sleep-after", "1h", "--cpu", "0.5:3"]);
        east.psql(&source.uri, "CREATE TABLE t (n int); INSERT INTO t VALUES (1)");

        let (pki, archive) = (east.cluster.layout.pki(), east.directory().join("archive"));
        let mut options = Options {
            node_flags: [node_flags, vec![format!("--archive={}", archive.display())]].concat(),
            ..Options::default()
        };
        match has_one_authority {
            true => options.authority = Some(pki),
            false => options.supervisor_flags = vec![format!("--source-credentials={}", pki.display())],
        }
        let west = Service::start_with(&format!("{name}-west"), options);
        let pair = Pair { west, east, source };
        for service in [&pair.east, &pair.west] {
            let mut remember = service.cluster.quorumctl();
            remember.env("XDG_CONFIG_HOME", pair.east.cluster.layout.sockets());
            capture(remember.args(["pki", "use"])).unwrap();
        }
        // This issues a token for the source.
        drop(pair.east.quorumctl_for(pair.source.volume));
        pair.wait_for_archive(&pair.east);
        let nodes = pair.east.cluster.addresses().join(",");
        pair.run(&pair.west, &format!("follower create --of shop --source {nodes}"))
            .unwrap();
        pair
    }

    /// Runs `quorumctl` for a region's nodes, with the credentials for both.
    fn run(&self, service: &Service, arguments: &str) -> anyhow::Result<String> {
        let supervisor = &service.supervisor;
        let mut command = supervisor.account.command(supervisor.binaries.quorumctl());
        command.env("XDG_CONFIG_HOME", self.east.cluster.layout.sockets());
        command.args(["--nodes", &supervisor.nodes.join(",")]);
        capture(command.args(arguments.split_whitespace()))
    }

    fn wait_for_archive(&self, service: &Service) {
        wait_for("the archive has a snapshot", TIMEOUT, || {
            let status = self
                .run(service, "--json --volume shop archive status")
                .unwrap_or_default();
            serde_json::from_str::<serde_json::Value>(&status)
                .is_ok_and(|it| !it["oldest_restore_time"].is_null())
        });
    }

    fn switch_over_to(&self, service: &Service) {
        wait_until_streaming(service);
        self.wait_for_archive(service);
        service.run(&["start", "shop"]);
        self.run(service, "--volume shop follower switchover").unwrap();
    }
}

fn wait_until_streaming(service: &Service) -> Database {
    service.wait_until("shop", "a streaming relay", |database| {
        let source = database.regions.source.as_ref();
        source.is_some_and(|source| source.relay.state == RelayState::Streaming)
    })
}

fn wait_for_value(service: &Service, uri: &str, query: &str, value: &str) {
    wait_for(query, TIMEOUT, || {
        service.try_psql(uri, query).is_ok_and(|found| found == value)
    });
}

fn wait_for_rows(service: &Service, uri: &str, count: u32) {
    wait_for_value(service, uri, "SELECT count(*) FROM t", &count.to_string());
}

fn password(uri: &str) -> &str {
    uri.split([':', '@']).nth(2).unwrap()
}

fn writers_started(service: &Service) -> usize {
    let log = std::fs::read_to_string(service.supervisor.process().log()).unwrap();
    log.matches("as the writer").count()
}

#[test]
fn both_supervisors_and_gateways_follow_a_switchover_and_the_way_back() {
    let pair = Pair::start("regions-service", true);
    let Pair { east, west, source } = &pair;
    let follower: Access = west.database(&["adopt", "shop"]);
    assert_eq!(password(&follower.uri), password(&source.uri));
    let shown = wait_until_streaming(west);
    assert_eq!(
        (shown.regions.role, shown.policy),
        (Role::Follower, east.show("shop").policy)
    );
    east.wait_until("shop", "its follower", |database| {
        database
            .regions
            .followers
            .iter()
            .map(|it| it.volume)
            .eq([follower.volume])
    });

    east.psql(&source.uri, "INSERT INTO t VALUES (2)");
    wait_for_rows(west, &follower.reader_uri, 2);
    let refusal = west.try_psql(&follower.uri, "SELECT").unwrap_err();
    let writer = format!("the writer is at 127.0.0.1:{}", east.writer("shop").port);
    assert!(
        refusal.contains(&source.volume.to_string()) && refusal.contains(&writer),
        "{refusal}"
    );
    for command in [
        &["set", "shop", "work_mem=9MB"][..],
        &["failover", "shop"],
        &["reset-password", "shop"],
    ] {
        assert!(west.refused(command).contains("primary's region"));
    }
    // The refusal leads libpq to the other gateway.
    let (near, far) = (east.gateways[0].address(), west.gateways[0].address());
    let either = source.uri.replace(&near, &format!("{far},{near}"));
    west.psql(&either, "INSERT INTO t VALUES (3)");

    pair.switch_over_to(west);
    west.psql(&either, "INSERT INTO t VALUES (4)");
    assert_eq!(west.psql(&follower.uri, "SELECT count(*) FROM t"), "4");
    wait_for_rows(east, &source.reader_uri, 4);
    let refusal = east.try_psql(&source.uri, "SELECT").unwrap_err();
    assert!(refusal.contains(&follower.volume.to_string()), "{refusal}");
    wait_for(
        "the new primary is no longer listed as a follower",
        TIMEOUT,
        || wait_until_streaming(east).regions.followers.is_empty(),
    );

    let renewed: Access = west.database(&["reset-password", "shop"]);
    wait_for("the follower has the new password", TIMEOUT, || {
        password(&east.database::<Access>(&["uri", "shop"]).uri) == password(&renewed.uri)
    });
    pair.switch_over_to(east);
    east.psql(
        &east.database::<Access>(&["uri", "shop"]).uri,
        "INSERT INTO t VALUES (5)",
    );
    wait_for_rows(west, &renewed.reader_uri, 5);
    assert_eq!((writers_started(east), writers_started(west)), (1, 0));

    west.run(&["delete", "shop", "--yes"]);
    assert_eq!(west.database::<Vec<Database>>(&["list"]), []);
    east.wait_until("shop", "no follower", |database| {
        database.regions.followers.is_empty()
    });
}

#[test]
fn both_regions_sleep_and_wake_while_the_relay_runs() {
    let pair = Pair::start("regions-sleep", true);
    let Pair { east, west, source } = &pair;
    let follower: Access = west.database(&["adopt", "shop"]);
    wait_for_rows(west, &follower.reader_uri, 1);

    // The default is 409. PostgreSQL pauses a replica whose limits are below its writer's.
    east.run(&["set", "shop", "max_connections=500"]);
    east.psql(&source.uri, "INSERT INTO t VALUES (2)");
    wait_for_rows(west, &follower.reader_uri, 2);
    wait_for_value(west, &follower.reader_uri, "SHOW max_connections", "500");

    for service in [east, west] {
        service.run(&["set", "shop", "--sleep-after", "2s", "--ignore", "autovacuum"]);
        service.wait_for_state("shop", State::Sleeping);
    }
    west.kill_supervisor();
    west.start_supervisor();
    assert_eq!(west.psql(&follower.reader_uri, "SELECT count(*) FROM t"), "2");
    assert_eq!(east.show("shop").state, State::Sleeping);
    east.psql(&source.uri, "INSERT INTO t VALUES (3)");
    wait_for_rows(west, &follower.reader_uri, 3);
    assert_eq!(writers_started(west), 0);
}

#[test]
fn a_follower_under_another_authority_gets_a_writer_when_it_is_promoted() {
    let pair = Pair::start("regions-promoted", false);
    let Pair { east, west, source } = &pair;
    let follower: Access = west.database(&["adopt", "shop"]);
    // This supervisor has another secret, and so does not know the password.
    assert!(
        follower.uri.starts_with("postgresql://postgres.shop@"),
        "{}",
        follower.uri
    );
    let there = |uri: &str| uri.replace(&east.gateways[0].address(), &west.gateways[0].address());
    east.psql(&source.uri, "INSERT INTO t VALUES (2)");
    wait_for_rows(west, &there(&source.reader_uri), 2);
    west.run(&["set", "shop", "--sleep-after", "2s"]);
    west.wait_for_state("shop", State::Sleeping);
    west.run(&["set", "shop", "--sleep-after", "1h"]);

    east.run(&["stop", "shop"]);
    pair.run(west, "--volume shop follower promote --accept-loss")
        .unwrap();
    west.wait_until("shop", "a writer", |database| {
        database
            .computes
            .iter()
            .any(|compute| compute.state == ComputeState::Writer)
    });
    west.psql(&there(&source.uri), "INSERT INTO t VALUES (3)");
    assert_eq!(west.psql(&there(&source.uri), "SELECT count(*) FROM t"), "3");
}

/// Ends the supervisor, gateway, computes and nodes of a region.
fn lose(service: &mut Service) {
    service
        .supervisor
        .discard()
        .expect("kill supervisor, gateway and computes");
    (0..6).for_each(|node| service.cluster.kill_node(node));
}

#[test]
fn a_region_that_returns_after_a_promotion_acknowledges_nothing() {
    let mut pair = Pair::start("regions-returned", true);
    let follower: Access = pair.west.database(&["adopt", "shop"]);
    wait_for_rows(&pair.west, &follower.reader_uri, 1);
    lose(&mut pair.east);
    pair.run(&pair.west, "--volume shop follower promote --accept-loss")
        .unwrap();
    wait_for("the new primary writes", TIMEOUT, || {
        pair.west
            .try_psql(&follower.uri, "INSERT INTO t VALUES (2)")
            .is_ok()
    });

    // The old region must find out by itself, although its supervisor starts before its nodes.
    pair.west.kill_supervisor();
    let writers = writers_started(&pair.east);
    pair.east.start_supervisor();
    pair.east.start_gateway(0);
    (0..6).for_each(|node| pair.east.cluster.start_node(node));
    let Pair { east, west, source } = &pair;
    let (near, far) = (east.gateways[0].address(), west.gateways[0].address());
    east.psql(
        &source.uri.replace(&near, &format!("{near},{far}")),
        "INSERT INTO t VALUES (3)",
    );
    assert_eq!(west.psql(&follower.uri, "SELECT count(*) FROM t"), "3");
    east.wait_until("shop", "its new role", |database| {
        database.regions.role == Role::Follower
    });
    assert_eq!(writers_started(east), writers);
}

#[test]
fn a_new_primary_fences_the_old_one_when_its_nodes_return() {
    let mut pair = Pair::start("regions-fenced", true);
    let follower: Access = pair.west.database(&["adopt", "shop"]);
    wait_for_rows(&pair.west, &follower.reader_uri, 1);
    lose(&mut pair.east);
    pair.run(&pair.west, "--volume shop follower promote --accept-loss")
        .unwrap();
    (0..6).for_each(|node| pair.east.cluster.start_node(node));
    wait_for("the old primary follows", TIMEOUT, || {
        pair.run(&pair.east, "--json --volume shop volume show")
            .is_ok_and(|shown| shown.contains(r#""follower""#))
    });
}

#[test]
fn a_rejoin_without_a_zone_frees_the_name_and_leaves_nothing_behind() {
    let mut pair = Pair::start("regions-rejoined", true);
    pair.east.run(&["set", "shop", "--quota", "1GB"]);
    let follower: Access = pair.west.database(&["adopt", "shop"]);
    wait_for_rows(&pair.west, &follower.reader_uri, 1);
    // This ends the relay.
    pair.west.kill_supervisor();
    pair.east.psql(&pair.source.uri, "INSERT INTO t VALUES (2), (3)");
    lose(&mut pair.east);
    pair.run(
        &pair.west,
        "--volume shop follower promote --accept-loss --skip-archive",
    )
    .unwrap();
    pair.west.start_supervisor();
    pair.west.psql(&follower.uri, "INSERT INTO t VALUES (4)");
    pair.west.run(&["set", "shop", "--quota", "2GB"]);

    let lost_zone = pair.east.cluster.zone("az3");
    for node in (0..6).filter(|node| !lost_zone.contains(node)) {
        pair.east.cluster.start_node(node);
    }
    pair.east.start_supervisor();
    pair.east.start_gateway(0);
    pair.east.wait_until("shop", "its new role", |database| {
        database.regions.role == Role::Follower
    });
    let nodes = pair.west.cluster.addresses().join(",");
    let rejoin = format!("--volume shop follower rejoin --source {nodes}");
    pair.run(&pair.east, &rejoin)
        .expect_err("the lost zone keeps the old volume");
    let rejoined: Access = pair.east.database(&["adopt", "shop"]);
    assert_ne!(rejoined.volume, pair.source.volume);
    wait_for_value(&pair.east, &rejoined.reader_uri, "SELECT sum(n) FROM t", "5");
    pair.east
        .wait_until("shop", "the new primary's quota", |database| {
            database.layout.as_ref().and_then(|it| it.quota_bytes) == Some(2 << 30)
        });

    for node in lost_zone {
        pair.east.cluster.start_node(node);
    }
    wait_for("the old volume's last segments are deleted", TIMEOUT, || {
        let mut list = pair.east.quorumctl_for(pair.source.volume);
        capture(list.args(["--json", "volume", "list"])).is_ok_and(|listed| listed.trim() == "[]")
    });
    assert_eq!(pair.east.show("shop").volume, rejoined.volume);
}

#[test]
fn a_switchover_keeps_parameters_quota_and_password() {
    let mut pair = Pair::start("regions-settings", true);
    let Pair { east, west, source } = &pair;
    let follower: Access = west.database(&["adopt", "shop"]);
    wait_for_rows(west, &follower.reader_uri, 1);
    east.run(&[
        "set",
        "shop",
        "--quota",
        "1GB",
        "track_commit_timestamp=on",
        "pg_quorum.writable_readers=on",
    ]);
    wait_for_value(west, &follower.reader_uri, "SHOW track_commit_timestamp", "on");
    wait_for("a reader of the follower writes", TIMEOUT, || {
        west.try_psql(&follower.reader_uri, "INSERT INTO t VALUES (2)")
            .is_ok()
    });
    assert_eq!(east.psql(&source.uri, "SELECT count(*) FROM t"), "2");

    // The follower's replica has another account, and learns of the new password a little later.
    assert!(west.refused(&["rotate", "shop"]).contains("has no writer"));
    let ident = east.directory().join("pg_ident.conf");
    std::fs::write(&ident, "staff alice app\n").unwrap();
    east.run(&["set", "shop", "--ident", ident.to_str().unwrap()]);
    east.run(&["rotate", "shop"]);
    west.psql(&follower.reader_uri, "INSERT INTO t VALUES (3)");
    wait_for_value(
        west,
        &follower.reader_uri,
        "SELECT count(*) FROM pg_ident_file_mappings",
        "2",
    );

    wait_until_streaming(west);
    pair.wait_for_archive(west);
    east.run(&["reset-password", "shop"]);
    pair.run(west, "--volume shop follower switchover").unwrap();
    let uri = west.database::<Access>(&["uri", "shop"]).uri;
    let has_time = "SELECT pg_xact_commit_timestamp(xmin) IS NOT NULL FROM t WHERE n = 2";
    assert_eq!(west.psql(&uri, has_time), "t");
    assert_eq!(west.psql(&uri, "SHOW track_commit_timestamp"), "on");
    let shown = pair.run(west, "--json --volume shop volume show").unwrap();
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&shown).unwrap()["quota_bytes"],
        1 << 30
    );

    // A follower without a quorum says so, and its gateway sends writers on without holding them.
    wait_until_streaming(east);
    (0..3).for_each(|node| pair.east.cluster.kill_node(node));
    let Pair { east, west, .. } = &pair;
    east.kill_gateway(0);
    east.start_gateway(0);
    let near = uri.replace(&west.gateways[0].address(), &east.gateways[0].address());
    let refusal = east.try_psql(&near, "SELECT").unwrap_err();
    assert!(refusal.contains("has only readers here"), "{refusal}");
    west.wait_until("shop", "the follower's trouble", |database| {
        database
            .regions
            .followers
            .iter()
            .any(|it| it.relay.state == RelayState::Disconnected)
    });
}
