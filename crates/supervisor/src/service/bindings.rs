//! The operations with which the operator binds databases to its resources.

use agent::messages::Phase;
use api::{DatabaseName, Layout, Problem, State};

use super::Service;
use super::database::{Database, compute_name};
use super::describe::state;
use crate::record::{Record, Stage};
use crate::volumes::Volumes;

/// The parts of a database's state that do not change with its load. They are cheap to poll.
#[derive(Clone, PartialEq, Debug)]
pub struct Summary {
    pub record: Record,
    /// False until the computes have been asked for their first reports.
    pub is_observed: bool,
    pub state: State,
    pub writer: Option<String>,
    pub replicas: usize,
    pub problem: Option<String>,
    /// The explanation, if the writer has not started with its new parameters.
    pub fallback: Option<String>,
    pub pending_restart: Vec<String>,
    /// `None` until the nodes have answered.
    pub storage: Option<StorageSummary>,
}

/// The parts of a [`Layout`] that rarely change.
#[derive(Clone, PartialEq, Debug)]
pub struct StorageSummary {
    pub quota_bytes: Option<u64>,
    pub quota_used_percent: Option<u64>,
    pub share_count: u32,
    pub is_splitting: bool,
    /// The fewest zones that serve any share.
    pub serving_zones: usize,
    pub obstacle: Option<String>,
}

impl From<Layout> for StorageSummary {
    fn from(layout: Layout) -> StorageSummary {
        let usage = layout.quota_used_bytes.zip(layout.quota_bytes);
        StorageSummary {
            quota_bytes: layout.quota_bytes,
            quota_used_percent: usage.map(|(used, limit)| used.saturating_mul(100) / limit),
            share_count: layout.share_count,
            is_splitting: layout.is_splitting,
            serving_zones: layout.shares.iter().map(|share| share.zones).min().unwrap_or(0),
            obstacle: layout.obstacle,
        }
    }
}

fn summarize(database: &Database, volumes: &Volumes) -> Summary {
    let storage = volumes.layout(database.volume).map(Into::into);
    let (record, status) = (database.record(), database.status.borrow());
    let replicas = status
        .computes
        .values()
        .filter(|report| report.phase == Phase::Replica);
    Summary {
        is_observed: status.round > 0,
        state: state(&record, &status),
        writer: status.writer.map(|slot| compute_name(&record, slot)),
        replicas: replicas.count(),
        problem: status.problem.clone().filter(|_| status.is_awake),
        fallback: status.fallback(),
        pending_restart: status.pending_restart(),
        storage,
        record,
    }
}

impl Service {
    /// Returns the known databases. There may be others until [`Service::load`] has succeeded.
    pub fn summaries(&self) -> Vec<Summary> {
        self.all()
            .iter()
            .map(|database| summarize(database, &self.parts.volumes))
            .collect()
    }

    pub fn summary(&self, name: &DatabaseName) -> Option<Summary> {
        self.get(name)
            .map(|database| summarize(&database, &self.parts.volumes))
    }

    /// Changes a record at any stage, and waits for no compute.
    pub async fn amend(
        &self,
        name: &DatabaseName,
        change: impl FnOnce(&mut Record) + Send + 'static,
    ) -> Result<(), Problem> {
        self.in_turn(name, |service, name| async move {
            let database = service.find(&name).await?;
            service.update(&database, change).await
        })
        .await
    }

    /// Finishes an interrupted creation, if there is one. A branch no longer needs its original for this.
    pub async fn resume_creation(&self, name: &DatabaseName) -> Result<(), Problem> {
        self.in_turn(name, |service, name| async move {
            let database = service.find(&name).await?;
            service.finish_creation(&database, None).await.map(drop)
        })
        .await
    }

    /// Stops a database whose resource is gone, and keeps its volume. The owner is cleared last, so that a successor repeats this.
    pub async fn release(&self, name: &DatabaseName) -> Result<(), Problem> {
        self.in_turn(name, |service, name| async move {
            let database = service.find(&name).await?;
            let stop = |record: &mut Record| {
                record.binding.generation = None;
                match record.stage {
                    // Only its owner keeps it running.
                    Stage::Creating => record.binding.owner = None,
                    Stage::Ready => record.stage = Stage::Stopped,
                    Stage::Stopped | Stage::Deleting => {}
                }
            };
            service.update(&database, stop).await?;
            database.await_stop().await?;
            service.parts.driver.forget(database.volume).await?;
            service
                .update(&database, |record| record.binding.owner = None)
                .await
        })
        .await
    }
}
