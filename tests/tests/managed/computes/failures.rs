//! Processes that are killed or frozen.

use deployment::{Server, Signal, kill};
use pg_quorum_tests::service::{Service, TIMEOUT, connect};
use pg_quorum_tests::sql::{execute, value};
use pg_quorum_tests::wait_for;

use crate::computes::{NAME, wait_for_answer};

pub fn agent_of(server: &Server) -> u32 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", server.postmaster().unwrap())).unwrap();
    stat.split(' ').nth(3).unwrap().parse().unwrap()
}

fn wait_for_end(service: &Service, processes: &[u32]) {
    wait_for("the end of the compute", TIMEOUT, || {
        !service
            .supervisor
            .compute_processes()
            .iter()
            .any(|pid| processes.contains(pid))
    });
}

pub fn the_agent_does_not_hinder_users(service: &Service, uri: &str) {
    let mut session = connect(uri);
    let agent = "FROM pg_stat_activity WHERE application_name = 'quorum-agent' AND datname = 'postgres'";
    assert_eq!(
        value(
            &mut session,
            &format!("SELECT pg_terminate_backend(pid, 60000) {agent}")
        ),
        "t"
    );
    wait_for_answer(service, uri, &format!("SELECT count(*) {agent}"), "1");
    execute(&mut session, "CREATE DATABASE copy");
    execute(&mut session, "DROP DATABASE copy");
}

pub fn the_restore_command_fetches_wal(service: &Service, uri: &str) {
    let mut session = connect(uri);
    let segment = value(&mut session, "SELECT pg_walfile_name(pg_switch_wal() - 1)");
    execute(&mut session, "COMMENT ON DATABASE app IS 'after the switch'");
    let command = value(&mut session, "SHOW restore_command");
    let command = command
        .replace(" %f \"%p\"", &format!(" {segment} fetched"))
        .replace("%%", "%");
    let fetch = format!(
        "COPY (SELECT WHERE false) TO PROGRAM $${command}$$; SELECT size FROM pg_stat_file('fetched')"
    );
    wait_for_answer(service, uri, &fetch, "16777216");
}

pub fn a_server_outlives_its_supervisor_but_not_its_agent(service: &Service, uri: &str) {
    let mut session = connect(uri);
    service.kill_supervisor();
    execute(&mut session, "CREATE TABLE t AS SELECT 1 AS n");
    service.start_supervisor();
    let (writer, processes) = (service.writer(NAME), service.supervisor.compute_processes());
    execute(&mut session, "UPDATE t SET n = 2");
    kill(agent_of(&writer), Signal::KILL);
    wait_for_end(service, &processes);
    wait_for_answer(service, uri, "TABLE t", "2");
    assert_eq!(service.writer(NAME).pgdata, writer.pgdata);
}

mod long {
    use pg_quorum_tests::service::{Options, flags};

    use super::*;

    #[test]
    fn a_compute_comes_back_in_an_awkward_path_without_cgroups() {
        let options = Options {
            plain: true,
            supervisor_flags: flags(&["--cgroup", "/nonexistent"]),
            ..Options::default()
        };
        let service = Service::start_with(&format!("it's \"100%\" {}", "long ".repeat(20)), options);
        let uri = service.create(NAME, &["--sleep-after", "never"]).uri;
        service.psql(&uri, "CREATE TABLE t AS SELECT 1 AS n");
        the_restore_command_fetches_wal(&service, &uri);
        service.run(&["failover", NAME]);
        let shown = service.wait_until(NAME, "usage", |database| {
            database.computes.len() == 1 && database.computes[0].memory_bytes > 1 << 20
        });
        assert!(shown.warnings.iter().any(|text| text.contains("not enforced")));
        for (of_agent, signal) in [(false, Signal::KILL), (false, Signal::STOP), (true, Signal::STOP)] {
            let (writer, processes) = (service.writer(NAME), service.supervisor.compute_processes());
            kill(
                if of_agent {
                    agent_of(&writer)
                } else {
                    writer.postmaster().unwrap()
                },
                signal,
            );
            wait_for_end(&service, &processes);
            wait_for_answer(&service, &uri, "UPDATE t SET n = n RETURNING n", "1");
        }
    }

    #[test]
    fn after_the_loss_of_all_processes_their_ids_and_ports_may_belong_to_others() {
        let service = Service::start("computes-reused");
        let uri = service.create(NAME, &[]).uri;
        service.psql(&uri, "CREATE TABLE t AS SELECT 1 AS n");
        let writer = service.writer(NAME);
        let (agent, postmaster) = (agent_of(&writer), writer.postmaster().unwrap());
        service.kill_supervisor();
        kill(agent, Signal::KILL);
        writer.kill_everything().unwrap();
        let _port = std::net::TcpListener::bind(("127.0.0.1", writer.port)).unwrap();
        let mut other = crate::computes::Running(writer.account.command("sleep").arg("600").spawn().unwrap());
        let state = writer.pgdata.parent().unwrap().with_extension("json");
        for (path, prefix, pid) in [
            (state, "\"pid\":", agent),
            (writer.pgdata.join("postmaster.pid"), "", postmaster),
        ] {
            let text = std::fs::read_to_string(&path).unwrap();
            std::fs::write(
                path,
                text.replacen(&format!("{prefix}{pid}"), &format!("{prefix}{}", other.0.id()), 1),
            )
            .unwrap();
        }
        service.start_supervisor();
        wait_for_answer(&service, &uri, "TABLE t", "1");
        assert_eq!(other.0.try_wait().unwrap(), None);
    }

    #[test]
    fn an_interrupted_import_is_finished() {
        let service = Service::start("computes-import");
        let mut create = service.quorumctl();
        let _create = crate::computes::Running(
            create
                .args(["database", "create", NAME])
                .stdout(std::process::Stdio::null())
                .spawn()
                .unwrap(),
        );
        let mut importer = None;
        wait_for("the import", TIMEOUT, || {
            importer = service
                .supervisor
                .servers()
                .pop()
                .filter(|server| server.pgdata.join("pg_quorum/compute.json").exists());
            importer.is_some()
        });
        importer.unwrap().kill_everything().unwrap();
        wait_for("the creation", TIMEOUT, || {
            service.try_database::<api::Access>(&["create", NAME]).is_ok()
        });
        assert_eq!(
            service.psql(&service.create(NAME, &[]).uri, "SHOW wal_level"),
            "logical"
        );
    }
}
