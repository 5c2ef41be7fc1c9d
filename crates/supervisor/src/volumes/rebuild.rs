//! Makes six copies of a volume from the three that are left.

use api::Problem;
use client::{RebuildFailure, RebuildPlan, locate_volume};
use operations::Context;
use operations::rebuild::{self, is_unfinished};
use quorum::writer::rebuild::RebuildError;
use types::VolumeId;

use super::Volumes;
use crate::record::Record;

impl Volumes {
    pub(crate) async fn plan_rebuild(&self, record: &Record) -> Result<Vec<String>, Problem> {
        let located = locate_volume(&self.config(Some(record.volume))?)
            .await
            .map_err(Problem::unavailable)?;
        let name = &record.name;
        if located.has_write_quorum() && is_unfinished(&located) {
            return Ok(vec![format!("The rebuild of database {name} continues.")]);
        }
        let plan = RebuildPlan::of(&located).map_err(|error| match error {
            RebuildFailure::Rule(RebuildError::NotNeeded) => {
                Problem::invalid(format!("database {name} needs no rebuild: {error}"))
            }
            _ => Problem::conflict(error),
        })?;
        let survivors = Vec::from_iter(plan.survivors.iter().map(|it| it.node.to_string())).join(", ");
        let targets = Vec::from_iter(plan.targets.iter().map(|it| it.node.to_string())).join(", ");
        Ok(vec![
            format!(
                "Database {name} is rebuilt from its copies on {survivors}, and gets new ones on {targets}."
            ),
            "Its other copies are given up for good, and a writer that still runs loses the volume."
                .to_owned(),
        ])
    }

    pub(crate) async fn rebuild(&self, volume: VolumeId) -> Result<(), Problem> {
        self.0.steps.cancel(volume);
        let rebuild = async |context: Context<'_>| rebuild::run(context, |_, _| Ok(())).await.map(drop);
        self.operate(Some(volume), rebuild).await
    }
}
