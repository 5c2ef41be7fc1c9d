//! A database without a server.

use std::fs;

use api::{Access, Diagnosis};
use deployment::capture;
use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

use crate::catalog::support::{
    closing_soon, create_sleeper, failed_checks, get, is_closed, now, rows, segments, storage,
};

#[test]
fn a_sleeper_is_watched_changed_and_branched_without_a_wake() {
    let service = Service::start_with("catalog-sleeper", closing_soon(&[]));
    let shop = create_sleeper(&service, "shop");
    let (asleep, epoch) = (now(), storage(&service, "shop").epoch);
    polling_leaves_segments_closed(&service);
    service.run(&["set", "shop", "--ignore-roles", "monitor"]);
    a_router_reads_no_content(&service, &shop);
    for (time, reason) in [
        ("2999-01-01 00:00+00", "in the future"),
        ("teatime", "expected a date"),
        ("2001-01-01 00:00+00", "cannot go back"),
    ] {
        let message = service.refused(&["branch", "shop", "then", "--time", time]);
        assert!(message.contains(reason), "{message}");
    }
    assert_eq!(segments(&service), [1; 6]);

    // No commit follows this time.
    let branch = service.database(&["branch", "shop", "then", "--time", &asleep]);
    assert_eq!(rows(&service, &branch), "{1}");
    assert_eq!(storage(&service, "shop").epoch, epoch);
    service.psql(&shop.uri, "INSERT INTO t VALUES (2)");
    let branch = service.database(&["branch", "shop", "again", "--time", &asleep]);
    assert_eq!(rows(&service, &branch), "{1}");
}

fn polling_leaves_segments_closed(service: &Service) {
    let poll = || {
        service.show("shop");
        (
            get::<Diagnosis>(service, "/v1/doctor").checked_at_ms,
            is_closed(service, "shop"),
        )
    };
    let openings = || {
        fs::read_to_string(service.cluster.nodes[0].log())
            .expect("a log")
            .matches("opened a segment")
            .count()
    };
    wait_for("closed segments", TIMEOUT, || poll().1);
    let (before, (checked_at_ms, _)) = (openings(), poll());
    wait_for("another diagnosis", TIMEOUT, || poll().0 > checked_at_ms);
    assert!(before > 0 && openings() == before);
    assert_eq!(failed_checks(service), ["archive"]);
}

fn a_router_reads_no_content(service: &Service, shop: &Access) {
    let (volume, pki) = (shop.volume.to_string(), service.cluster.layout.pki());
    let command = |arguments: &[&str]| {
        let mut command = service.cluster.quorumctl();
        command.args(["--volume", &volume]).args(arguments);
        command
    };
    capture(
        command(&[
            "pki",
            "token",
            "--role",
            "router",
            "--name",
            &format!("volume-{volume}"),
            "--dir",
        ])
        .arg(pki),
    )
    .expect("a token");
    capture(&mut command(&["replica", "list"])).expect("the servers");
    let error = capture(&mut command(&["volume", "clone"])).expect_err("no clone");
    assert!(format!("{error:#}").contains("only permits finding"), "{error:#}");
}
