//! The state that all work on volumes shares, and the saving and finding of records.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{Diagnosis, Operation, Problem};
use client::{ClientConfig, LocatedVolume, NodeWatch, save_record, with_name_lock};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Mutex as AsyncMutex, watch};
use types::{PgMajor, SourceVolume, VolumeId, VolumeName};
use uuid::Uuid;

use super::archived::LostNames;
use super::catalog::Catalog;
use super::relays::Relays;
use super::rivals::Followers;
use super::servers::ServerLists;
use super::steps::Steps;
use super::survey::Survey;
use crate::decide::growth::GrowthSettings;
use crate::keys::Keys;
use crate::lifecycle::{Helper, Lifecycle, Pending};
use crate::record::{Record, Stage};

pub(super) const OTHER_KEYS_REMEDY: &str = "restore the former keys, remove keys.id from the data directory, and restart the supervisor; if they are lost, adopt each database again";

#[derive(Clone, Debug)]
pub struct Options {
    pub data_dir: PathBuf,
    /// Not used.
    pub quorumctl: PathBuf,
    /// How long a survey waits for a node, beyond the time for connecting.
    pub node_timeout: Duration,
    /// How long a member may be unavailable before it is replaced.
    pub replace_after: Duration,
    pub growth: GrowthSettings,
    pub archive_credentials: Option<PathBuf>,
    pub archive_key: Option<PathBuf>,
    /// The directory of the credentials for followers' sources. With `None`, the supervisor's own are valid there.
    pub source_credentials: Option<PathBuf>,
}

/// The volumes of all databases. Every call may be canceled or repeated. The caller makes one change at a time for each name.
#[derive(Clone)]
pub struct Volumes(pub(super) Arc<Shared>);

pub(super) struct Shared {
    pub keys: Arc<Keys>,
    pub options: Options,
    pub watch: AsyncMutex<NodeWatch>,
    pub last_survey: Mutex<Option<Arc<Survey>>>,
    pub last_diagnosis: AsyncMutex<Option<(Instant, Diagnosis)>>,
    pub server_lists: ServerLists,
    pub steps: Steps,
    /// The source of each follower, as of the last survey that a read quorum of it has answered.
    pub sources: watch::Sender<BTreeMap<VolumeId, SourceVolume>>,
    pub relays: Relays,
    pub followers: Followers,
    /// The nodes of other regions, by their names.
    pub regions: Mutex<BTreeMap<String, Vec<String>>>,
    pub lost_names: LostNames,
    catalog: Mutex<Catalog>,
}

impl Volumes {
    /// # Errors
    /// The data directory cannot be used.
    pub fn new(keys: Arc<Keys>, options: Options) -> anyhow::Result<Volumes> {
        Ok(Volumes(Arc::new(Shared {
            catalog: Mutex::new(Catalog::open(&options.data_dir, keys.fingerprint())?),
            keys,
            options,
            watch: AsyncMutex::default(),
            last_survey: Mutex::default(),
            last_diagnosis: AsyncMutex::default(),
            server_lists: ServerLists::default(),
            steps: Steps::default(),
            sources: watch::Sender::default(),
            relays: Relays::default(),
            followers: Followers::default(),
            regions: Mutex::default(),
            lost_names: LostNames::default(),
        })))
    }

    /// Returns the last known records, without asking the nodes.
    pub fn cached(&self) -> Vec<Record> {
        self.catalog().records().cloned().collect()
    }

    pub(crate) fn lifecycle(&self, volume: VolumeId) -> Lifecycle {
        self.catalog().lifecycle(volume).cloned().unwrap_or_default()
    }

    pub(crate) fn withholds_servers(&self, volume: VolumeId) -> bool {
        self.catalog()
            .lifecycle(volume)
            .is_some_and(Lifecycle::withholds_servers)
    }

    pub(crate) fn is_working(&self, volume: VolumeId) -> bool {
        self.catalog()
            .lifecycle(volume)
            .is_some_and(|it| it.helper == Some(Helper::Working))
    }

    /// Returns the operations that have not ended, with the records that keep them.
    pub(crate) fn pending(&self) -> Vec<(Record, Pending)> {
        let catalog = self.catalog();
        let pending = |(record, lifecycle): (&Record, &Lifecycle)| {
            lifecycle.pending.clone().map(|pending| (record.clone(), pending))
        };
        catalog.entries().filter_map(pending).collect()
    }

    /// A new volume has the result of an operation while the old one still has the rest of its work.
    pub(crate) fn operation(&self, id: Uuid) -> Option<Operation> {
        let catalog = self.catalog();
        let lifecycles = || catalog.entries().map(|(_, lifecycle)| lifecycle);
        let running = lifecycles().filter_map(|it| Some(&it.pending.as_ref()?.operation));
        let ended = lifecycles().filter_map(|it| it.last_operation.as_ref());
        running.chain(ended).find(|operation| operation.id == id).cloned()
    }

    /// Returns the records of all databases. One is left out only if its volume is certainly gone. Opens no segment.
    ///
    /// # Errors
    /// `unavailable` if most nodes are silent and the others have no database; `conflict` if they have only databases of other keys.
    pub async fn discover(&self) -> Result<Vec<Record>, Problem> {
        let survey = self.learn().await?;
        // Spares that do not run yet must not keep a database from waking.
        let is_found = |located: &LocatedVolume| located.has_write_quorum() && located.record().is_some();
        if !survey.located.values().any(is_found) {
            survey.check_answered()?;
        }
        let records = self.cached();
        match self.catalog().unusable.values().next() {
            Some(problem) if records.is_empty() => {
                Err(Problem::conflict(format!("{problem}: {OTHER_KEYS_REMEDY}")))
            }
            _ => Ok(records),
        }
    }

    /// Keeps a standby's catalog current, so that it notices deletions while all nodes answer. The leader reports any failure.
    pub(crate) async fn keep_catalog(&self) -> std::convert::Infallible {
        const INTERVAL: Duration = Duration::from_secs(5);
        loop {
            drop(self.learn().await);
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Stores a record in its volume. This needs no writer, and disturbs none.
    ///
    /// # Errors
    /// `unavailable` without a write quorum. The record may count anyway.
    pub async fn save(&self, record: &Record) -> Result<(), Problem> {
        self.save_all(record, self.lifecycle(record.volume)).await
    }

    pub(crate) async fn save_all(&self, record: &Record, lifecycle: Lifecycle) -> Result<(), Problem> {
        let saved = self.store(record, lifecycle).await;
        // Full disks or an interrupted deletion may have left too few segments for a save.
        if saved.is_err() && record.stage == Stage::Deleting && self.reaches_nearly_all().await? {
            return Ok(());
        }
        saved
    }

    /// Changes the newest record under a lock of the nodes, so that a change by a second supervisor stays. Returns the result.
    pub(crate) async fn amend(
        &self,
        known: Record,
        change: impl FnOnce(&mut Record, &mut Lifecycle),
    ) -> Result<Record, Problem> {
        let volume = known.volume;
        let mut config = self.config(Some(volume))?;
        if let Some(located) = self.last_located(volume) {
            config.nodes = Vec::from_iter(
                located
                    .membership
                    .members
                    .into_iter()
                    .map(|member| member.address),
            );
        }
        let lock: VolumeName = format!("record-{}", volume.0.simple())
            .parse()
            .map_err(Problem::invalid)?;
        let amending = async {
            self.learn().await?;
            let newest = self.catalog().get(volume).cloned();
            // A deletion may have begun without a saved record.
            let mut record = newest.filter(|_| known.stage != Stage::Deleting).unwrap_or(known);
            let was_deleting = record.stage == Stage::Deleting;
            let mut lifecycle = self.lifecycle(volume);
            change(&mut record, &mut lifecycle);
            // A resource's placeholder has the note that its operation has failed.
            lifecycle
                .expires_at_ms
                .take_if(|_| lifecycle.is_placeholder && record.binding.owner.is_some());
            if was_deleting && record.stage != Stage::Deleting {
                return Err(Problem::conflict(format!(
                    "database {} is being deleted",
                    record.name
                )));
            }
            // Also if nothing changes: an earlier save may have failed, and still have reached a node.
            self.save_all(&record, lifecycle).await.map(|()| record)
        };
        let amended = with_name_lock(&config, &lock, amending).await;
        amended.map_err(|_| {
            Problem::unavailable("a second supervisor is changing the database: stop one of the two")
        })?
    }

    /// Returns a volume as of the last survey.
    pub(super) fn last_located(&self, volume: VolumeId) -> Option<LocatedVolume> {
        self.0.last_survey.lock().as_ref()?.located.get(&volume).cloned()
    }

    /// Returns the volume with this UUID or name, and its major version.
    ///
    /// # Errors
    /// There is no such volume, there are several, or it has no content.
    pub async fn find(&self, text: &str) -> Result<(VolumeId, PgMajor), Problem> {
        let survey = self.refresh().await?;
        let volumes = match text.parse() {
            Ok(uuid) => vec![VolumeId(uuid)],
            Err(_) => self.named(&survey, &text.parse().map_err(Problem::invalid)?),
        };
        let located = match volumes[..] {
            [] => None,
            [volume] => survey
                .located
                .get(&volume)
                .filter(|_| !self.catalog().deleted.contains(&volume)),
            _ => {
                return Err(Problem::conflict(format!(
                    "several volumes are named {text}: use a UUID"
                )));
            }
        };
        let located =
            located.ok_or_else(|| Problem::not_found(format!("the storage nodes have no volume {text}")))?;
        let facts = located.members().find_map(|(_, status)| status.facts);
        let facts = facts.ok_or_else(|| {
            Problem::conflict(format!("volume {text} has no content yet: start its server once"))
        })?;
        Ok((located.volume, facts.pg_major))
    }

    /// Whether a new survey shows that a database's volume no longer exists, as after a rejoin.
    pub(crate) async fn is_gone(&self, volume: VolumeId) -> bool {
        self.refresh().await.is_ok() && self.catalog().get(volume).is_none()
    }

    pub(super) async fn store(&self, record: &Record, lifecycle: Lifecycle) -> Result<(), Problem> {
        let stored = self.catalog().stored(record.clone(), lifecycle);
        let content = serde_json::to_vec(&stored).map_err(Problem::invalid)?;
        let saved = save_record(&self.config(Some(record.volume))?, content).await;
        self.catalog().put(saved.map_err(Problem::unavailable)?, stored);
        Ok(())
    }

    /// Updates the catalog with a new survey, which most nodes must answer.
    pub(super) async fn refresh(&self) -> Result<Arc<Survey>, Problem> {
        let survey = self.learn().await?;
        survey.check_answered().map(|()| survey)
    }

    /// Updates the catalog with a new survey.
    async fn learn(&self) -> Result<Arc<Survey>, Problem> {
        let survey = self.survey(Duration::ZERO).await?;
        self.take_in(&survey);
        Ok(survey)
    }

    pub(super) fn take_in(&self, survey: &Survey) {
        let mut gone = self.catalog().update(survey);
        // Tokens are also issued for the volumes of other regions, and by work that a deletion overtakes.
        let idle = self.0.keys.nodes.idle().into_iter();
        gone.extend(idle.filter(|volume| !survey.lists(*volume) && self.catalog().get(*volume).is_none()));
        gone.into_iter().for_each(|volume| self.0.keys.forget(volume));
    }

    /// Returns the volumes with this name, apart from deleted ones.
    pub(super) fn named(&self, survey: &Survey, name: &VolumeName) -> Vec<VolumeId> {
        let volumes = survey
            .listed
            .named(name)
            .0
            .into_iter()
            .map(|listed| listed.volume);
        volumes
            .filter(|volume| !self.catalog().deleted.contains(volume))
            .collect()
    }

    pub(super) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.0.catalog.lock()
    }

    pub(super) fn config(&self, volume: Option<VolumeId>) -> Result<ClientConfig, Problem> {
        self.0.keys.nodes.config(volume).map_err(Problem::unavailable)
    }
}
