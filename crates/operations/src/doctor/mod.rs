//! Examines whether the volumes would survive a failure now. It changes nothing.
//!
//! * `finding`: the results, and their text
//! * `nodes`: answers, disks, credentials and releases
//! * `volume`: copies, successor and settings
//! * `shares`: zones, splits and space of a volume with shares
//! * `regions`: the relays of a follower, or of a volume's followers
//! * `backup`: the archive

mod backup;
mod finding;
mod nodes;
mod regions;
mod shares;
mod volume;

use anyhow::Result;
use futures::{StreamExt, stream};

pub use self::finding::{Check, Finding, Report, Status};
use super::heal::find_volumes;
use crate::Context;
use crate::archive::source::Source;
use crate::survey::Survey;

/// How many volumes to examine at a time.
const CONCURRENT_VOLUMES: usize = 8;

#[derive(Default, Debug)]
pub struct Request {
    pub ignore: Vec<Check>,
    /// Neither open idle volumes nor keep them open.
    pub leave_closed: bool,
    /// Its location is ignored, because the nodes name each volume's.
    pub archive: Source,
}

pub async fn run(context: Context<'_>, request: &Request) -> Result<Report> {
    let survey = Survey::query(context).await?;
    let mut findings = Vec::new();
    let volumes = find_volumes(&survey).unwrap_or_default();
    if volumes.is_empty() {
        findings.extend(Check::OF_A_VOLUME.map(|check| {
            Finding::unknown(
                check,
                "no volume was found",
                "check --nodes, --volume and the token, and that the nodes run",
            )
        }));
    }
    for skipped in survey.skipped(None) {
        findings.push(Finding::unknown(
            Check::Copies,
            skipped,
            "quorumctl pki token issues and renews tokens",
        ));
    }
    let examinations = stream::iter(volumes.values()).map(|found| volume::examine(found, request));
    let mut servers = Vec::new();
    for examined in examinations
        .buffered(CONCURRENT_VOLUMES)
        .collect::<Vec<_>>()
        .await
    {
        findings.extend(examined.findings);
        servers.extend(examined.servers);
    }
    findings.extend(nodes::examine(&survey, &servers).await);
    Ok(Report::new(findings, &request.ignore))
}
