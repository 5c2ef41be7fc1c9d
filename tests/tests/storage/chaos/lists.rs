//! Clients that append unique numbers to lists and read them, and the check of their history.
//!
//! A list's final content shows the order of all its appends. So the history is right if each result is a prefix of it, and if no
//! result is shorter than one that was returned before its statement began.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use pg_quorum_tests::sql;
use postgres::{Client, NoTls};

const CLIENTS: usize = 3;
/// The numbers from `key * LIST_LENGTH` on go to one list.
const LIST_LENGTH: i64 = 50;
const PAUSE: Duration = Duration::from_millis(10);
const APPEND: &str = "INSERT INTO lists VALUES ($1, ARRAY[$2::bigint]) \
                      ON CONFLICT (key) DO UPDATE SET items = lists.items || excluded.items RETURNING items";
const READ: &str = "SELECT coalesce((SELECT items FROM lists WHERE key = $1), '{}')";

#[derive(Default)]
struct History {
    /// The numbers below this one have been sent, each once. Without an answer, the outcome is unknown.
    next: AtomicI64,
    /// The longest result for each list.
    longest: Mutex<BTreeMap<i64, Vec<i64>>>,
    is_over: AtomicBool,
}

impl History {
    /// Runs a statement that returns a list, and checks its result against all others.
    fn observe<E>(&self, key: i64, statement: impl FnOnce() -> Result<Vec<i64>, E>) -> Result<(), E> {
        let known = self.longest.lock().get(&key).map_or(0, Vec::len);
        let items = statement()?;
        assert!(
            items.len() >= known,
            "list {key} had {known} items, and has lost some: {items:?}"
        );
        assert_eq!(
            BTreeSet::from_iter(&items).len(),
            items.len(),
            "list {key} has an item twice"
        );
        let was_sent = |item: &i64| item / LIST_LENGTH == key && *item < self.next.load(Ordering::SeqCst);
        assert!(
            items.iter().all(was_sent),
            "list {key} has an item that was not sent: {items:?}"
        );
        let mut lists = self.longest.lock();
        let longest = lists.entry(key).or_default();
        if !longest.starts_with(&items) {
            assert!(
                items.starts_with(longest),
                "list {key} has forked: {longest:?}, {items:?}"
            );
            *longest = items;
        }
        Ok(())
    }

    fn read(&self, client: &mut Client, key: i64) -> Result<(), postgres::Error> {
        self.observe(key, || client.query_one(READ, &[&key]).map(|row| row.get(0)))
    }

    fn session(&self, uri: &str) -> Result<(), postgres::Error> {
        let mut client = Client::connect(uri, NoTls)?;
        while !self.is_over.load(Ordering::SeqCst) {
            let item = self.next.fetch_add(1, Ordering::SeqCst);
            let key = item / LIST_LENGTH;
            self.observe(key, || {
                client.query_one(APPEND, &[&key, &item]).map(|row| row.get(0))
            })?;
            self.read(&mut client, key)?;
            self.read(&mut client, rand::random_range(0..=key))?;
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }
}

/// The running clients.
pub struct Lists {
    history: Arc<History>,
    threads: Vec<JoinHandle<()>>,
}

impl Lists {
    pub fn start(uri: &str) -> Lists {
        sql::execute(
            &mut sql::connect(uri),
            "CREATE TABLE lists (key bigint PRIMARY KEY, items bigint[] NOT NULL)",
        );
        let history = Arc::new(History::default());
        let spawn = |_| {
            let (history, uri) = (history.clone(), uri.to_owned());
            std::thread::spawn(move || {
                while history.session(&uri).is_err() {
                    std::thread::sleep(10 * PAUSE);
                }
            })
        };
        let threads = (0..CLIENTS).map(spawn).collect();
        Lists { history, threads }
    }

    pub fn stop(&mut self) {
        self.history.is_over.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            thread.join().expect("a client has found an anomaly");
        }
    }

    /// Checks the final content of all lists, and returns the number of their items.
    pub fn check(&self, client: &mut Client) -> usize {
        for key in 0..=self.history.next.load(Ordering::SeqCst) / LIST_LENGTH {
            self.history.read(client, key).expect("read a list");
        }
        self.history.longest.lock().values().map(Vec::len).sum()
    }
}
