//! The leader's driver. A compute's slot is its region's number times [`REGION_SLOTS`], plus its slot in that region.
//!
//! A region whose supervisor does not answer has no reports.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use agent::jobs::messages::{JobReply, JobRequest};
use agent::messages::{Alteration, Order, Report, Setup, Spec, StartAs};
use api::{Finding, FindingStatus, Problem, REGION_SLOTS};
use async_trait::async_trait;
use futures::future::join_all;
use serde::de::DeserializeOwned;
use types::{PgMajor, VolumeId};

use super::Group;
use super::messages::{Call, State};
use super::peer::Peer;
use crate::decide::Slot;
use crate::driver::{Driver, Region};
use crate::service::{SUPERVISORS_CHECK as CHECK, problem};

const SILENT_REMEDY: &str =
    "start it, or check the network, --supervisors, --own-region and --supervisors-ca";
/// How many regions a database has computes in, unless it names its own.
const DEFAULT_REGIONS: u32 = 2;
/// The length of `2000-01-01 00:00:00.000`.
const TIME_BYTES: usize = 23;

pub struct AllRegions(pub Arc<Group>);

impl AllRegions {
    async fn call<T: DeserializeOwned>(&self, peer: Option<&Peer>, call: Call) -> Result<T, Problem> {
        match peer {
            Some(peer) => peer.call(call).await,
            None => serde_json::from_slice(&self.0.carry_out(call).await?).map_err(Problem::unavailable),
        }
    }

    async fn call_for<T: DeserializeOwned>(
        &self,
        slot: Slot,
        call: impl FnOnce(Slot) -> Call,
    ) -> Result<T, Problem> {
        let (peer, slot) = self.0.place_of(slot)?;
        self.call(peer, call(slot)).await
    }

    /// Returns the results of the regions that can be reached.
    async fn call_all<T: DeserializeOwned>(&self, call: impl Fn() -> Call) -> Vec<Result<T, Problem>> {
        let members = self.0.members().filter(|(_, peer)| peer.is_none_or(Peer::is_up));
        join_all(Vec::from_iter(members.map(|(_, peer)| self.call(peer, call())))).await
    }

    async fn reports_of(&self, peer: Option<&Peer>, volume: VolumeId) -> BTreeMap<Slot, Report> {
        let Some(peer) = peer else {
            return self.0.local.reports(volume).await;
        };
        if !peer.running.lock().contains(&volume) {
            return BTreeMap::new();
        }
        let reports = peer.call::<BTreeMap<Slot, Report>>(Call::Reports(volume)).await;
        if reports.as_ref().is_ok_and(BTreeMap::is_empty) {
            peer.running.lock().remove(&volume);
        }
        reports.unwrap_or_default()
    }

    fn findings_of(&self, peer: &Peer, state: &State) -> Vec<Finding> {
        let region = &peer.region;
        let mut findings = state.findings.clone();
        for finding in &mut findings {
            finding.message = format!("in {region}, {}", finding.message);
        }
        let own = BTreeSet::from_iter(self.majors().into_iter().map(u32::from));
        if own != BTreeSet::from_iter(state.majors.iter().copied()) {
            let message = format!(
                "{region} has other versions of PostgreSQL than {}",
                self.0.own_region
            );
            findings.push(problem(
                CHECK,
                &message,
                "install the same ones in every region, and restart the supervisors",
            ));
        }
        if state.gateways != self.0.gateways {
            let message = format!("{region} has other hosts in --gateway than {}", self.0.own_region);
            findings.push(problem(
                CHECK,
                &message,
                "give every supervisor the list of all gateways",
            ));
        }
        if let Some(message) = state.silent.get(&self.0.own_region) {
            findings.push(problem(CHECK, &format!("{region} {message}"), SILENT_REMEDY));
        }
        findings
    }
}

#[async_trait]
impl Driver for AllRegions {
    fn majors(&self) -> Vec<PgMajor> {
        self.0.local.majors()
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = self.0.local.warnings();
        for peer in self.0.peers() {
            let theirs = peer.with_state(|state| state.warnings.clone());
            warnings.extend(theirs.unwrap_or_else(|problem| vec![problem.message]));
            warnings.extend(self.0.other_order(peer));
        }
        warnings
    }

    fn findings(&self) -> Vec<Finding> {
        let mut findings = self.0.local.findings();
        for peer in self.0.peers() {
            findings.extend(
                peer.with_state(|state| self.findings_of(peer, state))
                    .unwrap_or_else(|silent| {
                        let remedy = format!("{SILENT_REMEDY}; until then, no compute starts or stops there");
                        vec![problem(CHECK, &silent.message, &remedy)]
                    }),
            );
            let remedy = "give every supervisor the same --supervisors";
            findings.extend(self.0.other_order(peer).map(|it| problem(CHECK, &it, remedy)));
        }
        if findings.iter().all(|finding| finding.check != CHECK) {
            findings.push(Finding {
                status: FindingStatus::Ok,
                remedy: None,
                ..problem(
                    CHECK,
                    &format!("all supervisors answer, and that of {} leads", self.0.own_region),
                    "",
                )
            });
        }
        findings
    }

    fn regions(&self) -> Vec<Region> {
        let region = |(number, peer): (u32, Option<&Peer>)| Region {
            name: peer.map_or(&self.0.own_region, |peer| &peer.region).clone(),
            is_up: Some(peer.is_none_or(Peer::is_up)),
            is_default: number <= DEFAULT_REGIONS,
        };
        self.0.members().map(region).collect()
    }

    async fn changed(&self) {
        self.0.changed.notified().await;
    }

    async fn volumes(&self) -> Vec<VolumeId> {
        let all = self.call_all::<Vec<VolumeId>>(|| Call::Volumes).await;
        all.into_iter().flatten().flatten().collect()
    }

    async fn reports(&self, volume: VolumeId) -> BTreeMap<Slot, Report> {
        let members = Vec::from_iter(self.0.members());
        let answers = join_all(Vec::from_iter(
            members.iter().map(|(_, peer)| self.reports_of(*peer, volume)),
        ))
        .await;
        let mut all = BTreeMap::new();
        for ((number, peer), reports) in members.into_iter().zip(answers) {
            let host = peer.and_then(|peer| peer.with_state(|state| state.compute_host.clone()).ok());
            for (slot, report) in reports {
                let host = report.host.clone().or_else(|| host.clone());
                all.insert(number * REGION_SLOTS + slot, Report { host, ..report });
            }
        }
        all
    }

    async fn start(&self, slot: Slot, spec: &Spec, role: StartAs) -> Result<(), Problem> {
        self.start_with(slot, &spec.clone().into(), role).await
    }

    async fn start_with(&self, slot: Slot, setup: &Setup, role: StartAs) -> Result<(), Problem> {
        let (peer, slot) = self.0.place_of(slot)?;
        let outcome = self
            .call(peer, Call::Start(slot, Box::new(setup.clone()), role))
            .await;
        // Also after a failure, because only the answer may have been lost.
        if let Some(peer) = peer {
            peer.running.lock().insert(setup.spec.volume);
        }
        outcome
    }

    async fn configure(&self, slot: Slot, spec: &Spec) -> Result<(), Problem> {
        self.configure_with(slot, &spec.clone().into()).await
    }

    async fn configure_with(&self, slot: Slot, setup: &Setup) -> Result<(), Problem> {
        self.call_for(slot, |slot| Call::Configure(slot, Box::new(setup.clone())))
            .await
    }

    async fn order(&self, volume: VolumeId, slot: Slot, order: Order) -> Result<(), Problem> {
        self.call_for(slot, |slot| Call::Order(volume, slot, order)).await
    }

    async fn kill(&self, volume: VolumeId, slot: Slot) -> Result<(), Problem> {
        self.call_for(slot, |slot| Call::Kill(volume, slot)).await
    }

    async fn remove(&self, volume: VolumeId, slot: Slot) -> Result<(), Problem> {
        self.call_for(slot, |slot| Call::Remove(volume, slot)).await
    }

    async fn alter(
        &self,
        volume: VolumeId,
        slot: Slot,
        alteration: Alteration,
    ) -> Result<Vec<String>, Problem> {
        self.call_for(slot, |slot| Call::Alter(volume, slot, alteration))
            .await
    }

    async fn job(&self, volume: VolumeId, slot: Slot, request: JobRequest) -> JobReply {
        self.call_for(slot, |slot| Call::Job(volume, slot, Box::new(request)))
            .await
    }

    fn bin_directory(&self, major: PgMajor) -> PathBuf {
        self.0.local.bin_directory(major)
    }

    async fn logs(&self, volume: VolumeId, lines: usize) -> Result<Vec<String>, Problem> {
        let logs = self.call_all(|| Call::Logs(volume, lines)).await;
        Ok(merge_logs(logs.into_iter().flatten(), lines))
    }

    /// A lost region keeps its files until the service finds them among the [`Driver::volumes`].
    async fn forget(&self, volume: VolumeId) -> Result<(), Problem> {
        self.call_all::<()>(|| Call::Forget(volume))
            .await
            .into_iter()
            .collect()
    }
}

/// Returns the last lines of all logs. A line is `COMPUTE: TIME …`, and one without a time stays after its predecessor.
fn merge_logs(logs: impl Iterator<Item = Vec<String>>, count: usize) -> Vec<String> {
    let mut all = Vec::new();
    for log in logs {
        let mut latest = String::new();
        for line in log {
            let time = line.split_once(": ").and_then(|(_, rest)| rest.get(..TIME_BYTES));
            if let Some(time) = time.filter(|time| time.parse::<jiff::civil::DateTime>().is_ok()) {
                latest = latest.max(time.to_owned());
            }
            all.push((latest.clone(), line));
        }
    }
    all.sort_by(|one, other| one.0.cmp(&other.0));
    let skipped = all.len().saturating_sub(count);
    all.into_iter().skip(skipped).map(|(_, line)| line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_logs_of_regions_are_merged_by_time_and_a_statement_stays_whole() {
        let line = |compute: &str, second: u8| format!("{compute}: 2030-01-01 00:00:0{second}.000 UTC LOG");
        let east = vec![line("a-101", 1), line("a-101", 3), "a-101: \tFROM t".to_owned()];
        let west = vec![line("a-201", 2), line("a-201", 4)];
        let expected = [&west[0], &east[1], &east[2], &west[1]].map(String::clone);
        assert_eq!(merge_logs([east, west].into_iter(), 4), expected);
    }
}
