//! Sites that join, leave, fall behind or differ, and copies that are no sites.

use std::thread;
use std::time::Duration;

use pg_quorum_tests::bank::{self, Bank};
use pg_quorum_tests::{sql, wait_for};
use postgres::{Client, NoTls};

use crate::sites::rig::{Paused, Rig, STOPPED, TIMEOUT, assert_fails, conninfo};

const SCHEMA: &str = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)";
const STATES: &str = "SELECT string_agg(state, ' ') FROM quorum.site_list()";

#[test]
fn a_site_is_enabled_added_and_removed_under_load() {
    let mut rig = Rig::plain("sites-load");
    rig.sites[0].execute(bank::SCHEMA);
    let mut bank = Bank::start(&rig.uris());
    bank.wait_for_progress();
    rig.enable(&conninfo(&[rig.journal.server.port]));
    for _ in 0..2 {
        bank.wait_for_progress();
        bank.open_at(&rig.add_site(None).server.uri());
    }
    bank.wait_for_progress();
    rig.assert_equal();
    rig.audit(bank);

    let removed = rig.sites.pop().expect("a site");
    rig.sites[0].execute("SELECT quorum.site_remove('site-2')");
    assert!(rig.wait_until_stopped(&removed).contains("removed"));
    assert_fails(&mut rig.administrator(&removed), "DELETE FROM transfers", STOPPED);
    // The next site gets the same number, and must not draw that site's numbers again.
    let mut bank = Bank::start(&[]);
    rig.sites[0].execute("UPDATE transfers SET id = -1 - id");
    bank.open_at(&rig.add_site(None).server.uri());
    bank.wait_for_progress();
    rig.audit(bank);
}

#[test]
fn a_branch_of_a_site_is_a_plain_database() {
    let rig = Rig::start("sites-branch", 1, SCHEMA);
    let (site, too_old) = (&rig.sites[0], rig.clone_of(&rig.sites[0]));
    site.execute("UPDATE t SET n = 1");
    site.execute("SELECT quorum.site_add('new')");
    assert!(
        assert_fails(
            &mut too_old.connect(),
            "SELECT quorum.site_enroll('new')",
            STOPPED
        )
        .contains("keeps its log only from")
    );
    let branch = rig.clone_of(site);
    branch.execute("UPDATE t SET n = 7; CREATE TABLE copied AS SELECT 1");
    site.execute("UPDATE t SET n = n + 1");
    assert_eq!(
        [site, &branch].map(|database| database.value("SELECT n FROM t")),
        ["2", "7"]
    );
    assert_eq!(branch.value("SELECT state FROM quorum.site_status()"), "plain");
    let mut client = branch.connect();
    assert!(
        assert_fails(&mut client, "SELECT quorum.site_enroll('new')", STOPPED).contains("has been changed")
    );
    assert!(assert_fails(&mut client, "SELECT quorum.site_remove('new')", STOPPED).contains("not a site"));
    branch.execute("SELECT quorum.site_disable()");
    assert_eq!(site.value(STATES), "connected expected");
}

#[test]
fn a_site_beyond_the_limit_is_removed_and_says_so() {
    let rig = Rig::start("sites-limit", 2, SCHEMA);
    let (site, sleeper) = (&rig.sites[0], &rig.sites[1]);
    sleeper.stop();
    let mut journal = rig.journal.connect();
    sql::execute(&mut journal, "ALTER SYSTEM SET max_slot_wal_keep_size = '128MB'");
    sql::execute(&mut journal, "SELECT pg_reload_conf()");
    wait_for("the journal has given up the sleeping site", 4 * TIMEOUT, || {
        sql::execute(&mut journal, "SELECT pg_switch_wal(); CHECKPOINT");
        site.execute("UPDATE t SET n = n + 1");
        let applied = site.value("SELECT applied FROM quorum.site_status()");
        let is_confirmed =
            format!("SELECT confirmed >= '{applied}' FROM quorum.site_list() WHERE number = 1");
        wait_for("the other site has confirmed its position", TIMEOUT, || {
            site.value(&is_confirmed) == "t"
        });
        site.value(STATES) == "connected removed"
    });
    sleeper.start();
    assert!(rig.wait_until_stopped(sleeper).contains("max_slot_wal_keep_size"));
    let refusal = Client::connect(&sleeper.server.uri(), NoTls)
        .err()
        .expect("no client is admitted");
    assert!(sql::message(&refusal).contains("has been removed"));
    // A client that comes before the applier has noticed the switch waits for it.
    let mut administrator = rig.administrator(sleeper);
    let paused = Paused::applier(&mut administrator);
    sql::execute(&mut administrator, "SELECT quorum.site_disable(force => true)");
    thread::spawn(move || {
        thread::sleep(Duration::from_secs(1));
        drop(paused);
    });
    assert_eq!(sleeper.value("UPDATE t SET n = n - 1 RETURNING n"), "-1");
}

#[test]
fn a_site_that_differs_is_reported_and_stops_until_it_is_repaired() {
    let rig = Rig::start("sites-differ", 2, SCHEMA);
    let mut repair = rig.administrator(&rig.sites[1]);
    sql::execute(
        &mut repair,
        "SET pg_quorum.site_local_changes = on; DELETE FROM t",
    );
    let verdicts = "SELECT string_agg(state || ' ' || differences::text, ', ') FROM quorum.site_verify()";
    assert_eq!(rig.sites[0].value(verdicts), "equal {}, different {public.t}");
    rig.sites[0].execute("UPDATE t SET n = 5");
    assert!(rig.wait_until_stopped(&rig.sites[1]).contains("lacks a row"));
    assert_fails(&mut rig.sites[1].connect(), "SELECT 1", STOPPED);
    sql::execute(&mut repair, "INSERT INTO t VALUES (1, 0)");
    rig.assert_equal();
}

#[test]
fn a_site_admits_nobody_without_its_setting() {
    let rig = Rig::start("sites-setting", 1, SCHEMA);
    let site = &rig.sites[0];
    site.execute("ALTER SYSTEM RESET pg_quorum.site_database");
    site.stop();
    site.start();
    let refusal = Client::connect(&site.server.uri(), NoTls)
        .err()
        .expect("no client is admitted");
    assert!(sql::message(&refusal).contains("pg_quorum.site_database does not name it"));
}

#[test]
fn a_publication_of_all_tables_neither_meets_nor_stops_the_tables_of_sites() {
    let mut rig = Rig::plain("sites-publication");
    let site = rig.sites[0].clone();
    site.execute("CREATE TABLE t (id int PRIMARY KEY); CREATE PUBLICATION everything FOR ALL TABLES");
    assert_eq!(
        site.value("SELECT string_agg(tablename, ' ') FROM pg_publication_tables"),
        "t"
    );
    assert_fails(&mut site.connect(), "SELECT quorum.site_list()", STOPPED);
    rig.enable(&conninfo(&[rig.journal.server.port]));
    rig.add_site(None).execute("INSERT INTO t VALUES (1)");
    site.execute("SELECT quorum.site_disable()");
    assert_eq!(site.value("SELECT count(*) FROM t"), "1");
}
