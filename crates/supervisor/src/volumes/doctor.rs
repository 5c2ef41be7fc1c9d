//! The findings of the doctor, with what only the supervisor knows.

use std::time::{Duration, Instant};

use api::{Diagnosis, Finding, FindingStatus, Problem};
use jiff::Timestamp;
use operations::Context;
use operations::doctor::{self, Check};
use types::VolumeId;

use super::Volumes;
use super::catalog::Catalog;
use super::handle::OTHER_KEYS_REMEDY;

/// How long to answer with the last diagnosis.
const MAX_AGE: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_mins(2);

impl Volumes {
    /// Whether a node has an archive, for which the supervisor has no key.
    pub(crate) fn lacks_archive_key(&self) -> bool {
        let survey = self.0.last_survey.lock().clone();
        let mut nodes = survey
            .iter()
            .flat_map(|it| &it.reports)
            .filter_map(|it| it.status());
        self.archive().archive_key.is_none() && nodes.any(|node| node.has_archive == Some(true))
    }

    /// Examines all nodes and volumes. Opens no segment.
    ///
    /// # Errors
    /// `unavailable` if the examination itself fails.
    pub async fn doctor(&self) -> Result<Diagnosis, Problem> {
        let mut last = self.0.last_diagnosis.lock().await;
        if let Some((at, diagnosis)) = &*last
            && at.elapsed() < MAX_AGE
        {
            return Ok(diagnosis.clone());
        }
        let request = doctor::Request {
            leave_closed: true,
            archive: self.archive(),
            ..doctor::Request::default()
        };
        let examine = async move |context: Context<'_>| doctor::run(context, &request).await;
        let report = tokio::time::timeout(TIMEOUT, self.operate(None, examine))
            .await
            .map_err(|_| Problem::unavailable("the examination takes too long: run quorumctl doctor"))??;
        let diagnosis = Diagnosis {
            checked_at_ms: Timestamp::now().as_millisecond().unsigned_abs(),
            findings: amend(report.findings, &self.catalog()),
        };
        *last = Some((Instant::now(), diagnosis.clone()));
        Ok(diagnosis)
    }
}

fn amend(mut found: Vec<doctor::Finding>, catalog: &Catalog) -> Vec<Finding> {
    found.retain(|finding| is_relevant(finding, catalog));
    let mut findings = Vec::from_iter(found.into_iter().map(Finding::from));
    for finding in &mut findings {
        // An adopted volume may have another name than its database.
        if let Some(record) = finding.volume.and_then(|volume| catalog.get(VolumeId(volume))) {
            finding.volume_name = Some(record.name.to_string());
            if let Some(remedy) = &mut finding.remedy {
                super::role_changes::advise(remedy, &record.name);
            }
        }
    }
    let renewed = Finding {
        check: Check::Credentials.name(),
        status: FindingStatus::Ok,
        volume: None,
        volume_name: None,
        message: "the supervisor renews those that expire soon".to_owned(),
        remedy: None,
    };
    findings.extend(catalog.unusable.iter().map(|(volume, problem)| Finding {
        status: FindingStatus::Problem,
        volume: Some(volume.0),
        message: problem.clone(),
        remedy: Some(OTHER_KEYS_REMEDY.to_owned()),
        ..renewed.clone()
    }));
    if findings.iter().all(|finding| finding.check != renewed.check) {
        findings.push(renewed);
    }
    findings
}

fn is_relevant(finding: &doctor::Finding, catalog: &Catalog) -> bool {
    let mut records = catalog.records();
    match finding.volume {
        Some(volume) => !catalog.deleted.contains(&volume),
        // The finding is that there is no volume.
        None if Check::OF_A_VOLUME.contains(&finding.check) => records.next().is_some(),
        // The warning about a server's credential names its volume.
        None if finding.check == Check::Credentials => !records
            .any(|record| record.policy.is_managed && finding.message.contains(&record.volume.to_string())),
        None => true,
    }
}
