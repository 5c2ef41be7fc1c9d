//! Output of `quorumctl`: text for people, JSON for scripts.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Write};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};
pub(super) use operations::text::bytes;
use serde::Serialize;
use tls::Expiry;

pub(super) fn print_json<T: Serialize>(value: &T) -> Result<()> {
    print_text(&format!("{}\n", serde_json::to_string_pretty(value)?))
}

/// The command that allows the workers of an own server.
pub(super) const ALLOW_WORKERS: &str =
    "ALTER SYSTEM SET pg_quorum.allow_workers = on; SELECT pg_reload_conf();";

/// Says what a new copy does not do by itself. `remedy` allows its workers.
pub(super) fn print_held_back(remedy: &str) {
    eprintln!(
        "quorumctl: in the copy, any subscriptions are disabled, and extensions such as pg_cron or Citus cannot reach other servers. To allow such extensions: {remedy}"
    );
}

/// Lets scripts tell a moment that is no longer kept from other failures of a clone or a restore.
pub(super) fn print_not_kept(json: bool) -> Result<()> {
    if json {
        print_json(&serde_json::json!({ "error": "not_kept" }))?;
    }
    Ok(())
}

/// Prints text. A reader that stops reading early (`| head`) does not count as a failure.
pub(super) fn print_text(text: &str) -> Result<()> {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// Warns of the credentials that expire soon, once for each.
pub(super) fn warn_of_expiries(expiries: impl IntoIterator<Item = Expiry>) {
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    for expiry in expiries {
        let Some(warning) = expiry.warning() else { continue };
        if warned.insert(expiry.credential) {
            eprintln!("quorumctl: warning: {warning}");
        }
    }
}

/// Prints problems to standard error, and returns whether there are none.
pub(super) fn report_problems(problems: &[String]) -> bool {
    for problem in problems {
        eprintln!("quorumctl: {problem}");
    }
    problems.is_empty()
}

/// Asks the user, and returns whether the answer is "yes".
pub(super) fn ask(question: &str) -> Result<bool> {
    eprint!("{question} Type \"yes\": ");
    let mut answer = String::new();
    std::io::stdin()
        .read_line(&mut answer)
        .context("could not read the answer")?;
    Ok(answer.trim() == "yes")
}

/// Formats a table. Each column is as wide as its widest cell; the last one is not padded.
pub(super) fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        rows.iter()
            .filter_map(|row| row.get(column))
            .map(|cell| cell.chars().count())
            .chain([header[column].chars().count()])
            .max()
            .unwrap_or(0)
    };
    let widths: Vec<usize> = (0..header.len()).map(width).collect();
    let line = |cells: &mut dyn Iterator<Item = &str>| {
        let padded: Vec<String> = cells
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:<width$}"))
            .collect();
        format!("{}\n", padded.join("  ").trim_end())
    };
    let mut text = line(&mut header.iter().copied());
    for row in rows {
        text.push_str(&line(&mut row.iter().map(String::as_str)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up() {
        let rows = [
            vec!["a".to_owned(), "1".to_owned()],
            vec!["long".to_owned(), String::new()],
        ];
        assert_eq!(table(&["NAME", "N"], &rows), "NAME  N\na     1\nlong\n");
    }
}
