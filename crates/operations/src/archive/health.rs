//! Judges a volume's archive by its members' reports.

use client::{ArchiveWatch, LocatedVolume, SegmentStatus};
use quorum::QuorumSet;
use serde::Serialize;
use types::{ArchiveReport, ArchivedShare, Lsn};

/// The state of a volume's archive. `None` stands for unknown.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ArchiveHealth {
    pub is_configured: Option<bool>,
    /// Whether the volume was created to have no archive, which is then not a problem.
    pub is_exempt: bool,
    /// Whether no commit, and no share's snapshot, waits for the archive longer than it should.
    pub is_current: Option<bool>,
    /// Whether a whole snapshot and unbroken WAL lead to its end. Only a verification reads the objects.
    pub is_restorable: Option<bool>,
    /// The most urgent one. `None` if nothing needs to be done.
    pub problem: Option<String>,
    pub remedy: Option<&'static str>,
}

impl ArchiveHealth {
    fn with(self, finding: Option<(String, &'static str)>) -> ArchiveHealth {
        let (problem, remedy) = finding.unzip();
        ArchiveHealth {
            problem,
            remedy,
            ..self
        }
    }
}

fn usable_members(located: &LocatedVolume) -> impl Iterator<Item = &SegmentStatus> {
    located
        .members()
        .map(|(_, status)| status)
        .filter(|status| !status.state.is_unusable())
}

pub fn report(located: &LocatedVolume) -> Option<ArchiveReport> {
    ArchiveWatch::combine(located.holders().map(|(_, status)| status))
}

/// Returns a position at or after every acknowledged commit, if enough members have answered. It is not the VDL, because the
/// nodes may not know yet that the last commit is durable. A takeover may cut the log below it.
pub fn volume_end(located: &LocatedVolume) -> Option<Lsn> {
    let has_answered = |segment| usable_members(located).any(|status| status.segment == segment);
    let (_, scl) = usable_members(located)
        .map(|status| (status.started, status.scl))
        .max()?;
    QuorumSet::of(&located.membership)
        .is_read_quorum(has_answered)
        .then_some(scl)
}

/// Says whether the volume's archive is configured, current and restorable. Makes no request.
pub fn archive_health(located: &LocatedVolume) -> ArchiveHealth {
    let Some(end) = volume_end(located) else {
        let finding = (
            "too few members answer to judge the archive".to_owned(),
            "start the volume's nodes",
        );
        return ArchiveHealth::default().with(Some(finding));
    };
    let report = report(located);
    let has_tail = usable_members(located).all(|status| status.lease_remaining.is_zero() && status.vdl < end);
    let holds = |claim: &dyn Fn(&ArchiveReport) -> bool| Some(report.as_ref().is_some_and(claim));
    let is_exempt = usable_members(located).any(|status| status.is_archive_exempt);
    let health = ArchiveHealth {
        is_exempt,
        is_configured: Some(report.is_some()),
        is_current: holds(&|report| !report.is_overdue && report.overdue_share.is_none() && !has_tail),
        is_restorable: holds(&|report| report.summary.snapshot_lsn.is_some()),
        ..ArchiveHealth::default()
    };
    health.with(match &report {
        // The volume has no content yet.
        Some(_) if !end.is_valid() => None,
        Some(report) => finding(located, report, has_tail),
        None if is_exempt => None,
        None => Some((
            "the volume is not archived".to_owned(),
            "start its nodes with --archive",
        )),
    })
}

/// Describes an archive whose end cannot be restored.
pub fn lack_of_snapshot(shares: &[ArchivedShare]) -> String {
    let lacking = shares
        .iter()
        .find(|part| !part.share.is_whole() && part.usable_snapshot().is_none());
    let of_share = lacking.map(|part| format!(" of share {}", part.share));
    format!(
        "the archive has no snapshot{} from which its end can be restored",
        of_share.unwrap_or_default()
    )
}

fn finding(
    located: &LocatedVolume,
    report: &ArchiveReport,
    has_tail: bool,
) -> Option<(String, &'static str)> {
    let differs = |status: &&SegmentStatus| {
        !status.is_closed && status.archive.as_ref().is_none_or(|own| own.url != report.url)
    };
    let holders = located.holders().map(|(_, status)| status);
    let mut usable = holders.filter(|status| !status.state.is_unusable());
    Some(if let Some(problem) = &report.problem {
        let remedy = match report.overdue_share {
            Some(_) if !report.is_overdue => {
                "check that the share's holders run, and their mounts, credentials and links to the store; quorumctl volume show names them"
            }
            _ => {
                "check that node's mount, credentials and link to the store, before the backlog exceeds kept_log"
            }
        };
        (problem.clone(), remedy)
    } else if let Some(status) = usable.find(differs) {
        (
            format!("node {} does not use the archive {}", status.node, report.url),
            "give all nodes the same --archive",
        )
    } else if report.summary.snapshot_lsn.is_none() {
        (
            lack_of_snapshot(&report.listing.shares),
            "wait for the nodes to upload one: quorumctl archive status --wait 1h",
        )
    } else if has_tail {
        (
            "the writer has died, and its last WAL cannot be archived yet".to_owned(),
            "start a writer",
        )
    } else if report.summary.gaps > 0 {
        (
            "the archive has a gap, so some earlier moments cannot be restored".to_owned(),
            "the gap expires after archive_days; a higher kept_log outlasts longer outages",
        )
    } else {
        return None;
    })
}
