//! Imports, exports and locales.

use std::process::Command;

use api::{Access, Awaited, Operation, OperationState};
use deployment::{Binaries, capture};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::service::{Service, TIMEOUT, connect};
use pg_quorum_tests::stock::Stock;
use pg_quorum_tests::{sql, wait_for};

use super::operations::{assert_refused, await_volumes, names};

/// All that logical replication does not carry by itself.
const CONTENT: &str = r#"
    CREATE EXTENSION pg_trgm;
    CREATE TABLE "odd ""name" (id serial PRIMARY KEY, body json, ratio float8);
    INSERT INTO "odd ""name" (body, ratio) VALUES ('{"a": "é"}', 1.0 / 3);
    CREATE TABLE keyless (body json);
    CREATE UNLOGGED TABLE scratch (n int PRIMARY KEY);
    CREATE TABLE parted (n int PRIMARY KEY) PARTITION BY RANGE (n);
    CREATE TABLE part PARTITION OF parted DEFAULT;
    CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM parted;
    INSERT INTO keyless VALUES ('1'), ('2');
    SELECT lo_from_bytea(4711, 'first'), lo_from_bytea(4712, 'gone');"#;
const LATER: &str = r#"
    INSERT INTO "odd ""name" (body) VALUES ('2');
    DELETE FROM keyless WHERE body::text = '1';
    INSERT INTO scratch VALUES (7);
    INSERT INTO parted VALUES (1);
    REFRESH MATERIALIZED VIEW counted;
    SELECT lo_put(4711, 0, 'later'), lo_unlink(4712);"#;
const SUMMARY: &str = r#"SELECT concat_ws('|', (SELECT string_agg(t::text, ',' ORDER BY id) FROM "odd ""name" t),
    (SELECT string_agg(body::text, ',') FROM keyless), (SELECT count(*) FROM parted), (TABLE counted),
    (SELECT string_agg(lo_get(oid)::text, ',' ORDER BY oid) FROM pg_largeobject_metadata),
    (SELECT sum(last_value) FROM pg_sequences), 'a' <-> 'b')"#;

fn source(service: &Service) -> (Stock, String) {
    let stock = Stock::start(service, "source", Binaries::locate().major);
    let uri = stock.add_tenant("tenant", "REPLICATION");
    sql::execute(&mut sql::connect(&uri), CONTENT);
    (stock, uri)
}

fn follow(service: &Service, uri: &str) -> Operation {
    let operation: Operation =
        service.database(&["import", "shop", "--from", uri, "--follow", "--allow=127.0.0.1"]);
    assert_eq!(operation.awaits, Some(Awaited::Cutover));
    operation
}

/// Checks the files that outlast an import, which include the volumes' WAL and records.
fn assert_password_is_nowhere(service: &Service) {
    let mut search = Command::new("grep");
    search.args([
        "-rlF",
        "--exclude-dir=source",
        "--exclude-dir=target",
        "--exclude-dir=bin",
        "-e",
        "s3cr",
    ]);
    let found = search.arg(service.directory()).output().unwrap().stdout;
    assert_eq!(String::from_utf8_lossy(&found), "");
}

#[test]
fn an_import_is_equal_or_names_the_difference() {
    let service = Service::start("import");
    let (stock, uri) = source(&service);
    let mut admin = stock.connect("tenant");
    sql::execute(
        &mut admin,
        "CREATE ROLE readers; GRANT SELECT ON keyless TO readers; ALTER DATABASE tenant SET search_path = public, \"a b\"",
    );
    let mut ledger = Ledger::prepare_at(&stock.0.binaries, &uri, 1);
    let load = ledger.start_at(&uri, 2);
    load.throttle(std::time::Duration::from_millis(10));

    let following = follow(&service, &uri);
    let shown = serde_json::to_string(&following).unwrap();
    assert!(
        shown.contains("public.pgbench_history") && !shown.contains("s3cr"),
        "{shown}"
    );
    load.wait_for_progress(20, TIMEOUT);
    let shop: Access = service.database(&["uri", "shop"]);
    assert!(service.try_psql(&shop.uri, "SELECT").is_err());
    assert_refused(&service, &["cutover", "shop"], "still has sessions");
    assert_refused(
        &service,
        &["cutover", "shop", "--ignore-sessions"],
        "may still be written to",
    );
    ledger.finish(load);
    sql::execute(&mut sql::connect(&uri), LATER);
    sql::execute(
        &mut admin,
        "CREATE TABLE forgotten (); ALTER TABLE forgotten OWNER TO tenant; ALTER TABLE scratch ADD note text",
    );
    assert_refused(
        &service,
        &["cutover", "shop", "--ignore-sessions"],
        "+ CREATE TABLE public.forgotten, + CREATE UNLOGGED TABLE public.scratch … note text",
    );
    sql::execute(&mut admin, "DROP TABLE forgotten; ALTER TABLE scratch DROP note");
    let expected = sql::value(&mut admin, SUMMARY);
    drop(admin);
    service.run(&["cutover", "shop"]);

    ledger.check(&mut connect(&shop.uri));
    assert_eq!(service.psql(&shop.uri, SUMMARY), expected);
    let facts = "SELECT (TABLE scratch), current_setting('search_path'), has_table_privilege('readers', 'keyless', 'SELECT'),
        (SELECT tableowner FROM pg_tables WHERE tablename = 'ledger'), (SELECT count(*) FROM pg_subscription), (SELECT count(*) FROM pg_publication)";
    assert_eq!(service.psql(&shop.uri, facts), "7|public, \"a b\"|t|tenant|0|0");
    assert_eq!(service.show("shop").policy.allowed_networks.len(), 1);
    assert_eq!(stock.replication("tenant"), "0");

    let target = Stock::start(&service, "target", Binaries::locate().major);
    let out = target.add_tenant("home", "CREATEROLE");
    service.psql(&shop.uri, "CREATE EXTENSION pg_quorum");
    service.run(&["export", "shop", "--to", &out]);
    ledger.check(&mut sql::connect(&out));
    assert_eq!(sql::value(&mut sql::connect(&out), SUMMARY), expected);
    assert_refused(&service, &["export", "shop", "--to", &out], "is not empty");
    await_volumes(&service, 1);
    assert_password_is_nowhere(&service);
}

#[test]
fn the_roles_of_another_server_do_not_lock_the_supervisor_out() {
    let service = Service::start("imported-roles");
    let shop = service.create("shop", &[]);
    for command in ["NOSUPERUSER", "NOLOGIN", "RENAME TO other"] {
        assert!(
            service
                .try_psql(&shop.uri, &format!("ALTER ROLE postgres {command}"))
                .is_err()
        );
    }
    service.psql(
        &shop.uri,
        "CREATE ROLE weak; ALTER ROLE postgres SET role = weak; ALTER ROLE app NOSUPERUSER NOCREATEROLE",
    );
    service.run(&["stop", "shop"]);
    service.run(&["start", "shop"]);
    service.run(&["set", "shop", "work_mem=9MB"]);
    let renewed: Access = service.database(&["reset-password", "shop"]);
    assert_eq!(service.psql(&renewed.uri, "SHOW is_superuser"), "on");
}

mod long {
    use super::*;

    #[test]
    fn a_canceled_import_leaves_nothing_at_the_source() {
        let service = Service::start("import-canceled");
        let (stock, uri) = source(&service);
        let mut command = service.quorumctl();
        let mut client = command
            .args(["database", "import", "shop", "--follow", "--from", &uri])
            .spawn()
            .unwrap();
        wait_for("the slot", TIMEOUT, || stock.replication("tenant") == "2");
        let arguments = std::fs::read_to_string(format!("/proc/{}/cmdline", client.id())).unwrap();
        assert!(
            arguments.contains("tenant@") && !arguments.contains("s3cr"),
            "{arguments}"
        );
        assert!(client.wait().unwrap().success());
        assert_refused(&service, &["create", "shop"], "is running");
        for change in [
            "ALTER TABLE parted ADD x int",
            "INSERT INTO parted VALUES (1, 1)",
            "ALTER TABLE parted DROP x",
        ] {
            sql::execute(&mut sql::connect(&uri), change);
        }
        assert_refused(
            &service,
            &["cutover", "shop", "--ignore-sessions"],
            "cannot be applied",
        );
        // Neither the supervisor's memory nor the compute's files are needed for it.
        service.supervisor.discard().unwrap();
        std::fs::remove_dir_all(service.supervisor.process().data).unwrap();
        service.start_supervisor();
        let canceled: Operation = service.database(&["cancel", "shop"]);
        assert_eq!(canceled.state, OperationState::Canceled);
        assert_eq!(stock.replication("tenant"), "0");
        service.create("shop", &[]);
        await_volumes(&service, 1);
    }

    #[test]
    fn an_import_follows_on_after_its_compute_is_killed_and_finds_a_changed_row() {
        let service = Service::start("import-kills");
        let (stock, uri) = source(&service);
        follow(&service, &uri);
        let next = names(&service)
            .into_iter()
            .find(|name| name.contains("-next-"))
            .unwrap();
        service.kill_writer(&next);
        sql::execute(&mut sql::connect(&uri), LATER);
        service.kill_supervisor();
        service.start_supervisor();
        // One update is not published, and the schema is the same afterwards.
        let hidden = "UPDATE pg_publication SET pubupdate = false";
        let mut admin = stock.connect("tenant");
        sql::execute(&mut admin, hidden);
        sql::execute(&mut admin, "UPDATE part SET n = 2");
        sql::execute(&mut admin, "UPDATE pg_publication SET pubupdate = true");
        wait_for("the comparison", TIMEOUT, || {
            service
                .refused(&["cutover", "shop", "--ignore-sessions"])
                .contains("public.part (1 rows there, 1 here)")
        });
        sql::execute(&mut admin, "TRUNCATE part; REFRESH MATERIALIZED VIEW counted");
        let expected = sql::value(&mut admin, SUMMARY);
        service.run(&["cutover", "shop", "--ignore-sessions"]);
        assert_eq!(
            service.psql(&service.database::<Access>(&["uri", "shop"]).uri, SUMMARY),
            expected
        );
    }

    #[test]
    fn a_check_names_what_cannot_move_and_changes_nothing() {
        let service = Service::start("import-check");
        let (stock, uri) = source(&service);
        let mut admin = stock.connect("tenant");
        let check = |flags: &[&str]| {
            service
                .try_database::<Operation>(&[&["import", "shop", "--check", "--from", &uri], flags].concat())
        };
        assert!(
            check(&["--follow"])
                .unwrap()
                .notes
                .concat()
                .contains("public.keyless")
        );
        sql::execute(
            &mut admin,
            "CREATE TABLE secret (n int PRIMARY KEY); CREATE EXTENSION citext; UPDATE pg_extension SET extname = 'vendor' WHERE extname = 'citext'",
        );
        let refusal = check(&["--follow"]).unwrap_err();
        for words in [
            "cannot read all of public.secret",
            "--exclude-extension vendor",
            "owners of public.secret",
        ] {
            assert!(refusal.contains(words), "{refusal}");
        }
        sql::execute(&mut admin, "DROP TABLE secret; ALTER ROLE tenant NOREPLICATION");
        assert!(
            check(&["--follow", "--exclude-extension=vendor"])
                .unwrap_err()
                .contains("may replicate")
        );
        let wrong = uri.replace("s3cr", "s3cr-wrong");
        let refusal = service.refused(&["import", "shop", "--from", &wrong]);
        assert!(
            refusal.contains("password authentication failed")
                && !refusal.contains("s3cr")
                && !refusal.contains("pgpass"),
            "{refusal}"
        );
        let list = capture(service.quorumctl().args(["database", "list"])).unwrap();
        assert!(list.contains("import failed"), "{list}");
        assert_eq!(stock.replication("tenant"), "0");

        service.run(&[
            "import",
            "shop",
            "--from",
            &uri,
            "--exclude-extension=vendor",
            "--locale=C",
            "--encoding=LATIN1",
        ]);
        let shop: Access = service.database(&["uri", "shop"]);
        assert_eq!(
            service.psql(
                &shop.uri,
                "SELECT current_setting('server_encoding'), octet_length(body->>'a') FROM \"odd \"\"name\""
            ),
            "LATIN1|1"
        );
        await_volumes(&service, 1);
        assert_refused(
            &service,
            &["create", "other", "--locale=xx_XX.UTF-8"],
            "invalid locale",
        );
        assert_eq!(names(&service), ["shop"]);
    }

    mod needs_icu {
        use super::*;

        #[test]
        fn a_known_locale_orders_texts_and_an_unknown_one_is_refused() {
            let service = Service::start("icu-locales");
            let shop = service.create("shop", &["--locale=icu:sv-SE"]);
            assert_eq!(service.psql(&shop.uri, "SELECT 'z' < 'ä', 'a' < 'B'"), "t|t");
            assert_refused(
                &service,
                &["create", "other", "--locale=icu:xx-DE"],
                "invalid locale",
            );
            assert_eq!(names(&service), ["shop"]);
        }
    }

    #[test]
    fn dumps_of_each_format_replace_the_data_and_keep_the_uri() {
        let service = Service::start("import-dumps");
        let (stock, _) = source(&service);
        let mut admin = stock.connect("tenant");
        sql::execute(
            &mut admin,
            "CREATE TABLE noise AS SELECT md5(n::text) FROM generate_series(1, 100000) n",
        );
        let expected = sql::value(&mut admin, SUMMARY);
        let shop = service.create("shop", &[]);
        service.run(&["set", "shop", "work_mem=7MB"]);
        let file = service.directory().join("dump");
        let import = [
            "import",
            "shop",
            "--yes",
            "--keep=0",
            "--from",
            file.to_str().unwrap(),
        ];
        let dump = |program: &str, flag: &str| {
            let mut dump = service.client(program);
            capture(
                dump.args([flag, "--dbname", &stock.0.database_uri("tenant"), "--file"])
                    .arg(&file),
            )
            .unwrap();
        };
        let assert_loaded = |uri: &str| {
            assert_eq!(service.psql(uri, SUMMARY), expected);
            assert_eq!(
                service.psql(uri, "SELECT count(*), current_setting('work_mem') FROM noise"),
                "100000|7MB"
            );
        };
        for flag in ["--format=custom", "--compress=1", "--format=plain"] {
            dump("pg_dump", flag);
            service.run(&import);
            assert_loaded(&shop.uri);
        }
        let whole = std::fs::read(&file).unwrap();
        std::fs::write(&file, &whole[..whole.len() / 2]).unwrap();
        assert_refused(&service, &import, "its end is missing");
        assert_refused(&service, &["import", "shop", "--from", import[5]], "--yes");

        assert_refused(&service, &["export", "shop", "--to", import[5]], "exists");
        std::fs::remove_file(&file).unwrap();
        service.run(&["export", "shop", "--to", import[5]]);
        service.run(&import);
        assert_loaded(&shop.uri);

        dump("pg_dumpall", "--no-sync");
        let script = std::fs::read_to_string(&file).unwrap();
        std::fs::write(
            &file,
            script.replace("postgres WITH SUPERUSER", "postgres WITH NOSUPERUSER"),
        )
        .unwrap();
        service.run(&import);
        assert_loaded(&shop.uri.replace("/app?", "/tenant?"));
        await_volumes(&service, 1);
    }
}
