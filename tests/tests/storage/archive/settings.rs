//! The volume's configuration and statistics in the archive.

use std::fs;

use deployment::ShutdownMode;
use pg_quorum_tests::configuration::{assert_configuration, configuration, of_copy};

use crate::archive::archived::{Archived, entries, execute, folder, value};

#[test]
fn a_restore_has_the_newest_settings_but_does_not_depend_on_them() {
    let folder = folder();
    let archived = Archived::start("archive-settings", &folder.path().to_string_lossy(), "");
    let server = &archived.cluster.server;
    execute(server, "CREATE TABLE t AS SELECT 7 a");
    execute(server, "ALTER SYSTEM SET shared_buffers = '20MB'");
    server.stop(ShutdownMode::Fast).unwrap();
    server.start().unwrap();
    let expected = configuration(server);
    server.stop(ShutdownMode::Fast).unwrap();
    archived.wait_until_archived();
    let restored = archived.attach(&archived.restore(""));
    assert_configuration(&restored, &of_copy(expected));
    assert_eq!(
        value(&restored, "SELECT pg_stat_get_tuples_inserted('t'::regclass)"),
        "1"
    );

    let objects = entries(&folder.path().join(&archived.volume).join("values"));
    assert_eq!(objects.len(), 2, "{objects:?}");
    fs::write(&objects[0], "damaged").unwrap();
    let verified = archived.command("archive verify").output().unwrap();
    assert!(
        !verified.status.success() && format!("{verified:?}").contains("values/configuration"),
        "{verified:?}"
    );
    assert_eq!(
        value(&archived.attach(&archived.restore("")), "SELECT a FROM t"),
        "7"
    );
}
