//! The findings of `quorumctl doctor`, with what only the supervisor knows.

use std::time::{Duration, Instant};

use api::{Diagnosis, Finding, FindingStatus, Problem};
use jiff::Timestamp;
use types::VolumeId;

use super::Volumes;
use super::catalog::Catalog;
use super::handle::OTHER_KEYS_REMEDY;
use super::quorumctl::run;

/// How long to answer with the last diagnosis.
const MAX_AGE: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_mins(2);
const VOLUME_CHECKS: [&str; 4] = ["copies", "successor", "settings", "archive"];
const CREDENTIALS: &str = "credentials";

impl Volumes {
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
        let mut command = self.quorumctl(None)?;
        command.args(["doctor", "--leave-closed"]);
        let outcome = tokio::time::timeout(TIMEOUT, run(self.with_archive_flags(command))).await;
        let outcome = outcome
            .map_err(|_| Problem::unavailable("the examination takes too long: run quorumctl doctor"))??;
        let findings = serde_json::from_value(outcome.json["findings"].clone())
            .map_err(|_| Problem::unavailable(outcome.message))?;
        let diagnosis = Diagnosis {
            checked_at_ms: Timestamp::now().as_millisecond().unsigned_abs(),
            findings: amend(findings, &self.catalog()),
        };
        *last = Some((Instant::now(), diagnosis.clone()));
        Ok(diagnosis)
    }
}

fn amend(mut findings: Vec<Finding>, catalog: &Catalog) -> Vec<Finding> {
    findings.retain(|finding| is_relevant(finding, catalog));
    for finding in &mut findings {
        // An adopted volume may have another name than its database.
        if let Some(record) = finding.volume.and_then(|volume| catalog.get(VolumeId(volume))) {
            finding.volume_name = Some(record.name.to_string());
        }
    }
    let renewed = Finding {
        check: CREDENTIALS.to_owned(),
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
    if findings.iter().all(|finding| finding.check != CREDENTIALS) {
        findings.push(renewed);
    }
    findings
}

fn is_relevant(finding: &Finding, catalog: &Catalog) -> bool {
    let mut records = catalog.records();
    match finding.volume {
        Some(volume) => !catalog.deleted.contains(&VolumeId(volume)),
        // The finding is that there is no volume.
        None if VOLUME_CHECKS.contains(&finding.check.as_str()) => records.next().is_some(),
        // The warning about a server's credential names its volume.
        None if finding.check == CREDENTIALS => !records
            .any(|record| record.policy.is_managed && finding.message.contains(&record.volume.to_string())),
        None => true,
    }
}
