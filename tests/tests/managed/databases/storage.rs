//! Quotas, shares and growth.

use api::{Access, Layout, State};
use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

use crate::databases::value;

fn layout(service: &Service, name: &str) -> Layout {
    service.show(name).layout.expect("the nodes have answered")
}

#[test]
fn a_database_above_its_quota_wakes_and_is_split_only_on_request() {
    let service = Service::start("database-quota");
    // An empty cluster is larger.
    let shop = service.create("shop", &["--quota=1MB", "--sleep-after=1s"]);
    assert!(service.create("shop", &["--quota=1MB"]) == shop);
    assert!(
        service
            .refused(&["create", "shop", "--quota=2MB"])
            .contains("another quota")
    );
    service.wait_for_state("shop", State::Sleeping);
    service.run(&["set", "shop", "work_mem=9MB", "--sleep-after=never"]);
    let grow = |uri: &str| service.try_psql(uri, "DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT 7");
    wait_for("the quota is enforced", TIMEOUT, || {
        grow(&shop.uri).is_err_and(|error| error.contains("exceeds its quota"))
    });
    service.wait_until("shop", "a warning", |shop| {
        shop.warnings
            .iter()
            .any(|text| text.contains("exceeds its quota"))
    });

    assert!(
        service
            .refused(&["set", "shop", "--shares=2", "--quota=none"])
            .contains("need an archive")
    );
    assert!(
        service
            .refused(&["set", "shop", "--shares=4", "--without-archive"])
            .contains("4 nodes")
    );
    let before = layout(&service, "shop");
    assert_eq!((before.share_count, before.quota_bytes), (1, Some(1 << 20)));
    service.run(&["set", "shop", "--shares=2", "--without-archive", "--quota=1GB"]);
    wait_for("tables grow again", TIMEOUT, || grow(&shop.uri).is_ok());
    assert!(
        service
            .refused(&["set", "shop", "--shares=1"])
            .contains("never merged")
    );

    let staging: Access = service.database(&["branch", "shop", "staging"]);
    let inherited = layout(&service, "staging");
    assert_eq!((inherited.share_count, inherited.quota_bytes), (2, Some(1 << 30)));
    assert_eq!(value(&staging.uri, "TABLE t"), "7");
    service.run(&["set", "staging", "--quota=none"]);
    assert_eq!(layout(&service, "staging").quota_bytes, None);
    assert_eq!(layout(&service, "shop").quota_bytes, Some(1 << 30));
}

mod long {
    use std::process::Output;

    use api::Database;
    use pg_quorum_tests::service::{Options, flags};

    use super::*;

    const ZONES: [&str; 3] = ["az1", "az2", "az3"];
    /// Several tables, so that each share gets some.
    const TABLES: usize = 12;
    const ROWS: usize = 2000;

    fn fill(service: &Service, uri: &str) {
        for table in 0..TABLES {
            let text = "SELECT string_agg(md5(n || ' ' || part), '') FROM generate_series(1, 30) part";
            let query = format!("SELECT n, ({text}) filler FROM generate_series(1, {ROWS}) n");
            service.psql(uri, &format!("CREATE TABLE t{table} AS {query}"));
        }
    }

    fn digests(uri: &str) -> Vec<String> {
        let query = |table| format!("SELECT md5(string_agg(n || filler, '' ORDER BY n)) FROM t{table}");
        (0..TABLES).map(|table| value(uri, &query(table))).collect()
    }

    /// Reads through a new compute, which has no cache.
    fn stored_digests(service: &Service, name: &str) -> Vec<String> {
        let copy: Access = service.database(&["branch", name, "copy"]);
        let found = digests(&copy.uri);
        service.run(&["delete", "copy", "--yes"]);
        found
    }

    /// Starts nodes, and a supervisor that lists them.
    fn add_nodes(service: &mut Service, zones: &[&str]) {
        for zone in zones {
            service.cluster.add_node(zone, &[]);
        }
        service.supervisor.nodes = service.cluster.addresses();
        service.kill_supervisor();
        service.start_supervisor();
    }

    /// Splits and moves take longer than other changes.
    fn wait_for_layout(service: &Service, name: &str, what: &str, condition: impl Fn(&Layout) -> bool) {
        wait_for(what, 5 * TIMEOUT, || {
            let shown = service.try_database::<Database>(&["show", name]);
            shown.is_ok_and(|database| database.layout.as_ref().is_some_and(&condition))
        });
    }

    fn is_settled(layout: &Layout, count: u32) -> bool {
        (layout.share_count, layout.shares.len()) == (count, count as usize)
            && layout.activity.is_none()
            && layout
                .shares
                .iter()
                .all(|it| (it.zones, it.holders.len()) == (3, 3))
    }

    fn doctor(service: &Service, database: &Access) -> String {
        let Output { stdout, .. } = service
            .quorumctl_for(database.volume)
            .arg("doctor")
            .output()
            .unwrap();
        String::from_utf8(stdout).unwrap()
    }

    #[test]
    fn a_growing_database_is_split_by_itself_and_a_segment_moves_to_an_added_node() {
        let mut service = Service::start("database-growth");
        let shop = service.create("shop", &["--shares=2", "--without-archive"]);
        let largest = |layout: Layout| layout.shares.iter().map(|it| it.bytes).max().unwrap();
        // Each share gets more than this, and after one split it has less.
        let empty = largest(layout(&service, "shop"));
        let limit = format!("--max-share-bytes={}", empty + (4 << 20));
        service.options.supervisor_flags = flags(&["--grow-after=1s", &limit]);
        add_nodes(&mut service, &[]);
        fill(&service, &shop.uri);
        let expected = digests(&shop.uri);
        wait_for_layout(&service, "shop", "the lack of nodes shows", |layout| {
            layout
                .obstacle
                .as_ref()
                .is_some_and(|text| text.contains("4 nodes in each zone"))
        });

        let writer = service.writer("shop").postmaster();
        add_nodes(&mut service, &[ZONES, ZONES].concat());
        wait_for_layout(&service, "shop", "four shares", |layout| is_settled(layout, 4));
        assert_eq!(service.writer("shop").postmaster(), writer);
        assert_eq!(stored_digests(&service, "shop"), expected);

        // Two nodes of each zone now have two segments.
        let other = service.create("other", &[]);
        service.psql(&other.uri, "CREATE TABLE t AS SELECT 7");
        for name in ["shop", "other"] {
            service.run(&["set", name, "--sleep-after=1s"]);
            service.wait_for_state(name, State::Sleeping);
        }
        let wakes = |service: &Service| ["shop", "other"].map(|name| service.show(name).usage.wakes);
        let before = wakes(&service);
        service.options.supervisor_flags = flags(&["--grow-after=1s"]);
        add_nodes(&mut service, &["az2"]);
        let has_arrived = |database: &Database| {
            let mut shares = database.layout.iter().flat_map(|layout| &layout.shares);
            shares.any(|share| share.holders.iter().any(|node| node == "az2-5"))
        };
        wait_for("a segment has moved", 5 * TIMEOUT, || {
            service
                .try_database::<Vec<Database>>(&["list"])
                .is_ok_and(|list| {
                    list.iter().any(has_arrived)
                        && list
                            .iter()
                            .flat_map(|it| &it.layout)
                            .all(|layout| layout.activity.is_none())
                })
        });
        assert_eq!(wakes(&service), before);
        assert_eq!(stored_digests(&service, "shop"), expected);
        assert_eq!(value(&other.uri, "TABLE t"), "7");
    }

    #[test]
    fn a_sleeping_database_finishes_an_interrupted_split_and_heals_a_page_member() {
        let options = Options {
            spare_nodes: 6,
            supervisor_flags: flags(&["--grow-after=never", "--replace-after=2s"]),
            ..Options::default()
        };
        let mut service = Service::start_with("database-split", options);
        let shop = service.create("shop", &["--shares=2", "--without-archive"]);
        fill(&service, &shop.uri);
        let expected = digests(&shop.uri);
        service.run(&["set", "shop", "--sleep-after=1s"]);
        let wakes = service.wait_for_state("shop", State::Sleeping).usage.wakes;

        service.run(&["set", "shop", "--shares=4"]);
        service.supervisor.process().stop(deployment::Signal::TERM);
        assert!(doctor(&service, &shop).contains("the split into 4 shares is unfinished"));
        service.start_supervisor();
        wait_for_layout(&service, "shop", "four shares", |layout| is_settled(layout, 4));

        let lost = layout(&service, "shop").shares[3].holders[0].clone();
        let index = service
            .cluster
            .nodes
            .iter()
            .position(|node| node.name == lost)
            .unwrap();
        let zone = service.cluster.nodes[index].az.clone();
        service.cluster.kill_node(index);
        let report = doctor(&service, &shop);
        assert!(report.contains("share 3/4 is served in 2 of 3 zones"), "{report}");
        assert!(report.contains("there is no archive"), "{report}");
        add_nodes(&mut service, &[&zone]);
        wait_for_layout(&service, "shop", "another holder", |layout| {
            is_settled(layout, 4) && !layout.shares[3].holders.contains(&lost)
        });
        assert_eq!(service.show("shop").usage.wakes, wakes);
        assert_eq!(stored_digests(&service, "shop"), expected);
    }
}
