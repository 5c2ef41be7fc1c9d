//! The status of all segments at one moment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Problem;
use client::{LocatedVolume, NodeReport, VolumeList};
use types::VolumeId;

use super::Volumes;

/// With more silent nodes, a read quorum of a volume may go unseen.
const MAX_SILENT: usize = 2;

pub struct Survey {
    pub began: Instant,
    pub reports: Vec<NodeReport>,
    /// Includes the volumes whose segments are all too damaged to be located.
    pub listed: VolumeList,
    pub located: BTreeMap<VolumeId, LocatedVolume>,
    /// A line for each node that has not answered.
    pub silent: Vec<String>,
    answered: usize,
}

impl Survey {
    fn of(reports: Vec<NodeReport>, began: Instant) -> Survey {
        let listed = VolumeList::of(&reports);
        let located = listed
            .0
            .iter()
            .filter_map(|listed| Some((listed.volume, LocatedVolume::among(&reports, listed.volume)?)));
        let silent = Vec::from_iter(
            reports
                .iter()
                .filter_map(|report| Some(format!("{} {}", report.address, report.outcome.as_ref().err()?))),
        );
        Survey {
            began,
            located: located.collect(),
            listed,
            answered: reports.len() - silent.len(),
            silent,
            reports,
        }
    }

    pub fn lists(&self, volume: VolumeId) -> bool {
        self.listed
            .0
            .binary_search_by_key(&volume, |listed| listed.volume)
            .is_ok()
    }

    /// Whether no node has a segment of the volume.
    pub fn is_gone(&self, volume: VolumeId) -> bool {
        self.silent.is_empty() && !self.lists(volume)
    }

    /// Whether the silent nodes are too few for a read quorum.
    pub fn is_nearly_complete(&self) -> bool {
        self.silent.len() <= MAX_SILENT && self.answered > self.silent.len()
    }

    /// Checks that most nodes have answered.
    pub fn check_answered(&self) -> Result<(), Problem> {
        if self.answered > self.silent.len() {
            Ok(())
        } else {
            Err(self.too_few_answers())
        }
    }

    pub fn too_few_answers(&self) -> Problem {
        Problem::unavailable(format!(
            "too few storage nodes answer: {}",
            self.silent.join("; ")
        ))
    }
}

impl Volumes {
    /// Whether a node of this zone has answered the last survey, if there was one.
    pub(crate) fn has_answering_node(&self, zone: &str) -> bool {
        let is_there = |report: &NodeReport| report.status().is_some_and(|node| node.az.to_string() == zone);
        let survey = self.0.last_survey.lock();
        survey
            .as_ref()
            .is_none_or(|survey| survey.reports.iter().any(is_there))
    }

    /// Whether all nodes answer now, and none has a segment of the volume.
    pub(crate) async fn is_deleted(&self, volume: VolumeId) -> bool {
        let was_listed = self
            .0
            .last_survey
            .lock()
            .as_ref()
            .is_none_or(|it| !it.is_gone(volume));
        !was_listed
            && self
                .survey(Duration::ZERO)
                .await
                .is_ok_and(|survey| survey.is_gone(volume))
    }

    /// Returns a survey that began at most `max_age` before the call. Concurrent callers share one.
    pub(super) async fn survey(&self, max_age: Duration) -> Result<Arc<Survey>, Problem> {
        let called = Instant::now();
        let recent = || {
            self.0
                .last_survey
                .lock()
                .clone()
                .filter(|last| called.duration_since(last.began) <= max_age)
        };
        if let Some(last) = recent() {
            return Ok(last);
        }
        let mut watch = self.0.watch.lock().await;
        if let Some(last) = recent() {
            return Ok(last);
        }
        let (began, mut config) = (Instant::now(), self.config(None)?);
        config.transport.timeouts.request = self.0.options.node_timeout;
        let reports = watch.query(&config).await.map_err(Problem::unavailable)?;
        let survey = Arc::new(Survey::of(reports, began));
        *self.0.last_survey.lock() = Some(Arc::clone(&survey));
        self.note_roles(&survey);
        Ok(survey)
    }
}
