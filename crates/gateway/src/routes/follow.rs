//! Keeps the routes up to date. One task sends all requests, so an old answer never replaces a newer one.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::store::Store;
use super::{Destination, Request, Table};
use crate::protocol::{Refusal, sqlstate};

/// How long to wait for an answer that the supervisor delays for up to 25 seconds, and for an immediate one.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(35);
const FETCH_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to delay a refusal for newer routes.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to pause between requests, however many clients name unknown databases.
const MIN_PAUSE: Duration = Duration::from_millis(25);
/// How long to pause after a failure, unless a client is waiting.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long to pause after the routes could not be saved.
const SAVE_PAUSE: Duration = Duration::from_secs(10);

pub struct Routes {
    pub store: Store,
    supervisor: api::Client,
    /// By which the supervisor tells gateways apart. It needs no escaping in a URL.
    name: String,
    table: watch::Sender<Option<Arc<Table>>>,
    last_fetch: watch::Sender<Fetch>,
    demand: Notify,
}

struct Fetch {
    asked_at: Instant,
    problem: Option<String>,
}

impl Routes {
    /// Begins with the routes in the data directory.
    pub fn open(directory: &Path, supervisor: api::Client, listen: &str) -> Result<Routes> {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let mut name = format!("{host}:{}", listen.rsplit(':').next().unwrap_or_default());
        name.retain(|it| it.is_ascii_alphanumeric() || "-.:".contains(it));
        let store = Store::open(directory)
            .with_context(|| format!("could not use the data directory {}", directory.display()))?;
        let saved = store.load().unwrap_or_else(|error| {
            tracing::warn!("ignoring the routes in {}: {error:#}", directory.display());
            None
        });
        Ok(Routes {
            store,
            supervisor,
            name,
            table: watch::Sender::new(saved.map(Arc::new)),
            last_fetch: watch::Sender::new(Fetch {
                asked_at: Instant::now(),
                problem: Some("the supervisor has not answered yet".to_owned()),
            }),
            demand: Notify::new(),
        })
    }

    pub fn table(&self) -> Option<Arc<Table>> {
        self.table.borrow().clone()
    }

    /// Returns the reason why the routes may be outdated.
    pub fn problem(&self) -> Option<String> {
        self.last_fetch.borrow().problem.clone()
    }

    /// Waits a limited time for the outcome of a request that begins after this call. Concurrent calls share it.
    pub async fn refresh(&self) {
        let (now, mut fetches) = (Instant::now(), self.last_fetch.subscribe());
        self.demand.notify_one();
        drop(timeout(REFRESH_TIMEOUT, fetches.wait_for(|fetch| fetch.asked_at >= now)).await);
    }

    /// Finds a client's database. Refuses only after a refresh, because it may just have been created, started or changed.
    pub async fn resolve(&self, request: &Request) -> Result<Destination, Refusal> {
        if let Some(Ok(destination)) = self.table().map(|table| table.resolve(request)) {
            return Ok(destination);
        }
        self.refresh().await;
        let table = self.table().ok_or_else(|| {
            let message = format!(
                "the gateway has no routes yet: {}",
                self.problem().unwrap_or_default()
            );
            Refusal::new(sqlstate::CANNOT_CONNECT_NOW, message)
                .with_hint("Start the supervisor, and check the gateway's --supervisor and --token-file.")
        })?;
        table.resolve(request)
    }

    /// Runs forever.
    pub async fn follow(self: Arc<Self>) {
        tokio::join!(self.keep_saving(self.table.subscribe()), self.keep_fetching());
    }

    async fn keep_fetching(&self) {
        self.update(None).await;
        loop {
            sleep(MIN_PAUSE).await;
            match self.table().filter(|_| self.problem().is_none()) {
                Some(table) => tokio::select! {
                    biased;
                    () = self.demand.notified() => {}
                    () = self.update(Some(&table.source.routes.version)) => continue,
                },
                None => drop(timeout(RETRY_PAUSE, self.demand.notified()).await),
            }
            self.update(None).await;
        }
    }

    async fn update(&self, known: Option<&str>) {
        let asked_at = Instant::now();
        let problem = self.fetch(known).await.err().map(|error| format!("{error:#}"));
        match &problem {
            _ if problem == self.problem() => {}
            Some(problem) => tracing::warn!("could not update the routes: {problem}"),
            None => tracing::info!("the routes are up to date"),
        }
        self.last_fetch.send_replace(Fetch { asked_at, problem });
    }

    async fn fetch(&self, known: Option<&str>) -> Result<()> {
        let (path, limit) = match known {
            Some(version) => (
                format!("/v1/gateway/routes?gateway={}&known={version}", self.name),
                LONG_POLL_TIMEOUT,
            ),
            None => ("/v1/gateway/routes".to_owned(), FETCH_TIMEOUT),
        };
        let answer = timeout(limit, self.supervisor.call(api::Method::GET, &path)).await;
        let routes: api::RegionRoutes = answer.context("the supervisor does not answer")??;
        if self.table().is_none_or(|table| table.source != routes) {
            self.table.send_replace(Some(Arc::new(Table::new(routes)?)));
        }
        Ok(())
    }

    /// No client waits for the disk.
    async fn keep_saving(self: &Arc<Self>, mut tables: watch::Receiver<Option<Arc<Table>>>) {
        while tables.changed().await.is_ok() {
            let routes = Arc::clone(self);
            let save = move || routes.table().map_or(Ok(()), |table| routes.store.save(&table));
            if let Ok(Err(error)) = tokio::task::spawn_blocking(save).await {
                tracing::warn!("could not save the routes: {error}");
                tables.mark_changed();
                sleep(SAVE_PAUSE).await;
            }
        }
    }
}
