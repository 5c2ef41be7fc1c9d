//! Three drivers' own pools behind a pooled URI.
//!
//! Each program reads lines of numbers, inserts each number in a transaction of its own, and prints `acknowledged` for the line.
//! Any error ends it.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::State;
use deployment::workspace_root;
use pg_quorum_tests::service::{Service, connect};

use crate::pooling::pooled;

const JARS: &str =
    "/usr/share/java/postgresql.jar:/usr/share/java/HikariCP.jar:/usr/share/java/slf4j-api.jar";
const PROGRAMS: [(&str, &[&str]); 3] = [
    ("jdbc", &["java", "-cp", JARS, "Pool.java"]),
    ("psycopg", &["/usr/bin/python3", "pool_psycopg.py"]),
    ("node", &["node", "pool_node.cjs"]),
];
const BATCH: u32 = 8;

struct Program {
    name: &'static str,
    process: Child,
    count: u32,
}

impl Program {
    fn insert(&mut self) {
        let numbers = Vec::from_iter((1..=BATCH).map(|offset| (self.count + offset).to_string()));
        writeln!(self.process.stdin.as_mut().unwrap(), "{}", numbers.join(" ")).unwrap();
        let answer = BufReader::new(self.process.stdout.as_mut().unwrap())
            .lines()
            .next();
        assert_eq!(
            answer.map(Result::unwrap).as_deref(),
            Some("acknowledged"),
            "{} has got an error",
            self.name
        );
        self.count += BATCH;
    }
}

#[test]
fn pools_notice_neither_sleeps_nor_planned_failovers_nor_a_restart() {
    let service = Service::start("drivers-pools");
    let direct = service
        .create("shop", &["--sleep-after=200ms", "--ignore=autovacuum"])
        .uri;
    service.psql(&direct, "CREATE TABLE ledger (driver text, number int, started timestamptz DEFAULT pg_postmaster_start_time())");
    let uri = pooled(&service, "shop").uri;
    let prepares = connect(&uri).prepare("SELECT").is_ok();
    let mut programs = PROGRAMS.map(|(name, words)| {
        let mut command = Command::new(words[0]);
        command
            .args(&words[1..])
            .current_dir(workspace_root().join("tests/drivers"))
            .env("DATABASE_URL", &uri)
            .env("PREPARES", prepares.to_string())
            .env("NODE_EXTRA_CA_CERTS", service.supervisor.keys().join("ca.pem"));
        let process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect(name);
        Program {
            name,
            process,
            count: 0,
        }
    });
    for _ in 0..10 {
        programs.iter_mut().for_each(Program::insert);
        service.wait_for_state("shop", State::Sleeping);
    }

    service.run(&["set", "shop", "--sleep-after=never", "--replicas=1"]);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for program in &mut programs {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    program.insert();
                    std::thread::sleep(Duration::from_millis(20));
                }
                program.insert();
            });
        }
        let commands =
            [&["failover", "shop"][..]; 10]
                .into_iter()
                .chain([&["set", "shop", "max_connections=150"][..]]);
        let outcomes =
            Vec::from_iter(commands.map(|command| service.try_database::<serde_json::Value>(command).err()));
        is_over.store(true, Ordering::Relaxed);
        assert_eq!(outcomes.into_iter().flatten().next(), None);
    });

    for Program {
        name,
        mut process,
        count,
    } in programs
    {
        assert!(process.wait().unwrap().success(), "{name}");
        let query = format!(
            "SELECT count(*), count(DISTINCT number), max(number), count(DISTINCT started) > 11 FROM ledger WHERE driver = '{name}'"
        );
        assert_eq!(
            service.psql(&direct, &query),
            format!("{count}|{count}|{count}|t")
        );
        println!("{name}: {count} transactions without an error; prepared statements: {prepares}");
    }
}
