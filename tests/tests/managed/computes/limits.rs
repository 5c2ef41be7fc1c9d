//! CPU and memory. The checks of cgroups need a machine that lets the tests create groups.

use std::fs;
use std::path::PathBuf;

use deployment::Server;
use pg_quorum_tests::service::{Service, TIMEOUT, connect};
use pg_quorum_tests::sql::{backend_pid, value};
use pg_quorum_tests::wait_for;
use postgres::error::SqlState;

use crate::computes::{NAME, failures, set};

#[test]
fn a_compute_stays_within_its_limits_and_outlasts_failures() {
    let service = Service::start("computes-limits");
    let uri = service.create(NAME, &["--memory", "128MB:512MB"]).uri;
    a_query_that_takes_too_much_memory_fails_alone(&service, &uri);
    failures::the_agent_does_not_hinder_users(&service, &uri);
    failures::the_restore_command_fetches_wal(&service, &uri);
    let group = has_quota(&service).then(|| a_new_quota_applies_to_running_sessions(&service, &uri));
    failures::a_server_outlives_its_supervisor_but_not_its_agent(&service, &uri);
    let directory = service.writer(NAME).pgdata;
    let table = pgdata::presence_table_path(&directory).unwrap();
    service.run(&["delete", NAME, "--yes"]);
    for path in [directory, table].into_iter().chain(group) {
        assert!(!path.exists(), "{} is left", path.display());
    }
}

fn has_quota(service: &Service) -> bool {
    !service
        .show(NAME)
        .warnings
        .iter()
        .any(|text| text.starts_with("CPU limits are not enforced"))
}

/// Returns a process's group, if that is one with a compute's CPU quota.
fn quota_group(pid: u32) -> Option<PathBuf> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let line = groups.lines().find(|line| line.ends_with("/limited"))?;
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    Some(format!("/sys/fs/cgroup/{controllers}{path}").into())
}

fn assert_only_link_and_agent_are_exempt(server: &Server, uri: &str) {
    let mut session = connect(uri);
    let link = value(
        &mut session,
        "SELECT current_setting('pg_quorum.activity')::json->>'link_pid'",
    )
    .parse()
    .unwrap();
    let backend = backend_pid(&mut session);
    wait_for("the quota", TIMEOUT, || {
        quota_group(backend).is_some() && quota_group(link).is_none()
    });
    assert_eq!(quota_group(failures::agent_of(server)), None);
}

fn a_query_that_takes_too_much_memory_fails_alone(service: &Service, uri: &str) {
    let (mut bystander, mut greedy) = (connect(uri), connect(uri));
    let query = "SELECT cardinality(array_agg(repeat('x', 1000000))) FROM generate_series(1, 900)";
    assert_eq!(
        greedy.simple_query(query).unwrap_err().code(),
        Some(&SqlState::OUT_OF_MEMORY)
    );
    assert_eq!(value(&mut bystander, "SELECT 1"), value(&mut greedy, "SELECT 1"));
    service.wait_until(NAME, "usage", |database| {
        database.usage.cpu_seconds > 0.0 && database.computes[0].memory_bytes > 1 << 20
    });
}

/// Returns the compute's group.
fn a_new_quota_applies_to_running_sessions(service: &Service, uri: &str) -> PathBuf {
    assert_only_link_and_agent_are_exempt(&service.writer(NAME), uri);
    let mut session = connect(uri);
    set(service, &["--cpu", "0.25:0.75"]);
    let group = quota_group(backend_pid(&mut session)).unwrap();
    wait_for("the new quota", TIMEOUT, || {
        let quota = fs::read_to_string(group.join("cpu.max"))
            .or_else(|_| fs::read_to_string(group.join("cpu.cfs_quota_us")));
        quota.unwrap().starts_with("75000")
    });
    group.parent().unwrap().to_owned()
}

mod long {
    use super::*;

    mod needs_cpu_controller {
        use super::*;

        #[test]
        fn busy_clients_under_a_small_quota_cause_no_failover_even_after_one_without_the_supervisor() {
            let service = Service::start("computes-quota");
            let uri = service.create(NAME, &["--replicas", "1"]).uri;
            assert!(has_quota(&service), "there is no CPU controller");
            service.psql(&uri, "CREATE TABLE t (n bigint)");
            let computes = service.wait_for_replicas(NAME, 1).computes;
            let replica = computes
                .iter()
                .find(|compute| compute.state == api::ComputeState::Replica)
                .unwrap();
            let (first, second) = (service.writer(NAME), service.server_of(replica).unwrap());
            set(&service, &["--cpu", "0.1"]);
            let script = service.directory().join("busy.sql");
            fs::write(
                &script,
                "INSERT INTO t SELECT count(*) FROM generate_series(1, 20000)",
            )
            .unwrap();
            let keeps_its_epoch_under_load = |server: &Server| {
                let epoch = || pgdata::load_attachment(&server.pgdata).unwrap().unwrap().epoch;
                assert_only_link_and_agent_are_exempt(server, &uri);
                let before = epoch();
                deployment::capture(
                    service
                        .client("pgbench")
                        .args(["-n", "-c64", "-t3", "-f"])
                        .arg(&script)
                        .arg(&uri),
                )
                .unwrap();
                assert_eq!(epoch(), before);
            };
            keeps_its_epoch_under_load(&first);
            service.kill_supervisor();
            first.kill_everything().unwrap();
            crate::computes::wait_for_answer(&service, &uri, "SELECT count(*) FROM t", "192");
            keeps_its_epoch_under_load(&second);
        }
    }
}
