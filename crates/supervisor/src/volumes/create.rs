//! Creates the volume of a new database or a branch.
//!
//! ```text
//! check the name ─▶ note the intent ─▶ make the volume ─▶ save the record
//! ```
//! By the note, a repeated request tells its own volume from a foreign one of that name. The UUID is signed for the same purpose,
//! because a pod loses its notes.

use api::{DatabaseName, Locale, Problem};
use client::{
    Copies, LocatedVolume, NewClone, NodeReport, clone_volume, clone_volume_without_archive,
    create_drill_volume_with_shares, create_volume_beside, create_volume_with_shares, locate_volume,
    with_name_lock,
};
use quorum::segment::ANY_CLUSTER;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use types::{Membership, ShareCount, SourceVolume, VolumeId, VolumeName};

use super::Volumes;
use super::handle::OTHER_KEYS_REMEDY;
use super::layout::WantedShares;
use super::point_in_time::resolve_time;
use super::survey::Survey;
use crate::lifecycle::{Generations, Lifecycle};
use crate::record::{Record, Stage};

/// The complete copies with which a clone or a restore counts as finished.
const WRITE_QUORUM: usize = 4;

/// The first content of a volume. Times are absolute.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Source {
    Empty,
    Present(VolumeId),
    Past(VolumeId, String),
    Archived(VolumeId, Option<String>),
    Follower(SourceVolume),
    /// Empty, on the nodes of this volume.
    Beside(VolumeId),
    /// The following four get no archive. This one is empty.
    Scratch,
    ScratchBeside(VolumeId),
    ScratchClone(VolumeId),
    /// The end of a volume's archive.
    Drill(VolumeId),
}

impl Source {
    pub fn original(&self) -> Option<VolumeId> {
        match self {
            Source::Empty | Source::Beside(_) | Source::Scratch | Source::ScratchBeside(_) => None,
            Source::Present(volume)
            | Source::Past(volume, _)
            | Source::Archived(volume, _)
            | Source::ScratchClone(volume)
            | Source::Drill(volume) => Some(*volume),
            Source::Follower(source) => Some(source.volume),
        }
    }
}

/// A creation that has begun.
#[derive(Serialize, Deserialize)]
pub struct Intent {
    pub volume: VolumeId,
    source: Source,
}

impl Volumes {
    /// Creates an empty volume with the record. The result has its final UUID, which may be that of an interrupted attempt.
    ///
    /// # Errors
    /// `conflict` if the name is taken; `unavailable` unless six nodes are ready.
    pub async fn create(&self, record: Record) -> Result<Record, Problem> {
        self.create_with_shares(record, None).await
    }

    /// Like [`Volumes::create`], with a node in each zone for each share.
    ///
    /// # Errors
    /// Also `conflict` if the shares lack nodes or an archive.
    pub async fn create_with_shares(
        &self,
        record: Record,
        shares: Option<WantedShares>,
    ) -> Result<Record, Problem> {
        self.create_with_locale(record, shares, Locale::default()).await
    }

    pub(crate) async fn create_with_locale(
        &self,
        record: Record,
        shares: Option<WantedShares>,
        locale: Locale,
    ) -> Result<Record, Problem> {
        if let Some(wanted) = shares {
            wanted.check_new_volume(&self.refresh().await?.reports)?;
        }
        let count = shares.map_or(ShareCount::ONE, |wanted| wanted.count);
        let lifecycle = Lifecycle {
            locale,
            generations: Generations {
                owner: 1,
                ..Generations::default()
            },
            ..Lifecycle::default()
        };
        self.establish(record, lifecycle, Source::Empty, Some(count))
            .await
    }

    /// Like [`Volumes::create`], with the content of `original`, now or at an earlier time. Four nodes are enough.
    ///
    /// # Errors
    /// Also `invalid` if the time cannot be read, is in the future, or is no longer kept.
    pub async fn branch(
        &self,
        mut record: Record,
        original: VolumeId,
        time: Option<String>,
    ) -> Result<Record, Problem> {
        let time = time.as_deref().map(resolve_time).transpose()?;
        if let Some(origin) = &mut record.origin {
            origin.time.clone_from(&time);
        }
        let source = time.map_or(Source::Present(original), |time| Source::Past(original, time));
        // The data may be that of a former state.
        let model = record.origin.as_ref().map_or(original, |it| VolumeId(it.volume));
        self.establish(record, self.lifecycle(model).of_copy(), source, None)
            .await
    }

    /// Without `shares`, the volume has those of its source.
    pub(crate) async fn establish(
        &self,
        mut record: Record,
        lifecycle: Lifecycle,
        source: Source,
        shares: Option<ShareCount>,
    ) -> Result<Record, Problem> {
        let name: VolumeName = record.name.as_str().parse().map_err(Problem::invalid)?;
        let survey = self.refresh().await?;
        if let Some(known) = self.catalog().records().find(|known| known.name == record.name) {
            if known.stage == Stage::Creating && known.origin == record.origin {
                return Ok(known.clone());
            }
            return Err(Problem::conflict(format!("database {name} already exists")));
        }
        record.stage = Stage::Creating;
        record.volume = self
            .resume(&survey, &record.name, &source, shares)?
            .unwrap_or_else(|| self.sign(record.volume, &record.name, &source));
        let volume = record.volume;
        self.clear_name(&survey, &name, volume).await?;
        if !survey.lists(volume) {
            let intent = Intent { volume, source };
            self.catalog()
                .save_intent(&record.name, &intent)
                .map_err(Problem::unavailable)?;
            if let Err(problem) = self.make(&intent, &name, shares.unwrap_or_default()).await {
                if problem.kind == api::ProblemKind::Invalid {
                    self.catalog().remove_intent(&record.name);
                    self.0.keys.forget(volume);
                }
                return Err(problem);
            }
        }
        self.store(&record, lifecycle).await.map(|()| record)
    }

    /// Deletes what a creation has made before its first record. Returns the record instead, if it has one.
    pub(crate) async fn abandon_creation(&self, name: &DatabaseName) -> Result<Option<Record>, Problem> {
        let survey = self.refresh().await?;
        let mut catalog = self.catalog();
        if let Some(record) = catalog.records().find(|record| record.name == *name) {
            let is_unfinished = matches!(record.stage, Stage::Creating | Stage::Deleting);
            return Ok(is_unfinished.then(|| record.clone()));
        }
        let noted = catalog.intent(name).map(|intent| intent.volume);
        for volume in noted.into_iter().chain(self.unrecorded(&survey, name)) {
            catalog.mark_deleted(volume).map_err(Problem::unavailable)?;
        }
        catalog.remove_intent(name);
        Ok(None)
    }

    /// Returns the volume of an interrupted attempt, if it is complete and not outdated, or has no segment yet. Otherwise marks it as deleted.
    fn resume(
        &self,
        survey: &Survey,
        name: &DatabaseName,
        source: &Source,
        shares: Option<ShareCount>,
    ) -> Result<Option<VolumeId>, Problem> {
        let mut catalog = self.catalog();
        let noted = catalog
            .intent(name)
            .map(|intent| (intent.volume, intent.source == *source));
        let signed = self
            .unrecorded(survey, name)
            .map(|volume| (volume, self.sign(volume, name, source) == volume));
        let mut attempts = noted.into_iter().chain(signed);
        let Some((earlier, has_same_source)) = attempts.find(|(volume, _)| !catalog.deleted.contains(volume))
        else {
            return Ok(None);
        };
        let located = survey.located.get(&earlier);
        // Somebody has adopted it, or started a server on it.
        if located
            .is_some_and(|it| it.record().is_some() || it.members().any(|(_, status)| status.owner.is_some()))
        {
            return Ok(None);
        }
        let is_finished = |copies: &Copies| {
            copies.are_complete() || (source.original().is_some() && copies.complete >= WRITE_QUORUM)
        };
        let is_usable = located.map_or(!survey.lists(earlier), |it| {
            // The original has moved on since that clone, but the branch would get the present date.
            !matches!(source, Source::Present(_) | Source::ScratchClone(_))
                && Copies::of(&it.reports).iter().any(is_finished)
                && shares.is_none_or(|count| count == it.membership.share_count)
        });
        if has_same_source && is_usable {
            return Ok(Some(earlier));
        }
        if !survey.is_nearly_complete() {
            return Err(survey.too_few_answers());
        }
        catalog.mark_deleted(earlier).map_err(Problem::unavailable)?;
        Ok(None)
    }

    fn sign(&self, volume: VolumeId, name: &DatabaseName, source: &Source) -> VolumeId {
        self.0
            .keys
            .sign_volume(volume, name, &serde_json::json!(source).to_string())
    }

    /// Returns the volumes that were made for this name and have certainly never been a database.
    fn unrecorded(&self, survey: &Survey, name: &DatabaseName) -> impl Iterator<Item = VolumeId> {
        let is_unrecorded = |located: &&LocatedVolume| {
            // A silent node or a damaged segment could hide a record.
            let mut segments = located.reports.iter().flat_map(NodeReport::segments);
            survey.silent.is_empty()
                && segments.all(|status| status.record.is_none() && !status.state.is_unusable())
                && self.0.keys.has_signed(located.volume, name)
        };
        survey
            .located
            .values()
            .filter(is_unrecorded)
            .map(|located| located.volume)
    }

    /// Checks that no volume but `own` has the name, and removes the remains of deleted ones that had it.
    pub(super) async fn clear_name(
        &self,
        survey: &Survey,
        name: &VolumeName,
        own: VolumeId,
    ) -> Result<(), Problem> {
        if let Some(other) = self.named(survey, name).into_iter().find(|other| *other != own) {
            return Err(Problem::conflict(match self.catalog().unusable.get(&other) {
                Some(problem) => format!("{problem}: {OTHER_KEYS_REMEDY}"),
                None => {
                    format!("volume {other} has the name {name}: choose another name, or adopt that volume")
                }
            }));
        }
        for listed in survey.listed.named(name).0 {
            self.finish_deletion(listed.volume).await?;
        }
        Ok(())
    }

    async fn make(&self, intent: &Intent, name: &VolumeName, shares: ShareCount) -> Result<(), Problem> {
        let config = self.config(Some(intent.volume))?;
        let (volume, is_archived) = (
            intent.volume,
            matches!(
                intent.source,
                Source::Empty | Source::Beside(_) | Source::Present(_)
            ),
        );
        let made = match &intent.source {
            Source::Empty | Source::Scratch => {
                with_name_lock(
                    &config,
                    name,
                    self.make_empty(volume, name, shares, None, is_archived),
                )
                .await
            }
            Source::Beside(other) | Source::ScratchBeside(other) => {
                let other = locate_volume(&self.config(Some(*other))?).await;
                let beside = Some(other.map_err(Problem::unavailable)?.membership);
                with_name_lock(
                    &config,
                    name,
                    self.make_empty(volume, name, shares, beside, is_archived),
                )
                .await
            }
            Source::Present(original) | Source::ScratchClone(original) => {
                with_name_lock(
                    &config,
                    name,
                    self.make_clone(volume, name, *original, is_archived),
                )
                .await
            }
            // A clone and a restore lock the name themselves.
            Source::Past(original, time) => return self.make_past(volume, name, *original, time).await,
            Source::Archived(original, time) => {
                return self
                    .make_restored(volume, name, *original, time.as_deref(), false)
                    .await;
            }
            Source::Drill(original) => return self.make_restored(volume, name, *original, None, true).await,
            Source::Follower(source) => return self.make_follower(volume, name, source.clone()).await,
        };
        made.map_err(Problem::unavailable)?
    }

    async fn make_empty(
        &self,
        volume: VolumeId,
        name: &VolumeName,
        shares: ShareCount,
        beside: Option<Membership>,
        is_archived: bool,
    ) -> Result<(), Problem> {
        let (config, name) = (self.config(Some(volume))?, name.clone());
        // The future is not `Send`.
        let create = move || {
            let (runtime, name) = (Handle::current(), Some(&name));
            if let Some(other) = beside {
                return runtime.block_on(create_volume_beside(&config, &other, name, !is_archived));
            }
            match is_archived {
                true => runtime.block_on(create_volume_with_shares(
                    &config,
                    ANY_CLUSTER,
                    name,
                    shares,
                    &|_| {},
                )),
                false => runtime.block_on(create_drill_volume_with_shares(
                    &config,
                    ANY_CLUSTER,
                    name,
                    shares,
                    &|_| {},
                )),
            }
        };
        let created = spawn_blocking(create).await.map_err(Problem::unavailable)?;
        created.map(drop).map_err(Problem::unavailable)
    }

    async fn make_clone(
        &self,
        volume: VolumeId,
        name: &VolumeName,
        original: VolumeId,
        is_archived: bool,
    ) -> Result<(), Problem> {
        let new = NewClone {
            volume,
            name: Some(name.clone()),
            until: None,
            token: self.config(Some(volume))?.transport.token,
        };
        let config = self.config(Some(original))?;
        let cloned = match is_archived {
            true => clone_volume(&config, &new).await,
            false => clone_volume_without_archive(&config, &new).await,
        };
        cloned.map(drop).map_err(Problem::unavailable)
    }
}
