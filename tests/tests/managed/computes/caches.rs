//! The directories of sleeping databases.

use std::os::unix::fs::MetadataExt;

use deployment::Server;
use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

pub fn a_sleeper_has_no_process_and_little_shared_memory(service: &Service, last_writer: &Server) {
    wait_for("the end of all processes", TIMEOUT, || {
        service.supervisor.compute_processes().is_empty()
    });
    let table = pgdata::presence_table_path(&last_writer.pgdata).unwrap();
    assert!(table.metadata().unwrap().blocks() * 512 < 1 << 20);
}

mod long {
    use pg_quorum_tests::service::{Options, flags};

    use super::*;
    use crate::computes::{NAME, Running, log, set, wait_for_sleep};

    #[test]
    fn the_budget_evicts_directories_and_shared_memory_but_not_unlogged_rows() {
        let options = Options {
            supervisor_flags: flags(&["--cache-budget", "1MB"]),
            ..Options::default()
        };
        let service = Service::start_with("computes-budget", options);
        let uri = service.create(NAME, &[]).uri;
        let directory = service.writer(NAME).pgdata;
        let table = pgdata::presence_table_path(&directory).unwrap();
        service.psql(&uri, "CREATE UNLOGGED TABLE scratch AS SELECT 7 AS n");
        service.run(&["stop", NAME]);
        service.kill_supervisor();
        service.start_supervisor();
        service.run(&["start", NAME]);
        assert_eq!(service.psql(&uri, "TABLE scratch; TRUNCATE scratch"), "7");
        assert!(table.exists());
        set(&service, &["--sleep-after", "200ms"]);
        wait_for("the eviction", TIMEOUT, || !directory.exists() && !table.exists());
        assert_eq!(service.psql(&uri, "SELECT count(*) FROM scratch"), "0");
    }

    #[test]
    fn a_wake_beside_a_bulk_load_keeps_its_pages() {
        let service = Service::start("computes-neighbor");
        let uri = service.create(NAME, &["--sleep-after", "200ms"]).uri;
        service.psql(
            &uri,
            "CREATE EXTENSION pg_quorum; CREATE TABLE t AS SELECT generate_series(1, 100000)",
        );
        let neighbor = service.create("neighbor", &[]).uri;
        wait_for_sleep(&service, NAME);
        let _load = Running(
            service
                .client("pgbench")
                .args(["-iq", "-s", "20", &neighbor])
                .stderr(std::process::Stdio::null())
                .spawn()
                .unwrap(),
        );
        crate::computes::wait_for_answer(
            &service,
            &neighbor,
            "SELECT count(*) FROM pg_stat_progress_copy",
            "1",
        );
        assert_eq!(
            service.psql(
                &uri,
                "SELECT count(*) FROM t; SELECT value < 400 FROM quorum.counters() WHERE name = 'pages_fetched'"
            ),
            "100000\nt"
        );
        assert!(log(&service).contains("starting in the kept directory"));
    }

    #[test]
    fn a_kept_directory_that_is_superseded_or_damaged_is_replaced() {
        let service = Service::start("computes-superseded");
        let access = service.create(NAME, &[]);
        service.run(&["stop", NAME]);
        let by_hand = &service.cluster.server;
        by_hand.account.create_dir(&by_hand.pgdata).unwrap();
        let mut create = service.quorumctl_for(access.volume);
        create.args([
            "compute",
            "create",
            "--auth=trust",
            &format!("--port={}", by_hand.port),
            "-D",
        ]);
        deployment::capture(create.arg(&by_hand.pgdata)).unwrap();
        by_hand
            .configure(&deployment::Settings::default().with("unix_socket_directories", ""))
            .unwrap();
        service.cluster.start_server();
        service.psql(
            &format!("host=127.0.0.1 port={} user=app", by_hand.port),
            "CREATE TABLE t AS SELECT 1 AS n",
        );
        by_hand.stop(deployment::ShutdownMode::Fast).unwrap();
        service.run(&["start", NAME]);
        assert_eq!(
            service.psql(&access.uri, "UPDATE t SET n = n + 1 RETURNING n"),
            "2"
        );
        assert!(log(&service).contains("another server has taken the volume"));

        let directory = service.writer(NAME).pgdata;
        service.run(&["stop", NAME]);
        std::fs::write(directory.join("global/pg_control"), "damaged").unwrap();
        service.run(&["start", NAME]);
        assert_eq!(service.psql(&access.uri, "TABLE t"), "2");
    }
}
