//! The results of the checks, and how they fit on one screen.

use std::cmp::Reverse;
use std::fmt::Write;

use serde::Serialize;
use types::{VolumeId, VolumeName};

/// How many findings of one check to print. JSON has all.
const SHOWN: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Check {
    Copies,
    // Only for volumes that have several.
    Shares,
    Successor,
    Settings,
    Archive,
    // Only for followers and their sources.
    Regions,
    // Only for volumes that have one.
    Quota,
    Nodes,
    Disks,
    Credentials,
    Versions,
}

impl Check {
    pub const OF_A_VOLUME: [Check; 4] = [Check::Copies, Check::Successor, Check::Settings, Check::Archive];

    pub const NAMES: [(&str, Check); 11] = [
        ("copies", Check::Copies),
        ("shares", Check::Shares),
        ("successor", Check::Successor),
        ("settings", Check::Settings),
        ("archive", Check::Archive),
        ("regions", Check::Regions),
        ("quota", Check::Quota),
        ("nodes", Check::Nodes),
        ("disks", Check::Disks),
        ("credentials", Check::Credentials),
        ("versions", Check::Versions),
    ];

    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// From the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    Ok,
    Unknown,
    Problem,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Finding {
    pub check: Check,
    pub status: Status,
    /// `None` for the checks of nodes.
    pub volume: Option<VolumeId>,
    pub volume_name: Option<VolumeName>,
    pub message: String,
    /// `None` exactly if the status is ok.
    pub remedy: Option<&'static str>,
}

impl Finding {
    pub fn ok(check: Check, message: impl ToString) -> Finding {
        Finding {
            check,
            status: Status::Ok,
            volume: None,
            volume_name: None,
            // Nodes and servers choose some of the text.
            message: message.to_string().replace(char::is_control, " "),
            remedy: None,
        }
    }

    pub fn problem(check: Check, message: impl ToString, remedy: &'static str) -> Finding {
        Finding {
            status: Status::Problem,
            remedy: Some(remedy),
            ..Finding::ok(check, message)
        }
    }

    pub fn unknown(check: Check, message: impl ToString, remedy: &'static str) -> Finding {
        Finding {
            status: Status::Unknown,
            ..Finding::problem(check, message, remedy)
        }
    }

    /// Returns `others`, or this finding if there are none.
    pub fn unless(self, others: Vec<Finding>) -> Vec<Finding> {
        if others.is_empty() { vec![self] } else { others }
    }
}

impl From<Finding> for api::Finding {
    fn from(finding: Finding) -> api::Finding {
        api::Finding {
            check: finding.check.name(),
            status: match finding.status {
                Status::Ok => api::FindingStatus::Ok,
                Status::Unknown => api::FindingStatus::Unknown,
                Status::Problem => api::FindingStatus::Problem,
            },
            volume: finding.volume.map(|volume| volume.0),
            volume_name: finding.volume_name.map(|name| name.to_string()),
            message: finding.message,
            remedy: finding.remedy.map(str::to_owned),
        }
    }
}

#[derive(Debug, Serialize)]
pub struct Report {
    /// The worst of the findings.
    pub status: Status,
    pub findings: Vec<Finding>,
    ignored: Vec<Check>,
}

impl Report {
    pub fn new(mut findings: Vec<Finding>, ignored: &[Check]) -> Report {
        findings.retain(|finding| !ignored.contains(&finding.check));
        findings.sort_by_cached_key(|it| {
            (
                it.check,
                Reverse(it.status),
                it.remedy,
                it.volume,
                it.message.clone(),
            )
        });
        findings.dedup();
        Report {
            status: findings
                .iter()
                .map(|finding| finding.status)
                .max()
                .unwrap_or(Status::Unknown),
            findings,
            ignored: ignored.to_vec(),
        }
    }

    pub fn text(&self) -> String {
        let first = self.findings.iter().find_map(|finding| finding.volume);
        let has_several = self
            .findings
            .iter()
            .any(|finding| finding.volume.is_some() && finding.volume != first);
        let mut text = String::new();
        let mut row = |check: &str, status: &str, message: &str| {
            let _ = writeln!(
                text,
                "{}",
                format!("{check:<12} {status:<8} {message}").trim_end()
            );
        };
        for of_check in self.findings.chunk_by(|one, next| one.check == next.check) {
            let name = of_check[0].check.name();
            let bad = &of_check[..of_check.partition_point(|finding| finding.status != Status::Ok)];
            match of_check {
                [only] if bad.is_empty() => row(&name, "ok", &only.message),
                all if bad.is_empty() => row(&name, "ok", &format!("all {} volumes", all.len())),
                _ => {}
            }
            for alike in bad[..bad.len().min(SHOWN)].chunk_by(|one, next| one.remedy == next.remedy) {
                for finding in alike {
                    let volume = match (&finding.volume_name, finding.volume) {
                        (Some(name), _) if has_several => format!("{name}: "),
                        (None, Some(volume)) if has_several => format!("{volume}: "),
                        _ => String::new(),
                    };
                    row(
                        &name,
                        &format!("{:?}", finding.status).to_uppercase(),
                        &(volume + &finding.message),
                    );
                }
                row("", "remedy", alike[0].remedy.unwrap_or_default());
            }
            if bad.len() > SHOWN {
                row("", "", &format!("and {} more; --json has all", bad.len() - SHOWN));
            }
        }
        self.ignored
            .iter()
            .for_each(|check| row(&check.name(), "ignored", ""));
        text + match self.status {
            Status::Ok if self.ignored.is_empty() => "\nReady for the loss of a zone or of a writer.\n",
            Status::Ok => "\nThe other checks have found no problem.\n",
            Status::Unknown => "\nNo problem was found, but not everything could be checked.\n",
            Status::Problem => "\nNot ready for a failure.\n",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_volumes_fit_on_one_screen_and_problems_come_first() {
        let of_volume = |finding| Finding {
            volume: Some(VolumeId::random()),
            ..finding
        };
        let mut findings = Vec::new();
        for _ in 0..50 {
            findings.push(of_volume(Finding::ok(Check::Copies, "fine")));
            findings.push(of_volume(Finding::unknown(Check::Archive, "unread", "read it")));
        }
        assert_eq!(Report::new(findings.clone(), &[]).status, Status::Unknown);
        findings.push(of_volume(Finding::problem(
            Check::Archive,
            "two\nlines",
            "mend it",
        )));
        let text = Report::new(findings, &[]).text();
        let lines = Vec::from_iter(text.lines());
        assert_eq!(
            (lines.len(), lines[0]),
            (9, "copies       ok       all 50 volumes"),
            "{text}"
        );
        assert!(
            lines[1].contains("PROBLEM") && lines[1].ends_with(": two lines"),
            "{text}"
        );
    }
}
