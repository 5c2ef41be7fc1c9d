//! A folder that is not the volume's archive, or no longer all of it, never passes for it.

use std::fs;
use std::path::Path;
use std::process::Command;

use deployment::capture;
use pg_quorum_tests::wait_for;

use crate::archive::archived::{Archived, PATIENCE, entries, execute, folder, value};

/// Points the link `mount` at another folder, in one step.
fn mount(root: &Path, name: &str) {
    std::os::unix::fs::symlink(name, root.join("next")).expect("make a link");
    fs::rename(root.join("next"), root.join("mount")).expect("replace the link");
}

fn start(name: &str, root: &Path) -> Archived {
    let account = deployment::Account::for_servers().expect("an account");
    for folder in ["real", "empty"] {
        account.create_dir(&root.join(folder)).expect("mkdir");
    }
    mount(root, "real");
    Archived::start(name, &root.join("mount").to_string_lossy(), "")
}

#[test]
fn nodes_begin_no_second_archive_without_an_order() {
    let root = folder();
    let archived = start("archive-mount", root.path());
    let server = &archived.cluster.server;
    archived.wait_until_archived();
    archived.assert_refused("archive init", "nothing needs to be begun");
    mount(root.path(), "empty");
    execute(server, "CREATE TABLE t AS SELECT 1 a");
    wait_for("the problem", PATIENCE, || {
        assert!(entries(&root.path().join("empty")).is_empty(), "a second archive");
        value(server, "SELECT max(problem) FROM quorum.archive").contains("is not the archive")
    });
    archived.run("archive init");
    archived.wait_until_well();
    archived.run("archive verify");

    mount(root.path(), "real");
    archived.assert_refused("archive verify", "is not the archive");
    execute(server, "INSERT INTO t VALUES (2)");
    archived.wait_until("problem LIKE '%is not the archive%'");
    mount(root.path(), "empty");
    archived.wait_until_well();
    let restored = archived.attach(&archived.restore(""));
    assert_eq!(value(&restored, "SELECT sum(a) FROM t"), "3");
}

#[test]
fn an_older_copy_of_the_archive_fails_all_checks_and_is_filled_up() {
    let root = folder();
    let archived = start("archive-older", root.path());
    let server = &archived.cluster.server;
    archived.wait_until_archived();
    let mut copy = Command::new("cp");
    copy.args(["-aT", "real", "older"]).current_dir(root.path());
    wait_for("a copy", PATIENCE, || capture(&mut copy).is_ok());
    execute(server, "CREATE TABLE t ()");
    server.stop(deployment::ShutdownMode::Fast).expect("pg_ctl stop");
    archived.wait_until_archived();
    mount(root.path(), "older");
    archived.assert_refused("archive verify", "but the nodes have archived");
    archived.assert_refused(&archived.drill(), "but the nodes have archived");
    assert!(!archived.succeeds(&format!("archive status {}", archived.from)));
    archived.cluster.start_server();
    archived.wait_until_well();
    archived.run("archive verify");
}
