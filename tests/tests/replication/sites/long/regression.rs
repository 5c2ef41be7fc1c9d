//! PostgreSQL's own regression scripts as the widest available sample of what users may run.

use std::collections::BTreeMap;
use std::process::Command;

use deployment::{PostgresSource, capture};
use pg_quorum_tests::sql;

use crate::sites::rig::{Database, Rig};

/// Returns the schema and the roles as `pg_dumpall` prints them, without what is a site's own.
fn dump(site: &Database) -> Vec<String> {
    let mut command = Command::new(site.server.binaries.postgres("pg_dumpall"));
    let dump = capture(command.args(["--schema-only", "--no-role-passwords", "-d", &site.server.uri()]))
        .expect("pg_dumpall");
    let is_own = |line: &str| {
        ["pg_quorum.site_volume", "restrict ", " CLUSTER ON "]
            .iter()
            .any(|words| line.contains(words))
    };
    dump.lines()
        .filter(|line| !line.is_empty() && !is_own(line))
        .map(str::to_owned)
        .collect()
}

/// A row of `probes` has a table's checksum at its origin. Its index makes each site compute that again, in the journal's order.
const PROBES: &str = "
    CREATE SCHEMA probe; GRANT USAGE ON SCHEMA probe TO PUBLIC;
    CREATE FUNCTION probe.checksum(name text) RETURNS text SECURITY DEFINER RETURN quorum_sites.site_checksum(name::regclass);
    CREATE FUNCTION probe.compare(name text, checksum text) RETURNS boolean LANGUAGE plpgsql IMMUTABLE AS $$
    BEGIN
      ASSERT probe.checksum(name) IS NOT DISTINCT FROM checksum, name || ' differs';
      RETURN true;
    END $$;
    CREATE TABLE probe.probes (name text, checksum text); GRANT INSERT ON probe.probes TO PUBLIC;
    CREATE INDEX ON probe.probes (probe.compare(name, checksum));
    CREATE VIEW probe.new_tables AS SELECT format('%I.%I', nspname, relname) AS name FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
      WHERE relkind = 'r' AND relpersistence = 'p' AND nspname !~ '^(probe|quorum)'
        AND c.oid > current_setting('probe.oldest')::oid AND pg_relation_size(c.oid) BETWEEN 1 AND 200000;
    GRANT SELECT ON probe.new_tables TO PUBLIC";
const PROBE: &[u8] = b"INSERT INTO probe.probes SELECT name, probe.checksum(name) FROM probe.new_tables;\n";

/// Adds a probe before each run of statements that drop rows. Scripts drop most of what they create.
fn with_probes(script: &[u8]) -> Vec<u8> {
    let (mut probed, mut was_dropping) = (Vec::new(), false);
    for line in script.split_inclusive(|byte| *byte == b'\n') {
        let lower = line.to_ascii_lowercase();
        let is_dropping = ["drop table ", "drop schema ", "drop owned ", "truncate "]
            .iter()
            .any(|start| lower.starts_with(start.as_bytes()));
        if is_dropping && !was_dropping {
            probed.extend(PROBE);
        }
        was_dropping = is_dropping;
        probed.extend(line);
    }
    probed
}

/// Each script runs at one site, and whatever of it is not refused must reach the other.
#[test]
fn each_regression_script_is_refused_or_leaves_equal_sites() {
    let rig = Rig::start("sites-regression", 2, PROBES);
    let (server, directory) = (&rig.sites[0].server, rig.cluster.layout.root.join("regress"));
    let source = PostgresSource::prepared(&server.binaries).expect("the server's source package");
    server
        .account
        .create_dir(&directory.join("results"))
        .expect("make the tests' directory");
    for (from, name) in [(source.regress(), "input"), (source.libraries(), "libraries")] {
        capture(Command::new("cp").arg("-r").arg(from).arg(directory.join(name))).expect("copy the tests");
    }
    let schedule =
        std::fs::read_to_string(directory.join("input/parallel_schedule")).expect("read the schedule");
    let scripts = Vec::from_iter(
        schedule
            .lines()
            .filter_map(|line| line.strip_prefix("test: "))
            .flat_map(str::split_whitespace),
    );
    // The sites' OIDs must not agree by chance.
    rig.sites[1].execute("CREATE TEMP TABLE shift (a text PRIMARY KEY)");
    let (mut refusals, mut errors) = (BTreeMap::<String, usize>::new(), 0);
    for script in &scripts {
        let path = directory.join(format!("input/sql/{script}.sql"));
        std::fs::write(
            &path,
            with_probes(&std::fs::read(&path).expect("read the script")),
        )
        .expect("write the script");
        let oldest = rig.sites[0].value("SELECT max(oid) FROM pg_class");
        let mut psql = server.account.command(server.binaries.postgres("psql"));
        psql.current_dir(&directory)
            .env("PG_ABS_SRCDIR", directory.join("input"))
            .env("PG_ABS_BUILDDIR", &directory)
            .env("PG_LIBDIR", directory.join("libraries"))
            .env("PG_DLSUFFIX", ".so")
            .env("PGTZ", "America/Los_Angeles")
            .env("PGDATESTYLE", "Postgres, MDY")
            .env(
                "PGOPTIONS",
                format!("-c intervalstyle=postgres_verbose -c probe.oldest={oldest}"),
            )
            .args(["-X", "-q", "-o", "/dev/null", "-d", &server.uri(), "-f"])
            .arg(&path);
        let output = psql.output().expect("run psql");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            !said.contains("connection to server was lost"),
            "{script}: {said}"
        );
        for line in said.lines().filter(|line| line.contains("ERROR:")) {
            errors += 1;
            if let Some((_, what)) = line.split_once("a database with sites does not support ") {
                *refusals
                    .entry(what.split('"').next().unwrap_or(what).to_owned())
                    .or_default() += 1;
            }
        }
        let checksums = "SELECT string_agg(object || ' ' || checksum, E'\\n' ORDER BY object) FROM quorum.site_checksums()";
        let [one, other] = [0, 1].map(|site| rig.sites[site].value(checksums));
        let different = Vec::from_iter(one.lines().zip(other.lines()).filter(|(one, other)| one != other));
        assert!(one == other, "after {script}: {different:?}");
    }
    let [one, other] = [0, 1].map(|site| dump(&rig.sites[site]));
    assert_eq!(one.iter().zip(&other).find(|(one, other)| one != other), None);
    assert_eq!(one.len(), other.len());
    rig.assert_equal();
    let tables = sql::value(
        &mut rig.sites[1].connect(),
        "SELECT count(*) FROM quorum.site_checksums()",
    );
    println!(
        "{} scripts, {errors} errors, {tables} checksums, {} lines of schema; refused: {refusals:#?}",
        scripts.len(),
        one.len()
    );
    let probes = rig.sites[1]
        .value("SELECT count(*) FROM probe.probes")
        .parse::<u32>()
        .expect("a number");
    println!("{probes} tables were compared before a DROP or a TRUNCATE");
    assert!(probes > 1000);
    assert_eq!(rig.sites[1].value("SELECT count(*) FROM tenk1"), "10000");
}
