//! The restrictions of a database's computes, and the findings about what keeps databases apart.

use agent::messages::{DirectClients, DiskBudget, Isolation};
use api::{Finding, FindingStatus};
use types::VolumeId;

use super::{Parts, Service};
use crate::http::has_short_token;
use crate::lifecycle::Lifecycle;

pub(crate) const ISOLATION_CHECK: &str = "isolation";
pub(crate) const DISK_CHECK: &str = "compute_disk";
pub(crate) const SUPERVISORS_CHECK: &str = "supervisors";
const ENCRYPTION_CHECK: &str = "encryption";

pub(crate) fn problem(check: &str, message: &str, remedy: &str) -> Finding {
    Finding {
        check: check.to_owned(),
        status: FindingStatus::Problem,
        volume: None,
        volume_name: None,
        message: message.to_owned(),
        remedy: Some(remedy.to_owned()),
    }
}

impl Parts {
    pub(super) fn isolation(&self, lifecycle: &Lifecycle) -> Isolation {
        let is_strict = self.keys.has_strict_defaults();
        Isolation {
            direct_clients: match lifecycle.allows_direct_clients {
                Some(true) => DirectClients::FromAllowedNetworks,
                None if !is_strict => DirectClients::All,
                _ => DirectClients::Refused,
            },
            // A helper's temporary files grow with the data that it loads.
            disk_budget: match lifecycle.local_disk_bytes {
                None if is_strict && lifecycle.helper.is_none() => DiskBudget::Quarter,
                None | Some(0) => DiskBudget::Unlimited,
                Some(bytes) => DiskBudget::Bytes(bytes),
            },
        }
    }
}

impl Service {
    pub(crate) fn has_strict_defaults(&self) -> bool {
        self.parts.keys.has_strict_defaults()
    }

    /// Returns the problems that only the supervisor can see. It asks no node.
    pub(crate) fn own_findings(&self) -> Vec<Finding> {
        let Parts {
            keys,
            volumes,
            driver,
            ..
        } = &*self.parts;
        let mut findings = driver.findings();
        for region in driver.regions() {
            if region.is_up == Some(true) && !volumes.has_answering_node(&region.name) {
                findings.retain(|it| it.check != SUPERVISORS_CHECK || it.status != FindingStatus::Ok);
                findings.push(problem(
                    SUPERVISORS_CHECK,
                    &format!("no storage node that answers has the az {}", region.name),
                    "start the nodes of that region, or correct its name in --supervisors and --own-region",
                ));
            }
        }
        if !keys.has_authority() {
            findings.push(problem(
                ISOLATION_CHECK,
                "the storage nodes need no tokens, so each database's superuser can read and change all volumes",
                "give the nodes TLS and a token key, and the supervisor --authority",
            ));
        }
        for file in [keys.admin_token_file(), keys.gateway_token_file()] {
            findings.extend(has_short_token(&file).then(|| {
                let message = format!("the token in {} is short enough to be guessed", file.display());
                problem(
                    ISOLATION_CHECK,
                    &message,
                    "remove the file, and restart the supervisor",
                )
            }));
        }
        if volumes.lacks_archive_key() {
            findings.push(problem(
                ENCRYPTION_CHECK,
                "the supervisor has no key for the archive. Unless the nodes have one, whoever reads the archive reads all databases",
                "give the supervisor the nodes' key as --archive-key; if they have none, begin a new archive with archive_key, and back the key up",
            ));
        }
        for record in self.all().iter().map(|database| database.record()) {
            let (name, lifecycle) = (&record.name, volumes.lifecycle(record.volume));
            let mut add = |message: &str, remedy: &str| {
                findings.push(Finding {
                    volume: Some(record.volume.0),
                    ..problem(ISOLATION_CHECK, message, remedy)
                });
            };
            for warning in self.outdated_gateways(&record) {
                add(
                    &warning,
                    "see the gateway's log, and check its --supervisor and --token-file",
                );
            }
            if !keys.has_strict_defaults()
                && record.policy.is_managed
                && lifecycle.helper.is_none()
                && lifecycle.former_state.is_none()
                && (lifecycle.allows_direct_clients.is_none() || lifecycle.local_disk_bytes.is_none())
            {
                add(
                    "it has the defaults of an earlier release: clients may bypass the gateway, or its temporary files have no limit",
                    &format!(
                        "run `quorumctl database set {name} --direct=false --local-disk SIZE`; for all databases, create the file {} and restart the supervisor",
                        keys.strict_defaults_file().display()
                    ),
                );
            }
        }
        findings.extend(
            self.all()
                .iter()
                .flat_map(|database| super::sites::findings(database)),
        );
        for finding in &mut findings {
            let database = finding.volume.and_then(|volume| self.of_volume(VolumeId(volume)));
            finding.volume_name = database.map(|database| database.record().name.to_string());
        }
        findings
    }
}
