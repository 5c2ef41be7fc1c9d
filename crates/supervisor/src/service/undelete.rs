//! Brings back databases that were deleted, or have lost their nodes or their quorum.

use std::sync::Arc;

use api::{ArchivedDatabase, DatabaseName, Problem, Undelete};
use types::VolumeId;

use super::Service;
use super::database::Database;
use super::helpers::{helper_lifecycle, helper_record};
use super::meter::now_ms;
use super::operations::Planned;
use super::replace::discarding;
use super::restore::{effects_of_copy, milliseconds};
use super::runs::Attempt;
use crate::lifecycle::{Content, Lifecycle, Relative, Work};
use crate::record::{Binding, Record, Stage};
use crate::volumes::{Archived, Source};

/// Returns the archived volume that has served at this time.
fn serving_at<'a>(
    all: &'a [Archived],
    mut found: &'a Archived,
    time: Option<&str>,
) -> Result<&'a Archived, Problem> {
    let time_ms = time.map(milliseconds).transpose()?.unwrap_or(u64::MAX);
    while let Some(predecessor) = found.lifecycle.predecessor.filter(|it| time_ms < it.until_ms) {
        found = all
            .iter()
            .find(|it| it.record.volume == predecessor.volume)
            .ok_or_else(|| {
                Problem::conflict(format!(
                    "the data of then is in volume {}: branch its former state, if that still exists",
                    predecessor.volume
                ))
            })?;
    }
    Ok(found)
}

/// Returns the placeholder, and a sentence about its URI.
fn revived(name: &DatabaseName, last: &Archived, data: &Record) -> (Record, Lifecycle, &'static str) {
    let mut record = Record {
        volume: VolumeId::random(),
        name: name.clone(),
        postgres: data.postgres,
        superuser: data.superuser.clone(),
        password_volume: Some(last.record.password_volume()),
        binding: Binding {
            image: last.record.binding.image.clone(),
            ..Binding::default()
        },
        stage: Stage::Creating,
        ..last.record.clone()
    };
    let mut lifecycle = Lifecycle {
        is_protected: last.lifecycle.is_protected,
        has_app_role: last.lifecycle.has_app_role,
        locale: last.lifecycle.locale.clone(),
        requests: last.lifecycle.requests.clone(),
        ..last.lifecycle.of_copy()
    };
    let uri = if record.password_generation == 0 {
        "Its roles have their former passwords."
    } else if *name != last.record.name {
        // It would otherwise come to know the later passwords of a database of the former name.
        (record.password_volume, record.created_at_ms) = (None, now_ms());
        "Its URI has the new name and a new password."
    } else if last.has_same_secret {
        "Its URI is the former one."
    } else {
        (
            record.password_generation,
            record.password_volume,
            lifecycle.has_app_role,
        ) = (0, None, true);
        lifecycle.generations.owner = 0;
        "Its former URI works, but this supervisor has other keys, and can print a password only after reset-password."
    };
    (record, lifecycle, uri)
}

impl Service {
    pub(crate) async fn list_archived(&self) -> Result<Vec<ArchivedDatabase>, Problem> {
        self.load().await?;
        let describe = |it: &Archived| ArchivedDatabase {
            name: it.record.name.clone(),
            volume: it.record.volume.0,
            postgres: it.record.postgres.into(),
            is_lost: it.is_lost,
            had_other_regions: it.lifecycle.has_other_regions,
            archived_at_ms: it.archived_at_ms,
        };
        let all = self.parts.volumes.archived().await?;
        Ok(all.iter().filter(|it| it.is_last_of_name).map(describe).collect())
    }

    /// Keeps a manifest or a script from making an empty database in place of one that has lost its nodes.
    pub(super) async fn refuse_lost_name(&self, name: &DatabaseName) -> Result<(), Problem> {
        match self.parts.volumes.find_lost(name).await? {
            Some(volume) => Err(Problem::conflict(format!(
                "the archive has a database {name} that was never deleted, but these storage nodes do not: bring it back with `quorumctl database undelete {name}`, choose another name, or remove volume {volume} with `quorumctl archive delete`"
            ))),
            None => Ok(()),
        }
    }

    /// Checks that no volume has the name, apart from the placeholder of an earlier operation.
    pub(super) async fn require_free_for_placeholder(&self, name: &DatabaseName) -> Result<(), Problem> {
        match self.get(name) {
            Some(_) => Ok(()),
            None => self.parts.volumes.check_unclaimed(name).await,
        }
    }

    pub(super) async fn plan_undelete(
        &self,
        name: &DatabaseName,
        undelete: &Undelete,
    ) -> Result<Planned, Problem> {
        self.require_free_for_placeholder(name).await?;
        let (all, from) = (
            self.parts.volumes.archived().await?,
            undelete.from.as_deref().unwrap_or(name.as_str()),
        );
        let is_meant = |it: &&Archived| {
            it.record.volume.to_string() == from || (it.is_last_of_name && it.record.name.as_str() == from)
        };
        let last = all.iter().find(is_meant).ok_or_else(|| {
            Problem::not_found(format!(
                "the archive has no deleted database {from:?}: see `quorumctl database list --deleted`"
            ))
        })?;
        let data = serving_at(&all, last, undelete.time.as_deref())?;
        if last.record.policy.is_managed {
            self.installed(Some(data.record.postgres.into()))?;
        }
        let (record, lifecycle, uri) = revived(name, last, &data.record);
        let end = jiff::Timestamp::from_millisecond(data.archived_at_ms.cast_signed()).unwrap_or_default();
        let moment = undelete
            .time
            .clone()
            .unwrap_or_else(|| end.strftime("%FT%TZ").to_string());
        let mut effects = vec![
            format!(
                "Database {name} is restored from the archive as of {moment}, with its policy, settings and quota."
            ),
            uri.to_owned(),
        ];
        effects.extend(effects_of_copy());
        let had_other_regions = last.lifecycle.has_other_regions;
        effects.extend(had_other_regions.then(|| {
            "IT HAD A COPY IN ANOTHER REGION, which does not follow this one. If that is the primary now, use `database follow` instead.".to_owned()
        }));
        let content = Content::Archived {
            volume: data.record.volume,
            time: undelete.time.clone(),
        };
        Ok(Planned {
            effects,
            needs_confirmation: had_other_regions,
            work: discarding(content, Some(last.record.volume)),
            new: Some((record, lifecycle)),
        })
    }

    pub(super) async fn undelete(
        &self,
        attempt: &Attempt<'_>,
        volume: VolumeId,
        time: Option<String>,
    ) -> Result<Arc<Database>, Problem> {
        attempt.run.progress.set("restoring the archive".to_owned());
        let source = Source::Archived(volume, time);
        self.helper(
            helper_record(&attempt.record, Relative::Next, &source),
            helper_lifecycle(),
            source,
            None,
        )
        .await
    }

    pub(super) async fn plan_rebuild(&self, record: &Record) -> Result<Planned, Problem> {
        Ok(Planned {
            needs_confirmation: true,
            ..Planned::harmless(Work::Rebuild, self.parts.volumes.plan_rebuild(record).await?)
        })
    }
}
