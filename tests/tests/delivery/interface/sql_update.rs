//! `ALTER EXTENSION pg_quorum UPDATE` from both forms of 0.1.0, and their objects before it is run.

use std::collections::BTreeSet;

use deployment::workspace_root;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::replica::wait_until;
use pg_quorum_tests::sql::{self, execute, value};
use postgres::Client;

use super::build::{Build, extension_directory, install};
use super::catalogs::lines;
use super::releases::first_script;

const UPDATE: &str = "ALTER EXTENSION pg_quorum UPDATE";
/// The databases with 0.1.0 as of 78f68d1 and aa0334b.
const FORMS: [&str; 2] = ["earlier", "later"];

/// Starts a server with the databases of [`FORMS`], and a new installation in `postgres`.
fn start(name: &str) -> Cluster {
    let mut cluster = Build::current().cluster(name);
    for node in 0..cluster.nodes.len() {
        cluster.start_node(node);
    }
    cluster.make_cluster();
    cluster.start_server();
    let scripts = [first_script(), workspace_root().join("sql/pg_quorum--0.1.0.sql")];
    for (form, script) in FORMS.into_iter().zip(scripts) {
        install(
            &script,
            &extension_directory(&cluster).join("pg_quorum--0.1.0.sql"),
        );
        execute(&mut cluster.connect(), &format!("CREATE DATABASE {form}"));
        execute(
            &mut connect(&cluster, form),
            "CREATE EXTENSION pg_quorum VERSION '0.1.0'",
        );
    }
    assert_eq!(
        value(
            &mut connect(&cluster, "earlier"),
            "SELECT to_regclass('quorum.archive')"
        ),
        ""
    );
    execute(&mut cluster.connect(), "CREATE EXTENSION pg_quorum");
    cluster
}

fn connect(cluster: &Cluster, database: &str) -> Client {
    sql::connect(&cluster.server.database_uri(database))
}

#[track_caller]
fn assert_same_extension(one: &mut Client, other: &mut Client) {
    let [one, other] =
        [one, other].map(|client| BTreeSet::from_iter(lines(client, include_str!("describe.sql"))));
    assert!(one.contains("member view quorum.stat"));
    assert_eq!(
        Vec::from_iter(one.difference(&other)),
        Vec::from_iter(other.difference(&one))
    );
}

fn assert_objects_work(client: &mut Client) {
    wait_until(
        client,
        "SELECT count(*) = 6 FROM quorum.segments WHERE state = 'streaming' AND scl > '0/0'",
    );
    wait_until(
        client,
        "SELECT state = 'running' AND has_quorum AND epoch > 0 FROM quorum.volume",
    );
    wait_until(
        client,
        "SELECT wal_bytes_shipped > 0 AND commit_waits > 0 FROM quorum.stat",
    );
    for view in lines(
        client,
        "SELECT viewname::text FROM pg_views WHERE schemaname = 'quorum'",
    ) {
        execute(client, &format!("TABLE quorum.{view}"));
    }
    for claim in [
        // A counter that the library has renamed would be null.
        "s IS NOT NULL FROM quorum.stat s",
        "cached > 0 AND hits + misses > 0 FROM quorum.cache",
        "samples > 0 FROM quorum.latency WHERE name = 'commit_wait'",
        "quorum.wait_for_lsn(quorum.durable_lsn())",
        "NOT quorum.wait_for_lsn('FFFFFFFF/0', '1 ms')",
        "quorum.drop_cache('pg_proc') >= 0",
        "quorum.prewarm('pg_proc') >= 0",
    ] {
        assert_eq!(value(client, &format!("SELECT {claim}")), "t", "{claim}");
    }
}

#[test]
fn both_forms_work_and_are_updated_to_a_new_installation() {
    let cluster = start("update");
    for form in FORMS {
        let client = &mut connect(&cluster, form);
        assert_objects_work(client);
        let path = value(client, "SHOW search_path");
        assert_eq!(value(client, &format!("{UPDATE}; SHOW search_path")), path);
        assert_same_extension(client, &mut cluster.connect());
        assert_objects_work(client);
        // This fails if the update has left anything outside the extension.
        execute(client, "DROP EXTENSION pg_quorum; DROP SCHEMA quorum");
    }
}

#[test]
fn privileges_options_and_comments_of_users_survive_the_update() {
    const CHANGES: &str = "
        ALTER VIEW quorum.stat OWNER TO \"The Owner\";
        REVOKE SELECT ON quorum.stat, quorum.cache FROM pg_monitor;
        REVOKE EXECUTE ON FUNCTION quorum.prewarm FROM PUBLIC;
        GRANT EXECUTE ON FUNCTION quorum.counters, quorum.latencies TO PUBLIC;
        GRANT SELECT ON quorum.stat, quorum.cache, quorum.volume TO lead WITH GRANT OPTION;
        SET ROLE lead;
        GRANT SELECT (bytes_sent) ON quorum.stat TO reader;
        RESET ROLE;
        ALTER VIEW quorum.stat SET (security_barrier);
        ALTER VIEW quorum.cache SET (security_invoker);
        ALTER VIEW quorum.volume SET (security_barrier, security_invoker);
        COMMENT ON VIEW quorum.stat IS 'for the dashboard';
        COMMENT ON COLUMN quorum.stat.page_errors IS 'raises an alert';
        COMMENT ON FUNCTION quorum.prewarm IS 'ask first';
        -- SECURITY LABEL needs a provider's library.
        INSERT INTO pg_seclabel VALUES ('quorum.stat'::regclass, 'pg_class'::regclass, 0, 'provider', 'secret')";
    let cluster = start("update-grants");
    let new = &mut cluster.connect();
    execute(
        new,
        "CREATE ROLE \"The Owner\"; CREATE ROLE lead; CREATE ROLE reader",
    );
    execute(new, CHANGES);
    for form in FORMS {
        let client = &mut connect(&cluster, form);
        execute(client, CHANGES);
        execute(client, UPDATE);
        assert_same_extension(client, new);
        let dump = run(&cluster, "pg_dump", form, &[]).0;
        assert!(
            dump.contains("GRANT SELECT(bytes_sent) ON TABLE quorum.stat TO reader"),
            "{dump}"
        );
        assert!(
            dump.contains("REVOKE SELECT ON TABLE quorum.stat FROM pg_monitor"),
            "{dump}"
        );
        execute(client, "SET ROLE reader; SELECT bytes_sent FROM quorum.stat");
        assert_refused(client, "SELECT bulk_rests FROM quorum.stat", "permission denied");
    }
}

#[test]
fn objects_of_users_keep_their_meaning_after_the_update_and_a_dump() {
    const OBJECTS: &str = "
        CREATE VIEW everything AS TABLE quorum.stat;
        CREATE VIEW by_position AS SELECT fifth, to_json(s) AS whole FROM quorum.stat s (a, b, c, d, fifth);
        CREATE VIEW overview AS SELECT hits + misses AS reads, has_quorum FROM quorum.cache, quorum.volume;
        CREATE MATERIALIZED VIEW baseline AS TABLE quorum.stat;
        CREATE TABLE history AS SELECT s FROM quorum.stat s;
        CREATE FUNCTION sent() RETURNS bigint RETURN (SELECT bytes_sent FROM quorum.stat)";
    const MEANING: &str = "
        SELECT (ARRAY(SELECT json_object_keys(whole) FROM by_position), (SELECT to_json(s) FROM history))::text";
    const ARE_LIVE: &str = "
        SELECT e.bytes_sent > (s).bytes_sent AND sent() >= b.bytes_sent AND reads > 0 AND has_quorum
          FROM everything e, history, baseline b, overview";
    let cluster = start("update-views");
    assert_unsafe_updates_are_refused(&mut connect(&cluster, "earlier"));
    for form in FORMS {
        let client = &mut connect(&cluster, form);
        execute(client, OBJECTS);
        let meaning = value(client, MEANING);
        let warnings = run(&cluster, "psql", form, &["--no-psqlrc", "--command", UPDATE]).1;
        assert_eq!(
            warnings.contains("view public.everything"),
            form == "earlier",
            "{warnings}"
        );

        let (copy, dump) = (format!("{form}_copy"), cluster.layout.root.join("dump"));
        let dump = dump.to_str().unwrap();
        execute(client, &format!("CREATE DATABASE {copy}"));
        run(&cluster, "pg_dump", form, &["--format=custom", "--file", dump]);
        run(&cluster, "pg_restore", &copy, &[dump]);
        for client in [client, &mut connect(&cluster, &copy)] {
            assert_same_extension(client, &mut cluster.connect());
            assert_eq!(value(client, MEANING), meaning);
            wait_until(client, ARE_LIVE);
        }
    }
}

/// Each change is rolled back together with the update that it prevents.
fn assert_unsafe_updates_are_refused(client: &mut Client) {
    for (change, reason) in [
        (
            "CREATE FUNCTION sample() RETURNS quorum.stat LANGUAGE sql AS 'TABLE quorum.stat'",
            "take or return it: public.sample()",
        ),
        (
            "CREATE VIEW quorum.replicas AS SELECT 1",
            "\"replicas\" already exists",
        ),
        (
            "ALTER VIEW quorum.stat RENAME bytes_sent TO sent",
            "columns that the extension did not create",
        ),
    ] {
        assert_refused(client, &format!("{change}; {UPDATE}"), reason);
    }
}

#[track_caller]
fn assert_refused(client: &mut Client, statements: &str, reason: &str) {
    let message = sql::message(&client.batch_execute(statements).unwrap_err());
    assert!(message.contains(reason), "{message}");
}

/// Runs a client program of PostgreSQL, and returns its standard output and standard error.
fn run(cluster: &Cluster, program: &str, database: &str, arguments: &[&str]) -> (String, String) {
    let server = &cluster.server;
    let mut command = server.account.command(server.binaries.postgres(program));
    let output = command
        .args(["--dbname", &server.database_uri(database)])
        .args(arguments)
        .output()
        .unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(output.status.success(), "{program}: {stderr}");
    (stdout, stderr)
}
