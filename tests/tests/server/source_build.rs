//! PostgreSQL's own tests on a server that was built from its source with default flags, and has the extension.

use pg_quorum_tests::checks::check_everything;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::postgres_tests::PostgresTests;
use pg_quorum_tests::sql;

#[test]
fn postgresqls_own_tests_pass_on_a_server_with_default_flags() {
    let mut cluster = Cluster::nodes_only("source-build", Plan::default());
    cluster.server.binaries = cluster.server.binaries.built_from_source();
    cluster.make_cluster();
    cluster.start_server();
    let options = sql::value(
        &mut cluster.connect(),
        "SELECT setting FROM pg_config WHERE name = 'CONFIGURE'",
    );
    assert_eq!(
        options.matches("'--").count(),
        1,
        "only the prefix is set: {options}"
    );
    for tests in [PostgresTests::CoreRegression, PostgresTests::Isolation] {
        let directory = cluster.layout.root.join(format!("{tests:?}"));
        println!("{tests:?}: {} scripts", tests.pass(&cluster.server, &directory));
    }
    cluster.burn_compute();
    cluster.create_compute();
    cluster.start_server();
    check_everything(&cluster.server);
}
