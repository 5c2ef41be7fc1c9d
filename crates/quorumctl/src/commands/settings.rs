//! `quorumctl volume settings`: the parameters and access rules that a volume keeps.

use std::path::Path;

use anyhow::{Context, Result};
use clap::Args;
use operations::settings::load;
use pgdata::configuration::{Configuration, HBA, IDENT, Parameters, line};
use serde::Serialize;

use crate::invocation::Invocation;
use crate::output::{print_json, print_text};

#[derive(Args, Debug)]
pub struct SettingsFlags {
    /// Print pg_hba.conf in place of the parameters
    #[arg(long)]
    hba: bool,
    /// Print pg_ident.conf in place of the parameters
    #[arg(long, conflicts_with = "hba")]
    ident: bool,
}

#[derive(Serialize, Debug)]
struct SettingsRow<'a> {
    parameters: Parameters,
    hba: &'a str,
    ident: &'a str,
}

pub async fn run(invocation: &Invocation<'_>, flags: &SettingsFlags) -> Result<bool> {
    let configuration = load(&invocation.config()?).await?.context(
        "the volume has no settings yet: it gets them from its first writer of release 0.2.0 or later",
    )?;
    let text = |file: &str| configuration.access.get(file).map_or("", |access| &access.text);
    let row = SettingsRow {
        parameters: configuration.effective(),
        hba: text(HBA),
        ident: text(IDENT),
    };
    match flags {
        _ if invocation.json => print_json(&row)?,
        SettingsFlags { hba: true, .. } => print_text(row.hba)?,
        SettingsFlags { ident: true, .. } => print_text(row.ident)?,
        _ => print_text(&lines(&row.parameters))?,
    }
    Ok(true)
}

/// Adds the volume's parameters to the `postgresql.conf` of an export. The limits that are there come from the log, and stay.
pub fn add_to_export(pgdata: &Path, configuration: &Configuration) -> Result<()> {
    let path = pgdata.join("postgresql.conf");
    let old = std::fs::read_to_string(&path).with_context(|| format!("could not read {}", path.display()))?;
    let mut parameters = configuration.for_stock_server();
    parameters.retain(|name, _| name.ends_with("timezone") || !old.contains(&format!("\n{name} = ")));
    let new = format!("{old}\n# The volume's settings.\n{}", lines(&parameters));
    Ok(pgdata::write_durably(&path, new.as_bytes())?)
}

fn lines(parameters: &Parameters) -> String {
    parameters.iter().map(|(name, value)| line(name, value)).collect()
}
