//! The flags for the archive, which are also entries of the configuration file.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use archive::{Archive, RETENTION_DAYS};
use clap::Args;
use serde::Deserialize;

use super::ArchiveSettings;
use crate::node::NodeConfig;

const DAY_SECONDS: u64 = 24 * 3600;

#[derive(Args, Deserialize, Clone, Debug, Default)]
pub struct ArchiveOptions {
    /// Archive all volumes here: an existing folder, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH. It must be
    /// the same place for all nodes.
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    /// Read the store's settings from this file, as lines such as AWS_ACCESS_KEY_ID=… (default: the environment).
    #[arg(long, value_name = "FILE")]
    archive_credentials: Option<PathBuf>,
    /// Encrypt the archive with the key in this file: 64 hexadecimal digits. Nothing can be restored without it.
    #[arg(long, value_name = "FILE")]
    archive_key: Option<PathBuf>,
    /// Keep what is needed to restore any moment of this many days, from 1 to 35 (default: 7).
    #[arg(long, value_name = "DAYS")]
    archive_days: Option<u64>,
    /// Archive WAL after this long, even if its WAL segment is not complete (default: 30).
    #[arg(long, value_name = "SECONDS")]
    archive_delay: Option<u64>,
    /// Archive a snapshot of a volume that changes at least this often (default: 86400, one day).
    #[arg(long, value_name = "SECONDS")]
    archive_snapshot_seconds: Option<u64>,
    /// Also permit restores from this archive, with the same credentials and key. May be given several times.
    #[arg(long, value_name = "URL")]
    #[serde(default)]
    restore_from: Vec<String>,
    /// Test only: use this retention in place of --archive-days.
    #[arg(long, value_name = "SECONDS")]
    #[serde(skip)]
    test_archive_seconds: Option<u64>,
}

impl ArchiveOptions {
    /// Applies these flags, and the entries of `file` that they do not override.
    ///
    /// # Errors
    /// A value is invalid, or a file cannot be read.
    pub fn apply(&self, file: &ArchiveOptions, nodes: &mut [NodeConfig]) -> Result<()> {
        let credentials = self
            .archive_credentials
            .as_deref()
            .or(file.archive_credentials.as_deref());
        let key = self.archive_key.as_deref().or(file.archive_key.as_deref());
        let open = |url: &String| {
            let location = url.parse().map_err(|error| anyhow!("invalid archive: {error}"))?;
            anyhow::Ok(Archive::at(&location, credentials, key)?)
        };
        let days = self.archive_days.or(file.archive_days).unwrap_or(7);
        ensure!(
            RETENTION_DAYS.contains(&days),
            "invalid --archive-days {days}: expected 1 to 35"
        );
        let seconds = |name: &str, seconds: u64| {
            ensure!(
                (1..=DAY_SECONDS).contains(&seconds),
                "invalid {name} {seconds}: expected 1 to {DAY_SECONDS}"
            );
            Ok(Duration::from_secs(seconds))
        };
        let delay = seconds(
            "--archive-delay",
            self.archive_delay.or(file.archive_delay).unwrap_or(30),
        )?;
        let period = self
            .archive_snapshot_seconds
            .or(file.archive_snapshot_seconds)
            .unwrap_or(DAY_SECONDS);
        let snapshot_period = seconds("--archive-snapshot-seconds", period)?;
        let archive = self
            .archive
            .as_ref()
            .or(file.archive.as_ref())
            .map(open)
            .transpose()?;
        let settings = archive.map(|archive| ArchiveSettings {
            archive,
            delay,
            retention: Duration::from_secs(self.test_archive_seconds.unwrap_or(days * DAY_SECONDS)),
            snapshot_period,
        });
        let restore_from = self
            .restore_from
            .iter()
            .chain(&file.restore_from)
            .map(open)
            .collect::<Result<Vec<_>>>()?;
        for node in nodes {
            node.archive.clone_from(&settings);
            node.restore_from.clone_from(&restore_from);
        }
        Ok(())
    }
}
