//! What clients see at REPEATABLE READ, checked for snapshot isolation and for real time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use pg_quorum_tests::region_link::Link;
use pg_quorum_tests::{is_full, seed, wait_for};
use postgres::{Client, NoTls};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::history::{self, Operation, Outcome, Transaction};

use crate::sites::rig::{CONFLICT, Database, Rig, TIMEOUT, code_of, conninfo};

const LISTS: u64 = 12;
const SCHEMA: &str = "CREATE TABLE lists (id bigint PRIMARY KEY, items bigint[] NOT NULL); INSERT INTO lists SELECT generate_series(0, 11), '{}'";

struct Run {
    start: Instant,
    next_value: AtomicU64,
    commits: AtomicU64,
    must_stop: AtomicBool,
}

impl Run {
    /// Reads these lists, or appends to them.
    fn transact(&self, client: &mut Client, steps: &[(u64, bool)], is_current: bool) -> Transaction {
        let began = is_current.then(|| self.start.elapsed());
        let mut operations = Vec::new();
        let mut work = || {
            client.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ")?;
            for &(list, appends) in steps {
                if appends {
                    let value = self.next_value.fetch_add(1, Ordering::Relaxed);
                    client.batch_execute(&format!(
                        "UPDATE lists SET items = items || {value}::bigint WHERE id = {list}"
                    ))?;
                    operations.push(Operation::Append { list, value });
                } else {
                    let items: Vec<i64> = client
                        .query_one(&format!("SELECT items FROM lists WHERE id = {list}"), &[])?
                        .get(0);
                    operations.push(Operation::Read {
                        list,
                        values: items.into_iter().map(i64::cast_unsigned).collect(),
                    });
                }
            }
            client.batch_execute("COMMIT")
        };
        let outcome = match work() {
            Ok(()) => Outcome::Committed(self.start.elapsed()),
            Err(error) if [CONFLICT, "40P01"].contains(&code_of(&error)) => Outcome::Aborted,
            Err(_) => Outcome::Unknown,
        };
        Transaction {
            operations,
            outcome,
            began,
        }
    }

    fn client(&self, site: &Database, is_current: bool, mut random: StdRng) -> Vec<Transaction> {
        let uri = format!(
            "{}?options=-cpg_quorum.site_local_snapshots%3D{}",
            site.server.uri(),
            !is_current
        );
        let (mut history, mut session) = (Vec::new(), None::<Client>);
        while !self.must_stop.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(10));
            let Some(mut client) = session.take().or_else(|| Client::connect(&uri, NoTls).ok()) else {
                continue;
            };
            let steps = [(); 4].map(|()| (random.random_range(0..LISTS), random.random_ratio(1, 4)));
            let transaction = self.transact(&mut client, &steps, is_current);
            let has_committed = matches!(transaction.outcome, Outcome::Committed(_));
            self.commits.fetch_add(has_committed.into(), Ordering::Relaxed);
            history.push(transaction);
            session = (has_committed || client.batch_execute("ROLLBACK").is_ok()).then_some(client);
        }
        history
    }

    fn wait_for_progress(&self) {
        let goal = self.commits.load(Ordering::Relaxed) + 300;
        wait_for("transactions commit", TIMEOUT, || {
            self.commits.load(Ordering::Relaxed) >= goal
        });
    }
}

/// Stops the clients even if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn histories_have_snapshot_isolation_under_kills_and_cut_links() {
    let mut rig = Rig::start("sites-history", 2, SCHEMA);
    let link = Link::default();
    link.set_delay(Duration::from_millis(10));
    rig.add_site(Some(&conninfo(&[link.port_to(rig.journal.server.port)])));
    let run = Run {
        start: Instant::now(),
        next_value: 0.into(),
        commits: 0.into(),
        must_stop: false.into(),
    };
    let mut random = StdRng::seed_from_u64(seed());
    let mut history = thread::scope(|scope| {
        let (stop, run) = (Stop(&run.must_stop), &run);
        let sessions = rig.sites.iter().flat_map(|site| [(site, true), (site, false)]);
        let clients = Vec::from_iter(sessions.map(|(site, is_current)| {
            let random = StdRng::seed_from_u64(random.random());
            scope.spawn(move || run.client(site, is_current, random))
        }));
        for _ in 0..if is_full() { 10 } else { 1 } {
            for database in [&rig.sites[1], &rig.journal] {
                run.wait_for_progress();
                link.cut();
                run.wait_for_progress();
                database.kill();
                database.start();
                link.restore();
            }
        }
        run.wait_for_progress();
        drop(stop);
        Vec::from_iter(
            clients
                .into_iter()
                .flat_map(|client| client.join().expect("a client")),
        )
    });
    for site in &rig.sites {
        let last = run.transact(
            &mut site.connect(),
            &Vec::from_iter((0..LISTS).map(|list| (list, false))),
            true,
        );
        assert!(matches!(last.outcome, Outcome::Committed(_)));
        history.push(last);
    }
    let count = |outcome| {
        history
            .iter()
            .filter(|transaction| transaction.outcome == outcome)
            .count()
    };
    println!(
        "{} transactions, {} aborted, {} unknown",
        history.len(),
        count(Outcome::Aborted),
        count(Outcome::Unknown)
    );
    assert_eq!(history::check(&history), Ok(()));
    rig.assert_equal();
}
