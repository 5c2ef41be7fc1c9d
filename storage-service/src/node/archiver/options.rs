//! The flags for the archive, which are also entries of the configuration file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use archive::{Archive, RETENTION_DAYS};
use clap::Args;
use input::{Days, Seconds};
use serde::Deserialize;

use super::ArchiveSettings;
use crate::node::NodeConfig;

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_hours(24);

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
    /// Without --archive-key, use the key in this file if it exists. The Helm chart names the operator's here.
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    default_archive_key: Option<PathBuf>,
    /// Keep what is needed to restore any moment of this many days, from 1 to 35 (default: 7d).
    #[arg(long, value_name = "DAYS")]
    archive_days: Option<Days>,
    /// Archive WAL after this long, even if its WAL segment is not complete (default: 30s).
    #[arg(long, value_name = "SECONDS")]
    archive_delay: Option<Seconds>,
    /// Archive a snapshot of a volume that changes at least this often (default: 1d).
    #[arg(long, value_name = "SECONDS")]
    archive_snapshot_seconds: Option<Seconds>,
    /// Delete the archive of a volume this long after the volume was deleted, such as 7d (default: never).
    #[arg(long, value_name = "DAYS")]
    archive_keep_deleted: Option<Days>,
    /// Also permit restores from this archive, with the same credentials. May be given several times.
    #[arg(long, value_name = "URL")]
    #[serde(default)]
    restore_from: Vec<String>,
    /// An earlier key, for an archive in --restore-from. May be given several times.
    #[arg(long, value_name = "FILE")]
    #[serde(default)]
    restore_key: Vec<PathBuf>,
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
        let key = key.or(self.default_archive_key.as_deref().filter(|path| path.exists()));
        let open = |url: &String, key: Option<&Path>| {
            let location = url.parse().map_err(|error| anyhow!("invalid archive: {error}"))?;
            anyhow::Ok(Archive::at(&location, credentials, key)?)
        };
        let retention = self
            .archive_days
            .or(file.archive_days)
            .map_or(7 * DAY, |days| days.0);
        let days = retention.div_duration_f64(DAY);
        ensure!(
            [days.floor(), days.ceil()]
                .iter()
                .all(|days| RETENTION_DAYS.contains(&(*days as u64))),
            "invalid --archive-days {days}: expected 1 to 35"
        );
        let period = |name: &str, given: Option<Seconds>, default: Duration| {
            let period = given.map_or(default, |given| given.0);
            ensure!(
                (SECOND..=DAY).contains(&period),
                "invalid {name} {period:?}: expected 1s to 1d"
            );
            Ok(period)
        };
        let delay = period(
            "--archive-delay",
            self.archive_delay.or(file.archive_delay),
            30 * SECOND,
        )?;
        let snapshot_period = period(
            "--archive-snapshot-seconds",
            self.archive_snapshot_seconds.or(file.archive_snapshot_seconds),
            DAY,
        )?;
        let archive = self
            .archive
            .as_ref()
            .or(file.archive.as_ref())
            .map(|url| open(url, key))
            .transpose()?;
        let settings = archive.map(|archive| ArchiveSettings {
            archive,
            delay,
            retention: self.test_archive_seconds.map_or(retention, Duration::from_secs),
            snapshot_period,
        });
        // Each archive with each key, and without one. A restore uses the combination that opens its volume.
        let earlier_keys = self
            .restore_key
            .iter()
            .chain(&file.restore_key)
            .map(PathBuf::as_path);
        let keys: Vec<_> = earlier_keys.chain(key).map(Some).chain([None]).collect();
        let restore_from = self
            .restore_from
            .iter()
            .chain(&file.restore_from)
            .flat_map(|url| keys.iter().map(move |key| open(url, *key)))
            .collect::<Result<Vec<_>>>()?;
        let keep_deleted = self
            .archive_keep_deleted
            .or(file.archive_keep_deleted)
            .map(|keep| keep.0);
        ensure!(
            keep_deleted.is_none_or(|keep| keep >= SECOND),
            "invalid --archive-keep-deleted: expected at least 1s; leave it out to keep archives for ever"
        );
        for node in nodes {
            node.keep_deleted_archives = keep_deleted;
            node.archive.clone_from(&settings);
            node.restore_from.clone_from(&restore_from);
        }
        Ok(())
    }
}
