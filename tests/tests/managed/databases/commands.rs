//! Each command, also repeated.

use api::{Access, Database, State};
use pg_quorum_tests::service::{Service, connect};
use pg_quorum_tests::sql;

use crate::databases::{await_answer, value};

#[test]
fn a_database_is_created_once_branched_stopped_and_deleted() {
    let service = Service::start("database-commands");
    let [shop, others @ ..] = std::thread::scope(|scope| {
        [(); 10]
            .map(|()| scope.spawn(|| service.create("shop", &[])))
            .map(|thread| thread.join().expect("create"))
    });
    assert!(others.iter().all(|other| *other == shop));
    assert!(
        service
            .cluster
            .nodes
            .iter()
            .all(|node| node.segment_dirs().len() == 1)
    );
    assert!(
        service
            .refused(&["create", "shop", "--replicas", "2"])
            .contains("another policy")
    );
    service.psql(&shop.uri, "CREATE TABLE t AS SELECT generate_series(1, 100) n");

    let staging: Access = service.database(&["branch", "shop", "staging"]);
    assert!(service.database::<Access>(&["branch", "shop", "staging"]) == staging);
    assert!(service.refused(&["create", "staging"]).contains("another origin"));
    service.psql(&staging.uri, "DELETE FROM t WHERE n > 10");
    let is_denied = |uri: &str| {
        service
            .try_psql(uri, "SELECT")
            .is_err_and(|error| error.contains("password authentication failed"))
    };
    assert!(is_denied(&shop.uri.replace("app.shop", "app.staging")));
    let renewed: Access = service.database(&["reset-password", "staging"]);
    assert!(is_denied(&staging.uri));
    service.run(&["stop", "staging"]);
    service.run(&["stop", "staging"]);

    // A new supervisor adopts what runs, and leaves alone what was stopped.
    let mut session = connect(&shop.uri);
    service.kill_supervisor();
    assert_eq!(value(&shop.uri, "SELECT count(*) FROM t"), "100");
    service.start_supervisor();
    service.wait_until("shop", "the session is a reason", |shop| {
        shop.awake_reasons
            .iter()
            .any(|reason| reason.kind == "connection")
    });
    sql::execute(&mut session, "INSERT INTO t VALUES (0)");
    assert_eq!(service.show("staging").state, State::Stopped);
    assert!(
        service
            .try_psql(&renewed.uri, "SELECT")
            .expect_err("it is stopped")
            .contains("stopped")
    );

    let killed = service.writer("shop").postmaster();
    service.kill_writer("shop");
    service.wait_until("shop", "a new writer without a client", |shop| {
        shop.state == State::Awake && shop.computes.iter().all(|compute| compute.pid != killed)
    });
    await_answer(&service, &shop.uri);
    assert_eq!(value(&shop.uri, "SELECT count(*) FROM t"), "101");

    service.run(&["delete", "shop", "--yes"]);
    service.run(&["start", "staging"]);
    assert_eq!(value(&renewed.uri, "SELECT count(*) FROM t"), "10");
    assert_eq!(service.database::<Vec<Database>>(&["list"]).len(), 1);
    pg_quorum_tests::wait_for("the volume is gone", pg_quorum_tests::service::TIMEOUT, || {
        service
            .cluster
            .nodes
            .iter()
            .all(|node| node.segment_dirs().len() == 1)
    });
}
