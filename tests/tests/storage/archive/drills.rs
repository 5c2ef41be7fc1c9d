//! Drills of unusual databases, and drills that are interrupted.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use deployment::{Signal, kill};

use crate::archive::archived::{Archived, entries, execute, folder};

#[test]
fn the_settings_of_a_database_do_not_fail_a_drill() {
    let folder = folder();
    let archived = Archived::start("drill-settings", &folder.path().to_string_lossy(), "");
    execute(
        &archived.cluster.server,
        "CREATE ROLE app;
         ALTER DATABASE template1 SET default_transaction_read_only = on;
         ALTER DATABASE template1 SET statement_timeout = 1;
         ALTER DATABASE template1 SET idle_session_timeout = 1;
         ALTER DATABASE template1 SET session_preload_libraries = absent;
         ALTER ROLE postgres IN DATABASE template1 SET role = app;
         CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''no DDL''; END';
         CREATE EVENT TRIGGER frozen ON ddl_command_start EXECUTE FUNCTION refuse()",
    );
    archived.wait_until_archived();
    archived.run(&archived.drill());
}

#[test]
fn an_interrupted_drill_leaves_nothing_or_the_next_one_clears_it() {
    let folder = folder();
    let archived = Archived::start("drill-ended", &folder.path().to_string_lossy(), "");
    let Archived { cluster, .. } = &archived;
    let files = || {
        let mut paths = [cluster.layout.pki(), cluster.layout.computes()]
            .map(|dir| entries(&dir))
            .concat();
        paths.extend(entries(&cluster.layout.sockets().join("pg_quorum/restores")));
        for node in &cluster.nodes {
            paths.extend(node.segment_dirs());
            paths.extend(entries(&node.data().join("restoring")));
        }
        paths
    };
    let interrupt = |words: &str, signal| {
        let mut drill = archived
            .command(&archived.drill())
            .stderr(Stdio::piped())
            .spawn()
            .expect("run quorumctl");
        let mut lines = BufReader::new(drill.stderr.take().expect("a pipe"))
            .lines()
            .map_while(Result::ok)
            .inspect(|line| println!("{line}"));
        assert!(lines.any(|line| line.contains(words)));
        kill(drill.id(), signal);
        lines.for_each(drop);
        assert!(!drill.wait().expect("wait").success());
    };
    let before = files();
    interrupt("restoring up to", Signal::TERM);
    assert_eq!(files(), before);
    interrupt("running pg_amcheck", Signal::KILL);
    assert_ne!(files(), before);
    // A volume cannot be deleted while its server runs.
    interrupt("running pg_amcheck", Signal::TERM);
    assert_eq!(files(), before);
}
