//! The steps on the nodes with which a database changes its volume or its name, or comes back.

use api::{DatabaseName, Problem};
use client::{HeldVolume, load_record, locate_volume, rename_volume};
use operations::{Context, settings};
use pgdata::configuration::Configuration;
use quorum::follow::Taker;
use types::{ShareCount, VolumeId, VolumeName};

use super::{EarlierRecord, Volumes};
use crate::record::{Record, Stage};

impl Volumes {
    /// Returns the newest record of a volume, or `None` if that is certainly deleted.
    pub(crate) async fn current_record(&self, volume: VolumeId) -> Result<Option<Record>, Problem> {
        let survey = self.refresh().await?;
        let catalog = self.catalog();
        match catalog.get(volume) {
            Some(record) => Ok(Some(record.clone()).filter(|record| record.stage != Stage::Deleting)),
            None if catalog.deleted.contains(&volume) || survey.is_gone(volume) => Ok(None),
            None => Err(survey.too_few_answers()),
        }
    }

    /// Returns the record that a volume has before its adoption.
    pub(crate) async fn earlier_record(&self, volume: VolumeId) -> Result<Option<EarlierRecord>, Problem> {
        let content = load_record(&self.config(Some(volume))?).await;
        let content = content.map_err(Problem::unavailable)?;
        Ok(EarlierRecord::parse(&content, &self.0.keys.fingerprint()))
    }

    pub(crate) async fn settings(&self, volume: VolumeId) -> Result<Configuration, Problem> {
        let saved = settings::load(&self.config(Some(volume))?).await;
        Ok(saved.map_err(Problem::unavailable)?.unwrap_or_default())
    }

    /// Gives a volume without a writer the parameters, access rules and quota of another one.
    pub(crate) async fn copy_settings(&self, from: VolumeId, to: VolumeId) -> Result<(), Problem> {
        let original = self.config(Some(from))?;
        let copy = async move |context: Context<'_>| match settings::load(&original).await? {
            Some(configuration) => settings::replace(&context.config()?, &configuration).await,
            None => Ok(()),
        };
        self.operate(Some(to), copy).await?;
        let quota_bytes = self.current_layout(from).await?.quota_bytes;
        self.set_quota(to, quota_bytes.unwrap_or(0)).await
    }

    /// Ends the epoch of a volume's last writer, and makes the end of its log known. Fails while that writer renews its lease.
    pub(crate) async fn fence(&self, volume: VolumeId) -> Result<(), Problem> {
        let fence = async |context: Context<'_>| {
            let owner = HeldVolume::owner("quorum-supervisor, which replaces this volume".to_owned());
            let held = HeldVolume::take(&context.config()?, &owner, Taker::Tool, false).await?;
            held.release().await;
            Ok(())
        };
        self.operate(Some(volume), fence).await
    }

    /// Checks that no volume but `own` has a database's name.
    pub(crate) async fn check_name(&self, name: &DatabaseName, own: VolumeId) -> Result<(), Problem> {
        let survey = self.refresh().await?;
        self.clear_name(&survey, &volume_name(name)?, own).await
    }

    /// Checks that no volume has a name, apart from one that an interrupted creation has made for it.
    pub(crate) async fn check_unclaimed(&self, name: &DatabaseName) -> Result<(), Problem> {
        let named = self.named(&*self.refresh().await?, &volume_name(name)?);
        let own = named
            .into_iter()
            .find(|volume| self.0.keys.has_signed(*volume, name));
        self.check_name(name, own.unwrap_or_else(VolumeId::random)).await
    }

    pub(crate) async fn share_count(&self, volume: VolumeId) -> Result<ShareCount, Problem> {
        ShareCount::try_from(self.current_layout(volume).await?.share_count).map_err(Problem::unavailable)
    }

    /// Gives a volume its database's name, unless another volume has that, as is possible after an adoption.
    pub(crate) async fn align_name(&self, volume: VolumeId, name: &DatabaseName) -> Result<(), Problem> {
        let (survey, name) = (self.refresh().await?, volume_name(name)?);
        if self.named(&survey, &name).iter().any(|other| *other != volume) {
            return Ok(());
        }
        let config = self.config(Some(volume))?;
        let located = locate_volume(&config).await.map_err(Problem::unavailable)?;
        let renamed = rename_volume(&located, &name, &config.transport).await;
        renamed.map(drop).map_err(Problem::unavailable)
    }
}

fn volume_name(name: &DatabaseName) -> Result<VolumeName, Problem> {
    name.as_str().parse().map_err(Problem::invalid)
}
