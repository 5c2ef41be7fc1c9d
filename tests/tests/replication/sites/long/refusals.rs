//! What could make sites differ is refused, and what the applier runs has no more rights than at its origin.

use pg_quorum_tests::{sql, wait_for};

use crate::sites::rig::{REFUSED, Rig, TIMEOUT, assert_fails, conninfo};

const SCHEMA: &str = "CREATE TABLE t (id serial PRIMARY KEY, n int); INSERT INTO t (n) VALUES (1); CREATE TABLE loose (n int); INSERT INTO loose VALUES (1)";

#[test]
fn a_deferrable_key_is_refused() {
    let rig = Rig::plain("sites-deferrable");
    let (mut client, conninfo) = (rig.sites[0].connect(), conninfo(&[rig.journal.server.port]));
    sql::execute(&mut client, "CREATE TABLE t (id int UNIQUE DEFERRABLE)");
    assert_eq!(
        sql::value(
            &mut client,
            "SELECT string_agg(concat_ws(': ', object, problem, prevents_sites), '; ') FROM quorum.site_check()"
        ),
        "public.t_id_key: deferrable unique and exclusion constraints: t; public.t: changing or locking rows without a primary key: f"
    );
    assert!(
        assert_fails(
            &mut client,
            &format!("SELECT quorum.site_enable('a', '{conninfo}')"),
            REFUSED
        )
        .contains("t_id_key")
    );
    sql::execute(&mut client, "ALTER TABLE t DROP CONSTRAINT t_id_key");
    rig.enable(&conninfo);
    assert_fails(
        &mut client,
        "ALTER TABLE t ADD PRIMARY KEY (id) DEFERRABLE",
        REFUSED,
    );
    assert_fails(
        &mut client,
        "CREATE TABLE u (r int4range, EXCLUDE USING gist (r WITH &&) INITIALLY DEFERRED)",
        REFUSED,
    );
}

#[test]
fn what_would_stay_at_one_site_is_refused() {
    let rig = Rig::start("sites-refusals", 2, SCHEMA);
    let mut client = rig.sites[0].connect();
    sql::execute(
        &mut client,
        "CREATE TYPE mood AS ENUM ('low'); CREATE TEMP TABLE scratch (n int); INSERT INTO scratch VALUES (1)",
    );
    for statement in [
        "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT 1",
        "BEGIN; PREPARE TRANSACTION 'p'",
        "SELECT pg_advisory_lock(1)",
        "NOTIFY c",
        "SELECT pg_notify('c', '')",
        "SELECT setval('t_id_seq', 9)",
        "SELECT lo_create(0)",
        "UPDATE loose SET n = 2",
        "SELECT FROM loose FOR SHARE",
        "UPDATE pg_class SET relpages = 0 WHERE relname = 't'",
        "INSERT INTO loose SELECT 1 FROM generate_series(1, 2000000)",
        "CREATE TABLE u AS SELECT random()",
        "EXPLAIN ANALYZE SELECT 1 INTO u",
        "CREATE MATERIALIZED VIEW u AS SELECT 1",
        "CREATE UNLOGGED TABLE u ()",
        "ALTER TABLE loose SET UNLOGGED",
        "CREATE TABLE u (c regclass[])",
        "CREATE TABLE u (m mood) PARTITION BY HASH (m)",
        "CREATE TABLE u (n float8) PARTITION BY LIST (n); CREATE TABLE v PARTITION OF u FOR VALUES IN (random())",
        "ALTER TABLE t ADD r float8 DEFAULT random()",
        "ALTER TABLE t ADD r int GENERATED ALWAYS AS IDENTITY",
        "ALTER TABLE t ADD r int DEFAULT 'loose'::regclass::int",
        "ALTER TABLE t ALTER n TYPE bigint USING pg_backend_pid()",
        "CREATE DOMAIN chance AS float8 DEFAULT random(); ALTER TABLE t ADD r chance",
        "CREATE DOMAIN chance AS float8 DEFAULT random(); CREATE TYPE c AS (n int); CREATE TABLE u OF c; INSERT INTO u VALUES (1);
         ALTER TYPE c ADD ATTRIBUTE r chance CASCADE",
        "CREATE TABLE u (); ALTER TABLE u ADD tenant text DEFAULT current_setting('application_name')",
        "CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN GRANT ALL ON t TO PUBLIC; RETURN 1; END';
         ALTER TABLE scratch ADD r int DEFAULT f()",
        "CREATE ROLE o; ALTER TABLE scratch OWNER TO o; GRANT ALL ON t TO o; DROP OWNED BY o",
        "GRANT ALL ON scratch TO PUBLIC",
        "ALTER SEQUENCE t_id_seq INCREMENT 2",
        "CREATE SEQUENCE s CYCLE",
        "CREATE INDEX CONCURRENTLY ON t (n)",
        "CREATE DATABASE other",
        "CREATE SUBSCRIPTION s CONNECTION '' PUBLICATION p WITH (connect = false)",
        "CREATE FUNCTION f() RETURNS int SET work_mem FROM CURRENT RETURN 1",
        "CREATE TABLE u (LIKE scratch)",
        "DROP TABLE scratch, loose",
        "DROP TABLE loose, scratch",
    ] {
        assert_fails(&mut client, statement, REFUSED);
        sql::execute(&mut client, "ROLLBACK");
    }
    assert_fails(
        &mut sql::connect(&rig.sites[0].server.database_uri("template1")),
        "CREATE ROLE r",
        REFUSED,
    );
    sql::execute(
        &mut client,
        "SET pg_quorum.site_local_signals = on; SELECT pg_advisory_xact_lock(1); NOTIFY c",
    );
    sql::execute(
        &mut client,
        "ALTER TABLE scratch ADD r float8 DEFAULT random(); UPDATE scratch SET n = 2; DROP TABLE scratch",
    );
    sql::execute(
        &mut client,
        "CREATE ROLE r IN ROLE pg_monitor; ALTER ROLE r SET role = pg_monitor",
    );
    sql::execute(
        &mut client,
        "TRUNCATE t RESTART IDENTITY; ALTER TABLE t ADD r float8 DEFAULT random()",
    );
    assert_eq!(
        rig.sites
            .iter()
            .map(|site| site.value("INSERT INTO t (n) VALUES (1) RETURNING id"))
            .collect::<Vec<_>>(),
        ["1", "2"]
    );
    rig.assert_equal();
}

#[test]
fn a_temporary_object_does_not_keep_a_site_from_a_migration() {
    let rig = Rig::start("sites-temporary", 2, SCHEMA);
    let mut holder = rig.sites[1].connect();
    sql::execute(&mut holder, "CREATE TEMP VIEW v AS SELECT * FROM loose");
    rig.sites[0].execute("DROP TABLE loose");
    wait_for("the session has ended", TIMEOUT, || {
        holder.batch_execute("SHOW port").is_err()
    });
    rig.assert_equal();
}

#[test]
fn the_applier_has_only_the_owners_rights() {
    let rig = Rig::start(
        "sites-rights",
        2,
        "CREATE ROLE app; CREATE SCHEMA app AUTHORIZATION app",
    );
    rig.sites[0].execute(
        "SET SESSION AUTHORIZATION app;
         CREATE FUNCTION who(step text) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$
         BEGIN
           RAISE WARNING '% runs as %', step, current_user;
           BEGIN PERFORM set_config('role', 'postgres', true); RAISE WARNING 'it has become %', current_user; EXCEPTION WHEN OTHERS THEN END;
           RETURN 1;
         END $$;
         CREATE TABLE t (step text PRIMARY KEY);
         CREATE INDEX ON t (app.who(step));
         INSERT INTO t VALUES ('the index');
         CREATE TABLE u ();
         ALTER TABLE u ADD n int DEFAULT who('the default')",
    );
    assert_eq!(
        rig.sites[1].value("SELECT tableowner FROM pg_tables WHERE tablename = 'u'"),
        "app"
    );
    rig.sites[0].execute("SET SESSION AUTHORIZATION app; ALTER TABLE t ADD n int; CREATE SEQUENCE s OWNED BY t.n; CREATE INDEX ON t (app.who('the planner'))");
    rig.assert_equal();
    rig.sites[1].execute("SELECT quorum.site_disable()");
    let log = std::fs::read_to_string(&rig.sites[1].server.log).expect("read the log");
    assert!(
        log.contains("the index runs as app") && log.contains("the default runs as app"),
        "{log}"
    );
    assert!(
        !log.contains("runs as postgres") && !log.contains("it has become"),
        "{log}"
    );
    let mut client = rig.sites[0].connect();
    sql::execute(&mut client, "SET SESSION AUTHORIZATION app");
    for statement in [
        "SET pg_quorum.site_local_changes = on",
        "SELECT quorum.site_disable()",
        "TABLE quorum_sites.site_state",
    ] {
        assert_fails(&mut client, statement, "42501");
    }
}
