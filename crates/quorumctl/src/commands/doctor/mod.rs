//! `quorumctl doctor`: whether the volumes would survive a failure now. It changes nothing.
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

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use futures::{StreamExt, stream};

use self::finding::{Check, Finding, Report, Status};
use super::heal::find_volumes;
use crate::invocation::Invocation;
use crate::output::{print_json, print_text};
use crate::survey::Survey;

/// How many volumes to examine at a time.
const CONCURRENT_VOLUMES: usize = 8;

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  quorumctl --nodes NODES doctor --ignore successor\n\n\
Without --volume, it examines all volumes. The exit status is 1 if there is a problem, or if something cannot be checked."
)]
pub struct DoctorCommand {
    /// Leave out these checks, separated by commas
    #[arg(long, value_enum, value_name = "CHECK", value_delimiter = ',')]
    ignore: Vec<Check>,
    /// Neither open idle volumes nor keep them open. The archives of closed ones are then not listed
    #[arg(long)]
    leave_closed: bool,
    /// The file with the settings of the archive's store, as for the nodes
    #[arg(long, value_name = "FILE")]
    archive_credentials: Option<PathBuf>,
    /// The file with the key of an encrypted archive
    #[arg(long, value_name = "FILE")]
    archive_key: Option<PathBuf>,
}

pub async fn run(invocation: &Invocation<'_>, command: &DoctorCommand) -> Result<bool> {
    let survey = Survey::query(invocation).await?;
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
    let examinations = stream::iter(volumes.values()).map(|found| volume::examine(found, command));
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
    let report = Report::new(findings, &command.ignore);
    match invocation.json {
        true => print_json(&report)?,
        false => print_text(&report.text())?,
    }
    Ok(report.status == Status::Ok)
}
