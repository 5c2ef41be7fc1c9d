//! Parameters, access rules and statistics live in the volume.

use std::fs;
use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode, capture};
use pg_quorum_tests::cluster::{Cluster, Plan, refused_start};
use pg_quorum_tests::configuration::{assert_configuration, configuration, of_copy};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::{members, sql, wait_for};

const TIMEOUT: Duration = Duration::from_secs(60);
const DIFFERENCES: &str =
    "SELECT coalesce(string_agg(name, ' ' ORDER BY name), '') FROM quorum.setting_differences";

fn start(name: &str, settings: Settings) -> Cluster {
    let settings = settings
        .with("primary_conninfo", "user=postgres")
        .with("pg_quorum.lease", "5s");
    let cluster = Cluster::start_with(
        name,
        Plan {
            settings,
            ..Plan::default()
        },
    );
    execute(&cluster.server, "CREATE EXTENSION pg_quorum");
    cluster
}

fn quorumctl(cluster: &Cluster, arguments: &str) -> String {
    capture(cluster.quorumctl().args(arguments.split_whitespace())).expect(arguments)
}

/// Creates a directory with this command, and adds nothing but its address.
fn create(cluster: &Cluster, name: &str, command: &str) -> Server {
    let server = Server {
        pgdata: cluster.layout.compute(name),
        log: cluster.layout.compute_log(name),
        port: free_ports(1),
        ..cluster.server.clone()
    };
    quorumctl(cluster, &format!("{command} -D {}", server.pgdata.display()));
    server
        .configure(&Settings::local(server.port, &cluster.layout.sockets()))
        .unwrap();
    server
}

fn started(cluster: &Cluster, name: &str, command: &str) -> Server {
    let server = create(cluster, name, command);
    server.start().unwrap();
    server
}

fn replica(cluster: &Cluster) -> Server {
    started(
        cluster,
        "replica",
        "replica create --primary user=postgres --priority 0",
    )
}

fn restart(server: &Server) {
    server.stop(ShutdownMode::Fast).unwrap();
    server.start().unwrap();
}

fn execute(server: &Server, statements: &str) {
    let mut client = sql::connect(&server.uri());
    statements
        .split(';')
        .for_each(|statement| sql::execute(&mut client, statement));
}

fn value(server: &Server, query: &str) -> String {
    sql::value(&mut sql::connect(&server.uri()), query)
}

fn wait_for_value(server: &Server, query: &str, expected: &str) {
    wait_for(
        &format!("{query} is {expected:?} on {}", server.name()),
        TIMEOUT,
        || {
            let row = postgres::Client::connect(&server.uri(), postgres::NoTls)
                .and_then(|mut client| client.query_one(query, &[]));
            row.is_ok_and(|row| row.get::<_, &str>(0) == expected)
        },
    );
}

fn prepend(server: &Server, file: &str, line: &str) {
    let path = server.pgdata.join(file);
    fs::write(&path, format!("{line}\n{}", fs::read_to_string(&path).unwrap())).unwrap();
    execute(server, "SELECT pg_reload_conf()");
}

fn wait_until_rejected(server: &Server, database: &str) {
    wait_for(&format!("{} rejects {database}", server.name()), TIMEOUT, || {
        let outcome = postgres::Client::connect(&server.database_uri(database), postgres::NoTls);
        outcome.is_err_and(|error| sql::message(&error).contains("pg_hba.conf rejects"))
    });
}

#[test]
fn every_server_of_a_volume_has_the_settings_of_its_writer() {
    let settings = Settings::default()
        .with(
            "shared_preload_libraries",
            "auto_explain, pg_quorum, pg_stat_statements",
        )
        .with("pg_stat_statements.max", 777)
        .with("shared_buffers", "24MB")
        .with("timezone", "Asia/Tokyo");
    let mut cluster = start("equal-settings", settings);
    prepend(&cluster.server, "pg_hba.conf", "host closed all all reject");
    prepend(&cluster.server, "pg_ident.conf", "staff root postgres");
    execute(
        &cluster.server,
        r#"ALTER SYSTEM SET max_connections = 120; ALTER SYSTEM SET search_path = "it's #\", public"#,
    );
    restart(&cluster.server);
    let expected = configuration(&cluster.server);
    assert!(expected.contains(&("default_text_search_config".into(), "pg_catalog.english".into())));

    let replica = replica(&cluster);
    assert_configuration(&replica, &expected);
    let former = cluster.fail_over_to(replica);
    execute(&cluster.server, "SELECT pg_reload_conf()");
    assert_configuration(&cluster.server, &expected);
    assert_eq!(
        value(&cluster.server, "SELECT count(error) FROM pg_file_settings"),
        "0"
    );
    assert!(value(&cluster.server, "SHOW config_file").ends_with("replica/postgresql.conf"));

    former.kill_everything().unwrap();
    cluster.burn_compute();
    assert_configuration(&started(&cluster, "new", "compute create --force"), &expected);
    let export = started(&cluster, "export", "volume export --auth trust");
    assert_eq!(
        value(
            &export,
            "SELECT to_tsvector('cats') || current_setting('timezone')::tsvector"
        ),
        "'Asia/Tokyo' 'cat':1"
    );
    let clone = quorumctl(&cluster, "volume clone");
    let clone = started(&cluster, "clone", &format!("--volume {clone} compute create"));
    assert_configuration(&clone, &of_copy(expected));
}

#[test]
fn changes_follow_the_writer_and_a_servers_own_settings_win() {
    let mut cluster = start("changed-settings", Settings::default().with("work_mem", "5MB"));
    let (first, second) = (cluster.server.clone(), replica(&cluster));
    execute(
        &second,
        "ALTER SYSTEM SET bytea_output = escape; SELECT pg_reload_conf()",
    );
    execute(
        &first,
        "ALTER SYSTEM SET bytea_output = hex; ALTER SYSTEM SET work_mem = '6MB'; SELECT pg_reload_conf()",
    );
    wait_for_value(&second, "SHOW work_mem", "6MB");
    assert_eq!(value(&second, "SHOW bytea_output"), "escape");
    wait_for_value(&second, DIFFERENCES, "bytea_output");

    cluster.fail_over_to(second.clone());
    execute(&second, "ALTER SYSTEM SET work_mem = '7MB'");
    wait_for_value(&first, "SHOW work_mem", "7MB");
    assert_eq!(value(&first, "SHOW bytea_output"), "hex");
    prepend(&second, "pg_hba.conf", "host closed all all reject");
    wait_until_rejected(&first, "closed");

    // A stopped server gets the changes before it sizes its shared memory.
    first.stop(ShutdownMode::Fast).unwrap();
    execute(
        &second,
        "ALTER SYSTEM RESET work_mem; ALTER SYSTEM SET max_prepared_transactions = 9; SELECT pg_reload_conf()",
    );
    first.start().unwrap();
    assert_eq!(value(&first, "SHOW max_prepared_transactions"), "9");
    for server in [&first, &second] {
        wait_for_value(server, "SHOW work_mem", "5MB");
    }

    // The volume gets the content of files that rules refer to, and nothing that PostgreSQL refuses.
    fs::write(second.pgdata.join("names"), "listed \"two words\"\n").unwrap();
    prepend(&second, "pg_hba.conf", "host @names all all reject");
    wait_until_rejected(&first, "two%20words");
    prepend(&second, "pg_hba.conf", "host all all all nonsense");
    prepend(
        &second,
        "postgresql.conf",
        "work_mem = nonsense\nlock_timeout = 1h",
    );
    wait_for_value(&first, "SHOW lock_timeout", "1h");
    assert!(!quorumctl(&cluster, "--json volume settings").contains("nonsense"));

    let settings = fs::read_to_string(second.pgdata.join("postgresql.conf")).unwrap();
    fs::write(
        second.pgdata.join("postgresql.conf"),
        settings.replace("lock_timeout", "lock_timeot"),
    )
    .unwrap();
    prepend(&second, "pg_ident.conf", "staff root postgres");
    wait_for_value(&first, "SELECT map_name FROM pg_ident_file_mappings", "staff");
    assert!(quorumctl(&cluster, "volume settings").contains("lock_timeout = '1h'"));
    wait_for_value(&second, DIFFERENCES, "bytea_output pg_hba.conf postgresql.conf");
    fs::write(second.pgdata.join("postgresql.conf"), settings).unwrap();

    // Access rules that were edited on a replica are its own.
    prepend(&first, "pg_hba.conf", "host mine all all reject");
    second.trust_loopback().unwrap();
    prepend(&second, "postgresql.conf", "statement_timeout = 1h");
    wait_for_value(&first, "SHOW statement_timeout", "1h");
    wait_until_rejected(&first, "mine");
    wait_for_value(&first, DIFFERENCES, "pg_hba.conf");
}

#[test]
fn a_setting_that_a_machine_cannot_use_does_not_keep_its_server_down() {
    let cluster = start("unusable-settings", Settings::default());
    let replica = replica(&cluster);
    execute(
        &cluster.server,
        "ALTER SYSTEM SET shared_preload_libraries = pg_quorum, absent; ALTER SYSTEM SET shared_buffers = '7TB'",
    );
    replica.stop(ShutdownMode::Fast).unwrap();
    execute(&cluster.server, "ALTER SYSTEM SET work_mem = '9MB'");
    refused_start(&replica);
    replica.start().unwrap();
    wait_for_value(&replica, "SHOW work_mem", "9MB");
    wait_for_value(
        &replica,
        "SELECT string_agg(name, ' ') FROM pg_settings WHERE pending_restart",
        "shared_buffers",
    );
    assert_eq!(
        value(&replica, "SELECT reason FROM quorum.setting_differences"),
        "library \"absent\" is not installed"
    );
}

#[test]
fn settings_survive_a_lost_quorum_and_lost_copies() {
    let mut cluster = start(
        "healed-settings",
        Settings::default().with("pg_quorum.stale_reads_timeout", 0),
    );
    let mut client = cluster.connect();
    sql::execute(&mut client, "ALTER SYSTEM SET work_mem = '8MB'");
    (0..3).for_each(|node| cluster.kill_node(node));
    sql::execute(&mut client, "ALTER SYSTEM SET work_mem = '9MB'");
    assert!(cluster.server_log().contains("only this server has the change"));
    let file = |cluster: &Cluster, node: usize| {
        let segment = members::member_on(cluster, node).unwrap();
        cluster.nodes[node]
            .data()
            .join(format!("segments/{segment}/configuration"))
    };
    fs::write(file(&cluster, 0), "damaged").unwrap();
    cluster.start_node(1);
    wait_for_value(&cluster.server, DIFFERENCES, "");
    cluster.start_node(0);
    let lost = members::member_on(&cluster, 2).unwrap();
    cluster.wipe_node(2);
    members::wait_until_healed(&cluster.server, &[lost]);
    for node in 0..6 {
        wait_for("each member has the change", TIMEOUT, || {
            String::from_utf8_lossy(&fs::read(file(&cluster, node)).unwrap_or_default()).contains("9MB")
        });
    }
}

/// No single run deletes enough rows for an autovacuum.
#[test]
fn dead_rows_add_up_over_runs_in_new_directories() {
    let cluster = start("statistics", Settings::default().with("autovacuum_naptime", "1s"));
    let mut server = cluster.server.clone();
    execute(
        &server,
        "CREATE TABLE t AS SELECT generate_series(1, 900) id; ANALYZE t",
    );
    for run in 1..=3 {
        assert_eq!(
            value(&server, "SELECT pg_stat_get_autovacuum_count('t'::regclass)"),
            "0"
        );
        server.stop(ShutdownMode::Fast).unwrap();
        server = started(&cluster, &format!("run-{run}"), "compute create");
        execute(&server, &format!("DELETE FROM t WHERE id <= {}", run * 90));
    }
    wait_for_value(
        &server,
        "SELECT (pg_stat_get_autovacuum_count('t'::regclass) > 0)::text",
        "true",
    );

    // As on a stock server, a crash resets them.
    server.kill_everything().unwrap();
    server.start().unwrap();
    assert_eq!(
        value(&server, "SELECT pg_stat_get_tuples_deleted('t'::regclass)"),
        "0"
    );
}
