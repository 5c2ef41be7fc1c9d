//! `quorumctl archive status` and `verify`.

use anyhow::Result;
use archive::Timestamp;
use clap::Args;
use input::Seconds;
use operations::archive::health::{archive_health, lack_of_snapshot, volume_end};
use operations::archive::progress::Progress;
use operations::archive::source::report_of_nodes;
use serde::Serialize;
use serde_json::json;
use types::{ArchiveSummary, ArchivedShare, Lsn, Share, VolumeId};

use super::Source;
use super::compare::compare;
use crate::invocation::Invocation;
use crate::output::{bytes, print_json, print_text};

#[derive(Args, Debug)]
pub struct StatusFlags {
    #[command(flatten)]
    pub source: Source,
    /// First wait, at most this long (such as 90 or 2min), until every commit so far can be restored
    #[arg(long, value_name = "SECONDS", conflicts_with = "from")]
    wait: Option<Seconds>,
}

#[derive(Serialize)]
struct StatusRow {
    volume: VolumeId,
    url: String,
    archived_lsn: Lsn,
    archived_at: Option<String>,
    oldest_restore_time: Option<String>,
    snapshot_lsn: Option<Lsn>,
    snapshot_at: Option<String>,
    verified_at: Option<String>,
    bytes: u64,
    gaps: u64,
    /// Empty while all snapshots have all pages.
    shares: Vec<ShareRow>,
    /// Only the archive itself shows these.
    missing_wal: Vec<(Lsn, Lsn)>,
    /// Only the nodes know these.
    lag_seconds: Option<f64>,
    volume_lsn: Option<Lsn>,
    problem: Option<String>,
    remedy: Option<&'static str>,
}

#[derive(Serialize)]
struct ShareRow {
    share: Share,
    oldest_restore_time: Option<String>,
    /// The share of the last snapshot, which may be wider.
    snapshot_share: Option<Share>,
    snapshot_lsn: Option<Lsn>,
    snapshot_at: Option<String>,
}

fn time(microseconds: Option<i64>) -> Option<String> {
    microseconds.map(|time| Timestamp(time).to_string())
}

impl ShareRow {
    fn of(part: &ArchivedShare) -> ShareRow {
        let snapshot = part.usable_snapshot();
        ShareRow {
            share: part.share,
            oldest_restore_time: time(part.oldest_restore_time_us),
            snapshot_share: snapshot.map(|snapshot| snapshot.share),
            snapshot_lsn: snapshot.map(|snapshot| snapshot.lsn),
            snapshot_at: time(snapshot.map(|snapshot| snapshot.at_us)),
        }
    }

    fn text(&self) -> String {
        let (Some(of), Some(lsn), Some(time)) = (self.snapshot_share, self.snapshot_lsn, &self.snapshot_at)
        else {
            return format!("{}: no snapshot from which the end can be restored", self.share);
        };
        let wider = (of != self.share).then(|| format!(" as a part of {of}"));
        format!(
            "{}: {lsn}, archived at {time}{}",
            self.share,
            wider.unwrap_or_default()
        )
    }
}

impl StatusRow {
    fn of(volume: VolumeId, url: &str, summary: ArchiveSummary, shares: &[ArchivedShare]) -> StatusRow {
        StatusRow {
            volume,
            url: url.to_owned(),
            archived_lsn: summary.archived_lsn,
            archived_at: time(summary.archived_at_us),
            oldest_restore_time: time(summary.oldest_restore_time_us),
            snapshot_lsn: summary.snapshot_lsn,
            snapshot_at: time(summary.snapshot_at_us),
            verified_at: time(summary.verified_at_us),
            bytes: summary.bytes,
            gaps: summary.gaps,
            shares: shares
                .iter()
                .filter(|part| !part.share.is_whole())
                .map(ShareRow::of)
                .collect(),
            missing_wal: Vec::new(),
            lag_seconds: None,
            volume_lsn: None,
            problem: None,
            remedy: None,
        }
    }

    fn text(&self) -> String {
        let or = |value: &Option<String>, absent: &str| value.as_deref().unwrap_or(absent).to_owned();
        let snapshot = self
            .snapshot_lsn
            .zip(self.snapshot_at.as_ref())
            .map(|(lsn, time)| format!("{lsn}, archived at {time}"));
        let mut lines = vec![
            ("volume", self.volume.to_string()),
            ("archive", self.url.clone()),
            ("archived LSN", self.archived_lsn.to_string()),
            ("archived at", or(&self.archived_at, "never")),
            (
                "oldest restore time",
                or(&self.oldest_restore_time, "none: nothing can be restored"),
            ),
            (
                "last snapshot",
                or(&snapshot, "none from which the end can be restored"),
            ),
            ("verified", or(&self.verified_at, "never")),
            ("size", bytes(self.bytes)),
            ("gaps", self.gaps.to_string()),
        ];
        lines.extend(
            self.shares
                .iter()
                .map(|share| ("snapshot of share", share.text())),
        );
        lines.extend(
            self.missing_wal
                .iter()
                .map(|(start, end)| ("missing WAL", format!("{start} to {end}"))),
        );
        lines.extend(self.volume_lsn.map(|lsn| ("end of the volume", lsn.to_string())));
        lines.extend(self.lag_seconds.map(|seconds| ("lag", format!("{seconds:.0} s"))));
        lines.extend(self.problem.clone().map(|problem| ("problem", problem)));
        lines.extend(self.remedy.map(|remedy| ("remedy", remedy.to_owned())));
        lines
            .iter()
            .map(|(name, value)| format!("{name:<20} {value}\n"))
            .collect()
    }
}

pub async fn status(invocation: &Invocation<'_>, flags: &StatusFlags) -> Result<bool> {
    let row = if flags.source.is_named() {
        let archive = flags.source.get().open(invocation.context()).await?;
        let compared = compare(invocation, &archive).await?;
        let inventory = archive.inventory().await?;
        let (summary, shares) = archive.summarize_shares(&inventory).await?;
        let lack = (shares.len() > 1 && summary.snapshot_lsn.is_none()).then(|| lack_of_snapshot(&shares));
        StatusRow {
            volume_lsn: compared.volume_lsn,
            problem: compared.problem.or(lack),
            missing_wal: inventory
                .gaps()
                .into_iter()
                .map(|gap| (gap.start, gap.end))
                .collect(),
            ..StatusRow::of(archive.identity.volume, archive.url(), summary, &shares)
        }
    } else {
        let (located, report) = report_of_nodes(invocation.context(), flags.wait.map(|wait| wait.0)).await?;
        let health = archive_health(&located);
        StatusRow {
            lag_seconds: Some(report.lag.as_secs_f64()),
            volume_lsn: volume_end(&located),
            problem: health.problem,
            remedy: health.remedy,
            ..StatusRow::of(
                located.volume,
                &report.url,
                report.summary,
                &report.listing.shares,
            )
        }
    };
    if invocation.json {
        print_json(&row)?;
    } else {
        print_text(&row.text())?;
    }
    Ok(row.gaps == 0 && row.snapshot_lsn.is_some() && row.problem.is_none())
}

pub async fn verify(invocation: &Invocation<'_>, source: &Source) -> Result<bool> {
    let (archive, progress) = (
        source.get().open(invocation.context()).await?,
        Progress::new(invocation.context(), "reading"),
    );
    let mut found = archive
        .verify(&|done, total| progress.report(done, total))
        .await?;
    let compared = compare(invocation, &archive).await?;
    found.problems.extend(compared.problem);
    if found.problems.is_empty()
        && let Err(error) = archive.note_verified().await
    {
        eprintln!("quorumctl: the verification is not recorded: {error}");
    }
    if invocation.json {
        print_json(&json!({
            "volume": archive.identity.volume,
            "snapshots": found.snapshots,
            "file_bytes": found.file_bytes,
            "wal_bytes": found.wal_bytes,
            "volume_lsn": compared.volume_lsn,
            "problems": found.problems,
        }))?;
    } else {
        found
            .problems
            .iter()
            .for_each(|problem| eprintln!("quorumctl: {problem}"));
        print_text(&format!(
            "snapshots: {}, files: {}, WAL: {}, problems: {}\n",
            found.snapshots,
            bytes(found.file_bytes),
            bytes(found.wal_bytes),
            found.problems.len()
        ))?;
    }
    Ok(found.problems.is_empty())
}
