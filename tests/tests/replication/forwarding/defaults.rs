//! A companion logs in later than its session, and without its options. The defaults that count are the session's.

use pg_quorum_tests::sql::{connect, execute, value};

use super::cases::run_cases;
use crate::forwarding::rig::Rig;

#[test]
fn a_companion_has_the_sessions_defaults() {
    run_cases!(
        "forwarding-defaults",
        a_function_resets_a_setting_to_the_option_of_the_connection,
        a_function_resets_the_role_to_the_option_of_the_connection,
        a_default_that_the_role_gets_later_is_not_the_sessions,
        a_default_that_the_role_loses_later_stays_the_sessions,
        a_superusers_setting_from_a_function_can_be_reset,
    );
}

/// Creates the role `app`, a member of `tenant`, and a function that shows a setting on the writer.
fn define(rig: &Rig, more: &str) {
    rig.define(&format!(
        "DROP ROLE IF EXISTS app, tenant; CREATE ROLE tenant; CREATE ROLE app LOGIN NOINHERIT IN ROLE tenant;
         CREATE FUNCTION there(name text) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN current_setting(name, true); END';
         {more}"
    ));
}

fn a_function_resets_a_setting_to_the_option_of_the_connection(rig: &Rig) {
    define(rig, "");
    let mut session = connect(&(rig.uri("app", 0) + "%20-c%20app.tenant%3Db"));
    assert_eq!(value(&mut session, "SELECT there('app.tenant')"), "b");
    execute(
        &mut session,
        "SET app.tenant = 'a'; DO 'BEGIN RESET app.tenant; END'",
    );
    assert_eq!(value(&mut session, "SELECT there('app.tenant')"), "b");
    assert_eq!(value(&mut session, "SHOW app.tenant"), "b");
}

fn a_function_resets_the_role_to_the_option_of_the_connection(rig: &Rig) {
    define(rig, "");
    let mut session = connect(&(rig.uri("app", 0) + "%20-c%20role%3Dtenant"));
    assert_eq!(value(&mut session, "SELECT there('role')"), "tenant");
    execute(&mut session, "DO 'BEGIN RESET ROLE; END'");
    assert_eq!(value(&mut session, "SELECT there('role')"), "tenant");
    assert_eq!(value(&mut session, "SELECT current_user"), "tenant");
}

fn a_default_that_the_role_gets_later_is_not_the_sessions(rig: &Rig) {
    define(rig, "");
    let mut session = connect(&rig.uri("app", 0));
    rig.define("ALTER ROLE app SET role = tenant; ALTER ROLE app SET app.tenant = 'a'");
    assert_eq!(value(&mut session, "SELECT there('role')"), "none");
    assert_eq!(value(&mut session, "SELECT there('app.tenant')"), "");
}

fn a_default_that_the_role_loses_later_stays_the_sessions(rig: &Rig) {
    define(
        rig,
        "ALTER ROLE app SET role = tenant; ALTER ROLE app SET app.tenant = 'a'",
    );
    let mut session = connect(&rig.uri("app", 0));
    rig.define("ALTER ROLE app RESET ALL");
    assert_eq!(value(&mut session, "SELECT there('role')"), "tenant");
    assert_eq!(value(&mut session, "SELECT there('app.tenant')"), "a");
}

fn a_superusers_setting_from_a_function_can_be_reset(rig: &Rig) {
    define(
        rig,
        "CREATE FUNCTION skip_triggers() RETURNS void LANGUAGE plpgsql SECURITY DEFINER
         AS 'BEGIN SET session_replication_role = replica; END'",
    );
    let mut session = connect(&rig.uri("app", 0));
    execute(&mut session, "SELECT skip_triggers()");
    let show = "SELECT there('session_replication_role')";
    assert_eq!(value(&mut session, show), "replica");
    execute(&mut session, "RESET ALL");
    assert_eq!(value(&mut session, show), "origin");
}
