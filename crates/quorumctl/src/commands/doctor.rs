//! `quorumctl doctor`: whether the volumes would survive a failure now. It changes nothing.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use operations::archive::source::Source;
use operations::doctor::{self, Check, Status};

use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  quorumctl --nodes NODES doctor --ignore successor\n\n\
Without --volume, it examines all volumes. The exit status is 1 if there is a problem, or if something cannot be checked."
)]
pub struct DoctorCommand {
    /// Leave out these checks, separated by commas
    #[arg(long, value_parser = check_parser(), value_name = "CHECK", value_delimiter = ',')]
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

fn check_parser() -> impl TypedValueParser<Value = Check> {
    PossibleValuesParser::new(Check::NAMES.map(|(name, _)| name)).try_map(|text| {
        let found = Check::NAMES.into_iter().find(|(name, _)| *name == text);
        found.map(|(_, check)| check).ok_or("unknown check")
    })
}

pub async fn run(invocation: &Invocation<'_>, command: &DoctorCommand) -> Result<bool> {
    let request = doctor::Request {
        ignore: command.ignore.clone(),
        leave_closed: command.leave_closed,
        archive: Source {
            from: None,
            archive_credentials: command.archive_credentials.clone(),
            archive_key: command.archive_key.clone(),
        },
    };
    let report = doctor::run(invocation.context(), &request).await?;
    match invocation.json {
        true => print_json(&report)?,
        false => print_text(&report.text())?,
    }
    Ok(report.status == Status::Ok)
}
