//! The reasons that keep a database awake.

use pg_quorum_tests::service::{Service, connect};
use pg_quorum_tests::sql::execute;

use crate::computes::{NAME, Running, set, wait_for_sleep};

/// The part of pg_cron that the agent reads. The extension itself is installed only for the suite `extensions`.
const CRON: &str = "
    CREATE SCHEMA cron;
    CREATE TABLE cron.job AS SELECT 1 AS jobid, true AS active;
    INSERT INTO pg_extension VALUES (999999, 'pg_cron', 10, 11, false, '1.4')";

fn wait_for_reason(service: &Service, kind: &str) {
    service.wait_until(NAME, kind, |database| {
        database.awake_reasons.iter().any(|reason| reason.kind == kind)
    });
}

#[test]
fn each_activity_keeps_a_database_awake_unless_it_is_ignored() {
    let service = Service::start("computes-awake");
    let uri = service.create(NAME, &[]).uri;
    let mut session = connect(&uri);
    set(
        &service,
        &[
            "--sleep-after",
            "200ms",
            "cron.database_name=app",
            "autovacuum=off",
        ],
    );
    wait_for_reason(&service, "connection");
    crate::computes::wait_for_answer(&service, &uri, "SHOW autovacuum_naptime", "1s");
    let writer = service.writer(NAME);
    let postmaster = writer.postmaster();
    execute(&mut session, CRON);
    execute(&mut session, "CREATE UNLOGGED TABLE scratch AS SELECT 7 AS n");
    let publisher = service.directory().display();
    execute(
        &mut session,
        &format!(
            "CREATE SUBSCRIPTION feed CONNECTION 'host={publisher}' PUBLICATION p WITH (connect = false)"
        ),
    );
    execute(&mut session, "ALTER SUBSCRIPTION feed ENABLE");
    execute(
        &mut session,
        "SELECT pg_create_physical_replication_slot('unused', true)",
    );
    let wal = tempfile::tempdir_in(service.directory()).unwrap();
    let mut receiver = service.client("pg_receivewal");
    let _receiver = Running(
        receiver
            .args(["--no-loop", "-d", &uri, "-D"])
            .arg(wal.path())
            .stderr(std::process::Stdio::null())
            .spawn()
            .unwrap(),
    );
    wait_for_reason(&service, "wal_receiver");
    drop(session);

    let kinds = ["wal_receiver", "subscription", "cron_job", "unlogged_table"];
    for kind in kinds {
        let others = Vec::from_iter(kinds.into_iter().filter(|other| *other != kind));
        set(&service, &["--ignore", &others.join(",")]);
        service.wait_until(NAME, kind, |database| {
            database
                .awake_reasons
                .iter()
                .map(|reason| &reason.kind)
                .eq([kind])
        });
    }
    assert_eq!(writer.postmaster(), postmaster);
    set(&service, &["--ignore", &kinds.join(",")]);
    wait_for_sleep(&service, NAME);
    crate::computes::caches::a_sleeper_has_no_process_and_little_shared_memory(&service, &writer);
    assert_eq!(service.psql(&uri, "TABLE scratch"), "7");
    set(&service, &["--sleep-after", "20s"]);
    crate::computes::wait_for_answer(&service, &uri, "SHOW autovacuum_naptime", "10s");
}

mod long {
    use pg_quorum_tests::service::{Options, flags};

    use super::*;

    /// Each wake is in a new directory, is shorter than the launcher's nap, and leaves too few dead rows by itself.
    #[test]
    fn many_short_wakes_lead_to_an_autovacuum() {
        let options = Options {
            supervisor_flags: flags(&["--cache-budget", "0"]),
            ..Options::default()
        };
        let service = Service::start_with("computes-autovacuum", options);
        let uri = service.create(NAME, &["--sleep-after", "200ms"]).uri;
        service.psql(&uri, "CREATE TABLE t WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_analyze_threshold = 9999) AS SELECT generate_series(1, 99) AS n");
        for round in 1..=3 {
            service.psql(&uri, &format!("DELETE FROM t WHERE n <= 20 * {round}"));
            wait_for_sleep(&service, NAME);
        }
        assert_eq!(
            service.psql(
                &uri,
                "SELECT autovacuum_count, n_dead_tup FROM pg_stat_user_tables"
            ),
            "1|0"
        );
    }

    #[test]
    fn dead_rows_that_cannot_be_removed_do_not_prevent_a_sleep() {
        let service = Service::start("computes-horizon");
        let uri = service.create(NAME, &[]).uri;
        set(
            &service,
            &["max_prepared_transactions=1", "autovacuum_naptime=2s"],
        );
        service.psql(
            &uri,
            "BEGIN; SELECT pg_current_xact_id(); PREPARE TRANSACTION 'old'",
        );
        service.psql(
            &uri,
            "CREATE TABLE t AS SELECT generate_series(1, 999); DELETE FROM t",
        );
        wait_for_reason(&service, "autovacuum");
        set(&service, &["--sleep-after", "3s"]);
        wait_for_sleep(&service, NAME);
    }
}
