//! Five drivers with one host, across a killed writer.
//!
//! Each program in `tests/drivers` gets the URI in `DATABASE_URL`, and inserts numbered rows until it is killed. It prints
//! `acknowledged N` or `unknown N` for each, and connects again after an error. A failed connect ends it, because the gateway
//! must hold it instead.

mod pools;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};

use deployment::workspace_root;
use pg_quorum_tests::service::{Service, TIMEOUT};
use pg_quorum_tests::wait_for;

/// Debian's packages are for Debian's Python.
const DRIVERS: [(&str, &[&str]); 5] = [
    ("psql", &["bash", "ledger_psql.sh"]),
    (
        "jdbc",
        &["java", "-cp", "/usr/share/java/postgresql.jar", "Ledger.java"],
    ),
    ("psycopg", &["/usr/bin/python3", "ledger_psycopg.py"]),
    ("asyncpg", &["/usr/bin/python3", "ledger_asyncpg.py"]),
    ("node", &["node", "ledger_node.cjs"]),
];

struct Driver {
    name: &'static str,
    process: Child,
    output: PathBuf,
}

impl Driver {
    fn numbers(&self, outcome: &str) -> BTreeSet<u32> {
        let text = fs::read_to_string(&self.output).unwrap();
        let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        lines
            .filter_map(|line| line.strip_prefix(outcome)?.trim().parse().ok())
            .collect()
    }

    fn wait_for_progress(&mut self) {
        let wanted = self.numbers("acknowledged").len() + 20;
        wait_for(self.name, TIMEOUT, || {
            assert_eq!(self.process.try_wait().unwrap(), None, "{} has ended", self.name);
            self.numbers("acknowledged").len() >= wanted
        });
    }

    fn stop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.stop();
    }
}

#[test]
fn every_driver_keeps_its_ledger_across_a_killed_writer() {
    let programs = workspace_root().join("tests/drivers");
    let service = Service::start("drivers");
    let uri = service.create("shop", &["--replicas=1"]).uri;
    service.psql(
        &uri,
        "CREATE TABLE ledger (driver text, number int, port int DEFAULT inet_server_port())",
    );
    service.wait_for_replicas("shop", 1);
    let mut drivers = DRIVERS.map(|(name, words)| {
        let output = service.directory().join(format!("{name}.out"));
        let process = Command::new(words[0])
            .args(&words[1..])
            .current_dir(&programs)
            .env("DATABASE_URL", &uri)
            .env("PSQL", service.supervisor.binaries.postgres("psql"))
            .env("NODE_EXTRA_CA_CERTS", service.supervisor.keys().join("ca.pem"))
            .stdout(File::create(&output).unwrap())
            .spawn()
            .expect(name);
        Driver {
            name,
            process,
            output,
        }
    });
    drivers.iter_mut().for_each(Driver::wait_for_progress);
    service.kill_writer("shop");
    drivers.iter_mut().for_each(Driver::wait_for_progress);
    drivers.iter_mut().for_each(Driver::stop);

    for driver in &drivers {
        let name = driver.name;
        let select = |what| {
            service.psql(
                &uri,
                &format!("SELECT {what} FROM ledger WHERE driver = '{name}'"),
            )
        };
        let rows = select("number");
        let found = BTreeSet::from_iter(rows.lines().map(|row| row.parse::<u32>().unwrap()));
        let (acknowledged, unknown) = (driver.numbers("acknowledged"), driver.numbers("unknown"));
        let mut sent = &acknowledged | &unknown;
        // The program may have been killed during an insert.
        sent.insert(sent.last().unwrap() + 1);
        assert!(acknowledged.is_subset(&found), "{name} has lost rows");
        assert!(
            found.is_subset(&sent) && found.len() == rows.lines().count(),
            "{name} has extra rows"
        );
        assert!(!unknown.is_empty(), "{name} has not noticed the kill");
        assert_eq!(
            select("count(DISTINCT port) > 1"),
            "t",
            "{name} has used one server"
        );
    }
}
