//! Saves a volume's database record, quota or bound on loss, whether or not the volume has a writer or content.
//!
//! No epoch keeps the members from changing meanwhile. A healer copies the values after a write quorum has the joint membership.
//! So if a read quorum still reports the same members after the save, every later replacement copies this value.

use std::num::NonZeroU64;
use std::time::{SystemTime, UNIX_EPOCH};

use proto::v1;
use quorum::follow::{LossBound, SavedBound};
use quorum::quota::Quota;
use quorum::values::{DatabaseRecord, SavedValue, ValueKey, ValueName, ValueVersion};

use crate::locate::locate;
use crate::probe::WaitFor;
use crate::quorum_call::{Members, Quorum};
use crate::{
    CallError, ClientConfig, ConfigError, LocateError, LocatedVolume, Transport, VolumeValues, values,
};

/// How often to save if the members keep changing.
const MAX_ATTEMPTS: usize = 5;

/// Why a record, a quota or a bound was not saved. The save may take effect anyway.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RecordError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Locate(#[from] LocateError),
    #[error("too few storage nodes can take part: {}", .0.join("; "))]
    NoQuorum(Vec<String>),
    #[error("the volume's members keep changing")]
    Unsettled,
}

/// Saves the record of the configured volume on a write quorum, and returns its number. The caller makes one save at a time.
///
/// # Errors
/// See [`RecordError`].
pub async fn save_record(config: &ClientConfig, content: Vec<u8>) -> Result<u64, RecordError> {
    let located = locate_quorum(config).await?;
    let number = next_number(located.record().map(|record| record.number));
    save(
        config,
        located,
        ValueName::Database,
        DatabaseRecord { number, content }.into(),
    )
    .await?;
    Ok(number)
}

/// Returns the content of the configured volume's record, which may be that of its original. It is empty if there is none.
///
/// # Errors
/// See [`RecordError`].
#[doc(hidden)]
pub async fn load_record(config: &ClientConfig) -> Result<Vec<u8>, RecordError> {
    let values = VolumeValues::of(&locate_quorum(config).await?, &config.transport);
    let loaded = async { values?.load(ValueName::Database, ValueVersion::NONE).await };
    match loaded.await {
        Ok(saved) => Ok(saved.content),
        Err(error) => Err(RecordError::NoQuorum(vec![error.to_string()])),
    }
}

/// Saves the quota of the configured volume on a write quorum. `None` removes it. A running writer applies it within seconds.
///
/// # Errors
/// See [`RecordError`].
pub async fn set_quota(config: &ClientConfig, limit_bytes: Option<NonZeroU64>) -> Result<(), RecordError> {
    let located = locate_quorum(config).await?;
    let version = next_quota_version(located.quota_report().map(|report| report.quota.version));
    save(
        config,
        located,
        ValueName::Quota,
        Quota { version, limit_bytes }.into(),
    )
    .await
}

/// Regions compare the versions of their quotas as times. The number of an inherited version is years ahead, and its epoch is lower anyway.
fn next_quota_version(last: Option<ValueVersion>) -> ValueVersion {
    let epoch = ValueVersion::TOOL_EPOCH;
    let last = last.filter(|last| last.epoch == epoch);
    ValueVersion {
        epoch,
        number: next_number(last.map(|last| last.number)),
    }
}

/// Gives the configured volume the quota of `original`, unless it has a later one. The quota keeps its date.
///
/// # Errors
/// See [`RecordError`].
#[doc(hidden)]
pub async fn copy_quota(original: &LocatedVolume, config: &ClientConfig) -> Result<(), RecordError> {
    let Some(report) = original.quota_report() else {
        return Ok(());
    };
    let located = locate_quorum(config).await?;
    save(config, located, ValueName::Quota, report.quota.into()).await
}

/// Saves the bound on loss of the configured source on a write quorum. `None` lifts it. It applies to all commits that begin afterwards.
///
/// # Errors
/// See [`RecordError`].
pub async fn set_loss_bound(config: &ClientConfig, bound: Option<LossBound>) -> Result<(), RecordError> {
    let located = locate_quorum(config).await?;
    let number = next_number(Some(located.saved_bound().number));
    save(
        config,
        located,
        ValueName::LossBound,
        SavedBound { number, bound }.into(),
    )
    .await
}

pub(crate) async fn save(
    config: &ClientConfig,
    mut located: LocatedVolume,
    name: impl Into<ValueKey>,
    saved: SavedValue,
) -> Result<(), RecordError> {
    let (name, saved) = (name.into(), saved.into());
    for _ in 0..MAX_ATTEMPTS {
        send(&located, name, &saved, &config.transport).await?;
        let before = std::mem::replace(&mut located, locate_quorum(config).await?);
        let seats = |located: &LocatedVolume| {
            Vec::from_iter(
                located
                    .membership
                    .members
                    .iter()
                    .map(|member| (member.segment, member.way)),
            )
        };
        if seats(&before) == seats(&located) {
            return Ok(());
        }
    }
    Err(RecordError::Unsettled)
}

/// Requires a write quorum, so that a save that is bound to fail leaves no value behind.
pub(crate) async fn locate_quorum(config: &ClientConfig) -> Result<LocatedVolume, RecordError> {
    let located = locate(config, None, None, WaitFor::Most).await?;
    if located.has_write_quorum() {
        Ok(located)
    } else {
        Err(RecordError::NoQuorum(located.describe()))
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "it only outranks a failed save on nodes that are down"
)]
pub(crate) fn next_number(last: Option<u64>) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    last.unwrap_or(0).saturating_add(1).max(now.as_millis() as u64)
}

async fn send(
    located: &LocatedVolume,
    name: ValueKey,
    saved: &v1::SavedValue,
    transport: &Transport,
) -> Result<(), RecordError> {
    let timeout = transport.timeouts.connect + transport.timeouts.request;
    let call = |node, context| async move {
        let saved = values::save(node, context, name, saved.clone(), timeout).await?;
        saved.ok_or_else(|| CallError::Incompatible(format!("its quorumd is too old for {}s", name.as_str())))
    };
    let members = Members::of(located, transport)?;
    let answers = members.ask(Quorum::Write, call, |()| true).await;
    answers.map(drop).map_err(RecordError::NoQuorum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copys_first_quota_has_the_present_date() {
        let inherited = next_quota_version(None).inherited();
        let first = next_quota_version(Some(inherited));
        assert!(first > inherited);
        assert!(first <= next_quota_version(None));
        assert!(first < next_quota_version(Some(first)));
    }
}
