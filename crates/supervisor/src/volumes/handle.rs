//! The state that all work on volumes shares, and the saving and finding of records.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{Diagnosis, Problem};
use client::{ClientConfig, NodeWatch, save_record};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Mutex as AsyncMutex, watch};
use types::{PgMajor, SourceVolume, VolumeId, VolumeName};

use super::catalog::Catalog;
use super::relays::Relays;
use super::servers::ServerLists;
use super::steps::Steps;
use super::survey::Survey;
use crate::decide::growth::GrowthSettings;
use crate::keys::Keys;
use crate::record::{Record, Stage};

pub(super) const OTHER_KEYS_REMEDY: &str = "restore the former keys, remove keys.id from the data directory, and restart the supervisor; if they are lost, adopt each database again";

#[derive(Clone, Debug)]
pub struct Options {
    pub data_dir: PathBuf,
    /// The path of the program.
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
        })))
    }

    /// Returns the last known records, without asking the nodes.
    pub fn cached(&self) -> Vec<Record> {
        self.catalog().records().cloned().collect()
    }

    /// Returns the records of all databases. One is left out only if its volume is certainly gone. Opens no segment.
    ///
    /// # Errors
    /// `unavailable` if too few nodes answer; `conflict` if they have only databases of other keys.
    pub async fn discover(&self) -> Result<Vec<Record>, Problem> {
        self.refresh().await?;
        let records = self.cached();
        match self.catalog().unusable.values().next() {
            Some(problem) if records.is_empty() => {
                Err(Problem::conflict(format!("{problem}: {OTHER_KEYS_REMEDY}")))
            }
            _ => Ok(records),
        }
    }

    /// Stores a record in its volume. This needs no writer, and disturbs none.
    ///
    /// # Errors
    /// `unavailable` without a write quorum. The record may count anyway.
    pub async fn save(&self, record: &Record) -> Result<(), Problem> {
        let saved = self.store(record).await;
        // Full disks or an interrupted deletion may have left too few segments for a save.
        if saved.is_err() && record.stage == Stage::Deleting && self.reaches_nearly_all().await? {
            return Ok(());
        }
        saved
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

    pub(super) async fn store(&self, record: &Record) -> Result<(), Problem> {
        let content = serde_json::to_vec(&self.catalog().stored(record)).map_err(Problem::invalid)?;
        let saved = save_record(&self.config(Some(record.volume))?, content).await;
        self.catalog()
            .put(saved.map_err(Problem::unavailable)?, record.clone());
        Ok(())
    }

    /// Updates the catalog with a new survey, which most nodes must answer.
    pub(super) async fn refresh(&self) -> Result<Arc<Survey>, Problem> {
        let survey = self.survey(Duration::ZERO).await?;
        let gone = self.catalog().update(&survey);
        gone.into_iter().for_each(|volume| self.0.keys.forget(volume));
        survey.check_answered().map(|()| survey)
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
