//! Restores the sections of an archive of `pg_dump` into the database of the URI.

use anyhow::Result;
use tokio::process::Command;

use super::messages::ImportOptions;
use super::runner::{Work, path};
use crate::messages::APP;

/// A subscription of the source would take changes that the source needs.
pub const OMISSIONS: [&str; 2] = ["--no-tablespaces", "--no-subscriptions"];
const LIST: &str = "restore.list";

pub struct Archive<'a> {
    work: &'a Work,
    file: &'a str,
}

impl<'a> Archive<'a> {
    pub async fn open(work: &'a Work, file: &'a str, options: &ImportOptions) -> Result<Archive<'a>> {
        let list = work
            .output(work.command("pg_restore").args(["--list", file]))
            .await?;
        let is_excluded = |line: &str| {
            let entries = |name| {
                [
                    format!(" EXTENSION - {name} "),
                    format!(" COMMENT - EXTENSION {name} "),
                    format!(" COMMENT - EXTENSION \"{name}\" "),
                ]
            };
            options
                .exclude_extensions
                .iter()
                .flat_map(entries)
                .any(|entry| line.contains(&entry))
        };
        let list = String::from_utf8_lossy(&list);
        std::fs::write(
            path(LIST),
            Vec::from_iter(list.lines().filter(|line| !is_excluded(line))).join("\n"),
        )?;
        Ok(Archive { work, file })
    }

    /// Returns a `pg_restore` that goes on after errors.
    pub fn command(&self) -> Command {
        let mut restore = self.work.client("pg_restore", &self.work.local(APP));
        restore.args(OMISSIONS).args(["--use-list", LIST, self.file]);
        restore
    }

    pub async fn restore(&self, section: &str, progress: &str, is_parallel: bool) -> Result<()> {
        self.work.progress(progress);
        let mut restore = self.command();
        restore
            .args(["--exit-on-error", "--section", section])
            .args(is_parallel.then(|| self.work.jobs_flag()));
        self.work.output(&mut restore).await.map(drop)
    }
}

/// Runs a copy, and reports how large the database has become.
pub async fn with_size(work: &Work, total: &str, copy: impl Future<Output = Result<()>>) -> Result<()> {
    let report = async {
        loop {
            tokio::time::sleep(std::time::Duration::from_secs(5)).await;
            if let Ok(bytes) = work
                .json(
                    &work.local("postgres"),
                    &format!("SELECT pg_database_size('{APP}')"),
                )
                .await
            {
                work.progress(format!(
                    "copying the data: {}{total}",
                    operations::text::bytes(bytes)
                ));
            }
        }
    };
    work.progress("copying the data");
    tokio::select! {
        outcome = copy => outcome,
        never = report => never,
    }
}
