//! The life of a database with sites, from enabling to disabling.

use std::io::Write;

use pg_quorum_tests::sql;

use super::rig::{CONFLICT, REFUSED, Rig, assert_fails};

const SCHEMA: &str = "
    CREATE TYPE mood AS ENUM ('low', 'high');
    CREATE TYPE pair AS (mood mood, note text);
    CREATE TABLE parent (id serial PRIMARY KEY, name text UNIQUE, pairs pair[], long text, twice int GENERATED ALWAYS AS (id * 2) STORED);
    CREATE TABLE child (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, parent int REFERENCES parent ON DELETE CASCADE);
    CREATE TABLE audit (name text, at timestamptz DEFAULT clock_timestamp());
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO audit VALUES (NEW.name); RETURN NEW; END $$;
    CREATE TRIGGER audit AFTER INSERT ON parent FOR EACH ROW EXECUTE FUNCTION audit();
    CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF parts FOR VALUES FROM (0) TO (10);
    CREATE TABLE high PARTITION OF parts DEFAULT;
    ALTER TABLE parent ADD created timestamptz DEFAULT now()";

#[test]
fn each_site_writes_and_reads_what_the_other_has_committed() {
    let rig = Rig::start(
        "sites",
        2,
        "CREATE TABLE early (id serial PRIMARY KEY); INSERT INTO early VALUES (DEFAULT), (DEFAULT)",
    );
    let [mut east, mut west] = [0, 1].map(|site| rig.sites[site].connect());
    sql::execute(&mut west, SCHEMA);
    sql::execute(
        &mut east,
        "INSERT INTO parent (name, pairs) VALUES ('a', ARRAY[('low', 'x')::pair, NULL]); INSERT INTO parts VALUES (1), (2)",
    );
    sql::execute(
        &mut west,
        "BEGIN;
         INSERT INTO parent (name) VALUES ('a'), ('b'), ('c') ON CONFLICT (name) DO UPDATE SET long = (SELECT string_agg(md5(n::text), '') FROM generate_series(1, 999) n);
         SAVEPOINT s; DELETE FROM parent; ROLLBACK TO s;
         INSERT INTO child (parent) SELECT id FROM parent;
         UPDATE parts SET id = 11 WHERE id = 1;
         COMMIT",
    );
    let mut copy = east.copy_in("COPY parts FROM STDIN").expect("COPY");
    copy.write_all(b"3\n13\n").expect("send rows");
    copy.finish().expect("end the COPY");
    sql::execute(
        &mut east,
        "DELETE FROM parent WHERE name = 'b'; ALTER TABLE parent ADD since timestamptz DEFAULT now(); INSERT INTO early VALUES (DEFAULT)",
    );
    sql::execute(&mut west, "INSERT INTO early VALUES (DEFAULT)");
    let counts = "SELECT concat_ws(' ', (SELECT count(*) FROM child), (SELECT count(*) FROM audit), (SELECT count(*) FROM high), (SELECT array_agg(id ORDER BY id) FROM early))";
    for client in [&mut east, &mut west] {
        assert_eq!(sql::value(client, counts), "2 3 2 {1,2,9,10}");
    }

    sql::execute(
        &mut east,
        "BEGIN; UPDATE parent SET long = 'east' WHERE name = 'a'",
    );
    sql::execute(&mut west, "UPDATE parent SET long = 'west' WHERE name = 'a'");
    assert_fails(&mut east, "COMMIT", CONFLICT);
    assert_eq!(
        sql::value(&mut east, "SELECT long FROM parent WHERE name = 'a'"),
        "west"
    );
    assert_fails(&mut east, "DELETE FROM audit", REFUSED);
    rig.assert_equal();

    sql::execute(&mut west, "SELECT quorum.site_disable()");
    assert_eq!(
        sql::value(
            &mut east,
            "SELECT string_agg(name || ' ' || state, ', ') FROM quorum.site_list()"
        ),
        "site-0 connected"
    );
    sql::execute(&mut east, "SELECT quorum.site_disable()");
    rig.journal.stop();
    sql::execute(
        &mut east,
        "DELETE FROM audit; INSERT INTO early VALUES (DEFAULT), (DEFAULT)",
    );
    assert_eq!(sql::value(&mut east, counts), "2 0 2 {1,2,9,10,11,12}");
    assert_eq!(sql::value(&mut west, counts), "2 3 2 {1,2,9,10}");
}
