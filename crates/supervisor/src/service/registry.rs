//! The databases by name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::{DatabaseName, Problem};
use tokio::sync::{OwnedMutexGuard, watch};
use types::VolumeId;

use super::database::Database;
use super::gateways::Gateways;
use super::pools::Pools;
use super::runs::Runs;
use super::turns::{Turn, Turns};
use super::{Endpoint, control};
use crate::driver::Driver;
use crate::keys::Keys;
use crate::lifecycle::Lifecycle;
use crate::record::{Record, Stage};
use crate::volumes::Volumes;

/// How often to compare the databases with the nodes' volumes.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);

/// Everything that a [`Service`] acts on.
pub struct Parts {
    pub keys: Arc<Keys>,
    pub volumes: Volumes,
    pub driver: Arc<dyn Driver>,
    pub usage_dir: PathBuf,
    /// The databases that count as awake, beside those whose files in `usage_dir` say so. With `None`, all without a file do.
    pub awake: Option<BTreeSet<VolumeId>>,
    pub gateway: Endpoint,
    /// The address of the computes that report none of their own.
    pub compute_host: Option<String>,
}

#[derive(Default)]
pub(super) struct Registry {
    pub databases: BTreeMap<DatabaseName, Arc<Database>>,
    /// False until a list of databases has come from the nodes or from the disk.
    is_loaded: bool,
}

impl Registry {
    /// A database that has the name has been replaced by this one, and has no computes.
    fn put(&mut self, name: DatabaseName, database: Arc<Database>) {
        if let Some(replaced) = self.databases.insert(name, database) {
            replaced.retired.notify_one();
        }
    }
}

#[derive(Clone)]
pub struct Service {
    pub(super) parts: Arc<Parts>,
    /// Also notifies when a record changes.
    pub(super) registry: watch::Sender<Registry>,
    pub(super) adoptions: Arc<Turn>,
    pub(super) runs: Arc<Runs>,
    pub(super) gateways: Gateways,
    pub(super) pools: Pools,
    turns: Turns,
}

impl Service {
    /// Starts the tasks of all databases, and those that find, heal and grow volumes, and relay the log to followers.
    pub fn run(parts: Parts) -> Service {
        let service = Service {
            parts: Arc::new(parts),
            registry: watch::Sender::default(),
            adoptions: Arc::default(),
            runs: Arc::default(),
            gateways: Gateways::default(),
            pools: Pools::default(),
            turns: Turns::default(),
        };
        service.follow_volumes();
        service
            .registry
            .send_modify(|registry| registry.is_loaded = !registry.databases.is_empty());
        tokio::spawn(service.parts.volumes.clone().keep_healing());
        tokio::spawn(service.parts.volumes.clone().keep_growing());
        tokio::spawn(service.parts.volumes.clone().keep_relaying());
        tokio::spawn(service.parts.volumes.clone().keep_one_primary());
        tokio::spawn(service.clone().keep_copying_passwords());
        tokio::spawn(service.clone().keep_discovering());
        tokio::spawn(service.clone().follow_regions());
        service
    }

    /// Fails while nothing is known, because an empty list would be a lie that gateways store.
    pub async fn load(&self) -> Result<(), Problem> {
        if self.registry.borrow().is_loaded {
            return Ok(());
        }
        self.discover().await
    }

    pub(crate) fn data_dir(&self) -> &std::path::Path {
        self.parts.keys.data_dir()
    }

    pub(crate) fn awake_volumes(&self) -> BTreeSet<VolumeId> {
        let awake = self
            .all()
            .into_iter()
            .filter(|database| database.status.borrow().is_awake);
        awake.map(|database| database.volume).collect()
    }

    pub(super) fn all(&self) -> Vec<Arc<Database>> {
        self.registry.borrow().databases.values().cloned().collect()
    }

    pub(super) fn get(&self, name: &DatabaseName) -> Option<Arc<Database>> {
        self.registry.borrow().databases.get(name).cloned()
    }

    pub(super) fn of_volume(&self, volume: VolumeId) -> Option<Arc<Database>> {
        let registry = self.registry.borrow();
        let mut databases = registry.databases.values();
        databases.find(|database| database.volume == volume).cloned()
    }

    pub(super) async fn find(&self, name: &DatabaseName) -> Result<Arc<Database>, Problem> {
        self.load().await?;
        self.get(name)
            .ok_or_else(|| Problem::not_found(format!("there is no database {name}")))
    }

    pub(super) fn insert(&self, record: Record) -> Arc<Database> {
        let name = record.name.clone();
        let database = Arc::new(Database::new(record, &self.parts));
        tokio::spawn(control::run(
            Arc::clone(&self.parts),
            self.pools.clone(),
            Arc::clone(&database),
        ));
        self.registry
            .send_modify(|registry| registry.put(name, Arc::clone(&database)));
        database
    }

    /// Changes the record in the volume, and then acts on it.
    pub(super) async fn update(
        &self,
        database: &Database,
        change: impl FnOnce(&mut Record),
    ) -> Result<(), Problem> {
        self.update_all(database, |record, _| change(record)).await
    }

    pub(super) async fn update_all(
        &self,
        database: &Database,
        change: impl FnOnce(&mut Record, &mut Lifecycle),
    ) -> Result<(), Problem> {
        let record = self.parts.volumes.amend(database.record(), change).await?;
        self.publish(database, record);
        Ok(())
    }

    /// If the record has another name, the caller has the turn of that one.
    pub(super) fn publish(&self, database: &Database, record: Record) {
        self.registry.send_modify(|registry| {
            let former_name = database.record().name;
            if former_name != record.name
                && let Some(moved) = registry.databases.remove(&former_name)
            {
                registry.put(record.name.clone(), moved);
            }
            database.set_record(record);
        });
    }

    pub(super) async fn turn(&self, name: &DatabaseName) -> OwnedMutexGuard<()> {
        self.turns.of(name).lock_owned().await
    }

    pub(super) fn try_turn(&self, name: &DatabaseName) -> Option<OwnedMutexGuard<()>> {
        self.turns.of(name).try_lock_owned().ok()
    }

    pub(super) async fn in_turn<T, F>(
        &self,
        name: &DatabaseName,
        operation: impl FnOnce(Service, DatabaseName) -> F,
    ) -> Result<T, Problem>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Problem>> + Send + 'static,
    {
        self.turns.run(name, operation(self.clone(), name.clone())).await
    }

    async fn keep_discovering(self) {
        let mut has_failed = false;
        loop {
            let outcome = self.discover().await;
            if let (Err(problem), false) = (&outcome, has_failed) {
                tracing::warn!(%problem, "cannot list the volumes");
            }
            has_failed = outcome.is_err();
            tokio::time::sleep(DISCOVERY_INTERVAL).await;
        }
    }

    pub(super) async fn discover(&self) -> Result<(), Problem> {
        self.parts.volumes.discover().await?;
        self.follow_volumes();
        self.resume_operations();
        self.delete_expired();
        self.begin_maintenance();
        self.registry
            .send_if_modified(|registry| !std::mem::replace(&mut registry.is_loaded, true));
        Ok(())
    }

    /// Takes in the volumes' records, and finishes deletions. Names with a running operation wait for the next time.
    pub(super) fn follow_volumes(&self) {
        let cached = || {
            BTreeMap::from_iter(
                self.parts
                    .volumes
                    .cached()
                    .into_iter()
                    .map(|record| (record.volume, record)),
            )
        };
        let records = cached();
        let is_known = |record: &Record| {
            self.get(&record.name)
                .is_some_and(|known| known.record() == *record)
        };
        let mut news = Vec::from_iter(records.values().filter(|record| !is_known(record)));
        // Known volumes come first, because one of them may have given up the name of a new one.
        news.sort_by_cached_key(|record| self.of_volume(record.volume).is_none());
        for record in news {
            if let Some(_turn) = self.try_turn(&record.name)
                && cached().get(&record.volume) == Some(record)
            {
                match (self.of_volume(record.volume), self.get(&record.name)) {
                    (None, None) => drop(self.insert(record.clone())),
                    // A save has failed but taken effect, or the local copy was outdated.
                    (Some(known), named)
                        if named.as_ref().is_none_or(|named| named.volume == known.volume)
                            && known.record().stage != Stage::Deleting =>
                    {
                        self.publish(&known, record.clone())
                    }
                    _ => {}
                }
            }
        }
        for database in self.all() {
            let record = database.record();
            let is_over = |records: &BTreeMap<_, _>| {
                record.stage == Stage::Deleting || !records.contains_key(&record.volume)
            };
            if is_over(&records)
                && let Some(turn) = self.try_turn(&record.name)
                && is_over(&cached())
                && self
                    .get(&record.name)
                    .is_some_and(|current| Arc::ptr_eq(&current, &database))
            {
                let service = self.clone();
                tokio::spawn(async move {
                    let _turn = turn;
                    if let Err(problem) = service.retire(&database).await {
                        tracing::warn!(database = %record.name, %problem, "cannot finish the deletion");
                    }
                });
            }
        }
    }

    /// Stops a database and forgets it. Its volume is deleted only if the record says so.
    pub(super) async fn retire(&self, database: &Database) -> Result<(), Problem> {
        let record = database.record();
        if record.stage != Stage::Deleting {
            self.publish(
                database,
                Record {
                    stage: Stage::Stopped,
                    ..record.clone()
                },
            );
        }
        database.await_stop().await?;
        self.parts.driver.forget(record.volume).await?;
        if record.stage == Stage::Deleting {
            self.parts.volumes.archive_before_deletion(&record).await;
            self.parts.volumes.delete(record.volume).await?;
        }
        self.registry
            .send_modify(|registry| drop(registry.databases.remove(&record.name)));
        database.retired.notify_one();
        tracing::info!(database = %record.name, volume = %record.volume, "deleted");
        Ok(())
    }
}
