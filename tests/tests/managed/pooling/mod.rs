//! Pooled URIs: who is admitted, what clients share, and what they notice of their servers.

mod access;
mod outages;
mod sessions;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use api::Access;
use pg_quorum_tests::service::{Service, TIMEOUT, connect};
use pg_quorum_tests::{sql, wait_for};

pub fn pooled(service: &Service, name: &str) -> Access {
    service.database(&["uri", name, "--pooled"])
}

/// Returns the process IDs of the gateway's PgBouncers.
fn pgbouncers(service: &Service) -> Vec<u32> {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let is_own = |process: &std::fs::DirEntry| {
        std::fs::read_link(process.path().join("cwd"))
            .is_ok_and(|it| it.starts_with(&service.gateways[0].data))
    };
    processes
        .filter(is_own)
        .filter_map(|it| it.file_name().to_str()?.parse().ok())
        .collect()
}

/// A session that waits. libpq reports a server's last message, which the crate `postgres` loses if the connection ends with it.
struct Idle(Child);

impl Idle {
    fn connect(service: &Service, uri: &str) -> Idle {
        let mut psql = service.client("psql");
        psql.args(["-XAtw", uri]).stdin(Stdio::piped());
        let mut psql = psql
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        writeln!(psql.stdin.as_mut().unwrap(), "SELECT 1;").unwrap();
        psql.stdout.as_mut().unwrap().read_exact(&mut [0; 2]).unwrap();
        Idle(psql)
    }

    fn error_of_next_query(mut self) -> String {
        writeln!(self.0.stdin.take().unwrap(), "SELECT 1;").unwrap();
        String::from_utf8(self.0.wait_with_output().unwrap().stderr).unwrap()
    }
}

#[derive(Default)]
pub struct Told {
    pub acknowledged: BTreeSet<u32>,
    /// The transactions that have failed, with their errors.
    pub failed: Vec<(u32, String)>,
}

/// Clients that keep their connections. Each transaction has three round trips, and adds its number to the table `pooled`.
pub struct Clients {
    is_over: Arc<AtomicBool>,
    count: Arc<AtomicU32>,
    threads: Vec<JoinHandle<Told>>,
}

impl Clients {
    pub fn start(uri: &str, clients: usize) -> Clients {
        sql::execute(
            &mut connect(uri),
            "DROP TABLE IF EXISTS pooled; CREATE TABLE pooled (number int)",
        );
        let (is_over, count) = (Arc::<AtomicBool>::default(), Arc::<AtomicU32>::default());
        let start = |_| {
            let (uri, is_over, count, mut client) =
                (uri.to_owned(), is_over.clone(), count.clone(), connect(uri));
            std::thread::spawn(move || {
                let mut told = Told::default();
                while !is_over.load(Ordering::Relaxed) {
                    let number = count.fetch_add(1, Ordering::Relaxed);
                    let statements = [
                        "BEGIN",
                        &format!("INSERT INTO pooled VALUES ({number})"),
                        "COMMIT",
                    ];
                    match statements.iter().try_for_each(|it| client.batch_execute(it)) {
                        Ok(()) => drop(told.acknowledged.insert(number)),
                        Err(error) => {
                            told.failed.push((number, sql::message(&error)));
                            client = connect(&uri);
                        }
                    }
                    std::thread::sleep(Duration::from_millis(10));
                }
                told
            })
        };
        let threads = (0..clients).map(start).collect();
        Clients {
            is_over,
            count,
            threads,
        }
    }

    pub fn wait_for_progress(&self) {
        let wanted = self.count.load(Ordering::Relaxed) + 10 * self.threads.len() as u32;
        wait_for("more transactions", TIMEOUT, || {
            self.count.load(Ordering::Relaxed) >= wanted
        });
    }

    /// Checks that each acknowledged transaction is there once, and a failed one at most once.
    pub fn finish(self, uri: &str) -> Told {
        self.wait_for_progress();
        self.is_over.store(true, Ordering::Relaxed);
        let mut all = Told::default();
        for mut told in self.threads.into_iter().map(|thread| thread.join().unwrap()) {
            all.acknowledged.append(&mut told.acknowledged);
            all.failed.append(&mut told.failed);
        }
        let rows = sql::value(
            &mut connect(uri),
            "SELECT string_agg(number::text, chr(10)) FROM pooled",
        );
        let mut found = BTreeSet::from_iter(rows.lines().map(|row| row.parse::<u32>().unwrap()));
        assert_eq!(found.len(), rows.lines().count(), "a transaction was repeated");
        found.retain(|number| all.failed.iter().all(|(failed, _)| failed != number));
        assert_eq!(found, all.acknowledged);
        all
    }
}
