//! The databases that have pooled clients, and the supervisor's orders for them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use api::{DatabaseName, PoolOrders, PoolReport};
use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio::process::Child;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::pgbouncer::PgBouncer;
use super::pooler::Pooler;
use crate::limits::Slot;

/// How long to keep a PgBouncer after its last client has left, and how often to check for that.
const LINGER: Duration = Duration::from_secs(10);
const LINGER_POLL: Duration = Duration::from_secs(1);
/// How long to wait for an answer that the supervisor delays for up to 20 seconds, and how long to pause after a failure.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub struct Poolers {
    program: Option<PathBuf>,
    directory: PathBuf,
    /// With the last time at which each was seen with a client.
    all: Mutex<BTreeMap<DatabaseName, (Arc<Pooler>, Instant)>>,
    /// Tells that the supervisor needs a new report.
    pub(super) changed: Notify,
}

impl Poolers {
    /// The caller has locked the data directory.
    pub fn new(program: Option<PathBuf>, data_dir: &Path) -> Result<Arc<Poolers>> {
        let directory = data_dir.join("pools");
        match std::fs::remove_dir_all(&directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            outcome => outcome.with_context(|| format!("could not remove {}", directory.display()))?,
        }
        Ok(Arc::new(Poolers {
            program: program.map(std::path::absolute).transpose()?,
            directory,
            all: Mutex::default(),
            changed: Notify::new(),
        }))
    }

    pub(super) async fn start_pgbouncer(
        &self,
        max_clients: usize,
    ) -> Result<(PgBouncer, Child, UnixListener)> {
        let directory = self.directory.join(Uuid::new_v4().to_string());
        PgBouncer::start(self.program.as_deref(), directory, max_clients).await
    }

    /// Counts a new client.
    pub(super) fn enter(self: &Arc<Self>, name: &DatabaseName) -> (Arc<Pooler>, Slot) {
        let mut all = self.all.lock();
        let (pooler, used_at) = all.entry(name.clone()).or_insert_with(|| {
            let pooler = Arc::new(Pooler::new(name.clone()));
            tokio::spawn(Arc::clone(self).remove_when_unused(Arc::clone(&pooler)));
            self.changed.notify_one();
            (pooler, Instant::now())
        });
        *used_at = Instant::now();
        (Arc::clone(pooler), pooler.clients.add())
    }

    async fn remove_when_unused(self: Arc<Self>, pooler: Arc<Pooler>) {
        loop {
            sleep(LINGER_POLL).await;
            let mut all = self.all.lock();
            let Some((_, used_at)) = all
                .get_mut(&pooler.name)
                .filter(|(it, _)| Arc::ptr_eq(it, &pooler))
            else {
                return;
            };
            if pooler.clients.get() > 0 {
                *used_at = Instant::now();
            } else if used_at.elapsed() >= LINGER {
                all.remove(&pooler.name);
                drop(all);
                return self.remove(&pooler);
            }
        }
    }

    /// Ends a pooler's PgBouncer. The next client gets a new one.
    pub(super) fn remove(&self, pooler: &Arc<Pooler>) {
        self.all
            .lock()
            .retain(|_, (other, _)| !Arc::ptr_eq(other, pooler));
        pooler.is_over.send_replace(true);
        self.changed.notify_one();
    }

    pub fn clients_of(&self, name: &DatabaseName) -> usize {
        self.all
            .lock()
            .get(name)
            .map_or(0, |(pooler, _)| pooler.clients.get())
    }

    pub fn clients(&self) -> usize {
        self.all
            .lock()
            .values()
            .map(|(pooler, _)| pooler.clients.get())
            .sum()
    }

    pub fn servers(&self) -> usize {
        self.all
            .lock()
            .values()
            .map(|(pooler, _)| pooler.load.borrow().servers)
            .sum()
    }

    /// Runs forever. Without an answer from the supervisor, no pool is paused.
    pub async fn follow_orders(self: Arc<Self>, supervisor: api::Client) {
        let mut report = PoolReport {
            gateway: Uuid::new_v4(),
            number: 0,
            pools: BTreeMap::new(),
        };
        loop {
            if report.pools.is_empty() {
                self.changed.notified().await;
            }
            report.number += 1;
            let state = |(pooler, _): &(Arc<Pooler>, _)| (pooler.name.clone(), pooler.load.borrow().state());
            report.pools = self.all.lock().values().map(state).collect();
            let request = supervisor.send(api::Method::POST, "/v1/gateway/pools", &report);
            let orders: Option<PoolOrders> = tokio::select! {
                () = self.changed.notified(), if !report.pools.is_empty() => continue,
                answer = timeout(LONG_POLL_TIMEOUT, request) => answer.ok().and_then(Result::ok),
            };
            for (name, (pooler, _)) in self.all.lock().iter() {
                let is_paused = orders.as_ref().is_some_and(|orders| orders.paused.contains(name));
                pooler.load.send_modify(|load| load.is_paused = is_paused);
            }
            if orders.is_none() {
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}
