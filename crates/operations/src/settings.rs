//! The parameters and access rules that a volume keeps.

use anyhow::{Context as _, Result};
use client::{ClientConfig, HeldVolume, VolumeValues, observe_volume};
use pgdata::configuration::Configuration;
use quorum::follow::Taker;
use quorum::values::{SavedValue, ValueName, ValueVersion};

/// Returns the volume's configuration, if it has one.
pub async fn load(config: &ClientConfig) -> Result<Option<Configuration>> {
    let values = VolumeValues::connect(&observe_volume(config).await?, &config.transport)?;
    let saved = values.load(ValueName::Configuration, ValueVersion::NONE).await;
    let saved = saved.context("could not load the volume's settings")?;
    if saved.version == ValueVersion::NONE {
        return Ok(None);
    }
    serde_json::from_slice(&saved.content).context("could not read the volume's settings")
}

/// Replaces the configuration of a volume that has no writer.
pub async fn replace(config: &ClientConfig, configuration: &Configuration) -> Result<()> {
    if load(config).await?.as_ref() == Some(configuration) {
        return Ok(());
    }
    let owner = HeldVolume::owner("a tool that replaces the settings".to_owned());
    let held = HeldVolume::take(config, &owner, Taker::Tool, false).await?;
    let saved = SavedValue {
        version: ValueVersion {
            epoch: held.attachment.epoch.number,
            number: 1,
        },
        content: serde_json::to_vec(configuration)?,
    };
    let values = VolumeValues::connect(&held.attachment, &config.transport)?;
    let outcome = values.save(ValueName::Configuration, saved).await;
    held.release().await;
    outcome.context("could not save the volume's settings")
}
