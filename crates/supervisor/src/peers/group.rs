//! This supervisor and the others.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::{Problem, REGION_SLOTS};
use futures::future::join_all;
use parking_lot::Mutex;
use serde::Serialize;
use subtle::ConstantTimeEq;
use tokio::sync::Notify;
use types::VolumeId;
use url::{Host, Url};

use super::messages::{Call, State};
use super::peer::Peer;
use super::tokens::SharedTokens;
use crate::driver::Driver;
use crate::keys::Keys;
use crate::processes::Processes;
use crate::service::Service;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A volume has three zones.
const MAX_REGIONS: usize = 3;

pub struct Options {
    pub own_region: String,
    /// Each region's name and its supervisor's URL, including this one's.
    pub supervisors: Vec<(String, String)>,
    /// Verifies their certificates, in place of the system's authorities.
    pub authority: Option<PathBuf>,
    pub compute_host: String,
    /// The hosts in `--gateway`.
    pub gateways: BTreeSet<String>,
}

impl Options {
    pub fn check(&self) -> Result<()> {
        let names = BTreeSet::from_iter(self.supervisors.iter().map(|(name, _)| name));
        let urls = BTreeSet::from_iter(self.supervisors.iter().map(|(_, url)| url));
        let count = self.supervisors.len();
        ensure!(
            (2..=MAX_REGIONS).contains(&count) && names.len() == count && urls.len() == count,
            "invalid --supervisors: expected two or three regions, each with a name and a URL of its own"
        );
        ensure!(
            names.contains(&self.own_region),
            "invalid --own-region {:?}: expected one of the names in --supervisors",
            self.own_region
        );
        for url in urls {
            let is_local = match Url::parse(url)?.host() {
                Some(Host::Ipv4(address)) => address.is_loopback(),
                Some(Host::Ipv6(address)) => address.is_loopback(),
                host => host == Some(Host::Domain("localhost")),
            };
            ensure!(
                is_local || url.starts_with("https:"),
                "{url} would get keys and passwords in the clear: use https"
            );
            let host = &self.compute_host;
            let is_hidden = quorum::succession::is_loopback(host)
                || host.parse().is_ok_and(|it: IpAddr| it.is_unspecified());
            ensure!(
                is_local || !is_hidden,
                "other regions cannot reach computes at {host}: set --compute-host to an address of this machine"
            );
        }
        Ok(())
    }
}

pub struct Group {
    /// In the order of the flag, which gives the regions their numbers, from 1 on. `None` stands for this supervisor.
    members: Vec<Option<Peer>>,
    pub(super) own_region: String,
    compute_host: String,
    pub(super) gateways: BTreeSet<String>,
    pub(super) local: Processes,
    pub(super) tokens: SharedTokens,
    /// Supervisors show it to each other.
    pub secret: String,
    pub(super) is_leader: AtomicBool,
    /// Set when this supervisor leads, and has found the databases.
    pub service: OnceLock<Service>,
    /// As the last leader has reported them.
    awake: Mutex<Option<BTreeSet<VolumeId>>>,
    /// Notified when a region has come or gone, or has unknown computes.
    pub(super) changed: Notify,
}

impl Group {
    pub fn new(options: Options, keys: &Keys, local: Processes) -> Result<Arc<Group>> {
        let (secret, file) = (
            keys.peer_secret("token"),
            keys.data_dir().join("credentials/peer.token"),
        );
        pgdata::write_atomically(&file, secret.as_bytes())?;
        let mut members = Vec::new();
        for (region, url) in options.supervisors {
            let client =
                api::Client::new(&url, &file, options.authority.as_deref()).context("--supervisors")?;
            members.push((region != options.own_region).then(|| Peer::new(region, client)));
        }
        Ok(Arc::new(Group {
            members,
            own_region: options.own_region,
            compute_host: options.compute_host,
            gateways: options.gateways,
            local,
            tokens: SharedTokens::beside(&keys.admin_token_file()),
            secret,
            is_leader: AtomicBool::new(false),
            service: OnceLock::new(),
            awake: Mutex::default(),
            changed: Notify::new(),
        }))
    }

    /// Asks each of the others for its state.
    ///
    /// # Errors
    /// The leader gives the regions other numbers.
    pub async fn join(&self) -> Result<()> {
        join_all(self.peers().map(|peer| self.poll_one(peer))).await;
        match self.leader().and_then(|leader| self.other_order(leader)) {
            Some(problem) => bail!("invalid --supervisors: {problem}"),
            None => Ok(()),
        }
    }

    /// Describes the difference, if another supervisor gives the regions other numbers. One may lack a region that is being added.
    pub(super) fn other_order(&self, peer: &Peer) -> Option<String> {
        let (own, theirs) = (
            self.regions(),
            peer.with_state(|state| state.regions.clone()).ok()?,
        );
        own.iter().zip(&theirs).any(|(one, other)| one != other).then(|| {
            format!(
                "the supervisor of {} lists the regions as {}, but that of {} as {}",
                peer.region,
                theirs.join(", "),
                self.own_region,
                own.join(", ")
            )
        })
    }

    fn regions(&self) -> Vec<String> {
        let name = |(_, peer): (u32, Option<&Peer>)| peer.map_or(&self.own_region, |it| &it.region).clone();
        self.members().map(name).collect()
    }

    /// Runs forever.
    pub async fn keep_polling(self: Arc<Self>) {
        let keep_polling = async |peer: &Peer| {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                self.poll_one(peer).await;
            }
        };
        join_all(self.peers().map(keep_polling)).await;
    }

    async fn poll_one(&self, peer: &Peer) {
        if peer.poll().await {
            self.changed.notify_one();
        }
        let Ok((awake, version)) = peer.with_state(|state| (state.awake.clone(), state.tokens_version))
        else {
            return;
        };
        if awake.is_some() {
            *self.awake.lock() = awake;
        }
        if version > self.tokens.version() {
            self.tokens.exchange(peer).await;
        }
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.members.iter().flatten()
    }

    /// Returns each region's number, and its supervisor unless that is this one.
    pub(super) fn members(&self) -> impl Iterator<Item = (u32, Option<&Peer>)> {
        (1..).zip(self.members.iter().map(Option::as_ref))
    }

    /// Returns the supervisor that runs a compute, and the compute's slot there.
    pub(super) fn place_of(&self, slot: u32) -> Result<(Option<&Peer>, u32), Problem> {
        let found = self.members().find(|(number, _)| *number == slot / REGION_SLOTS);
        let (_, peer) = found.ok_or_else(|| Problem::unavailable("the compute is in no known region"))?;
        Ok((peer, slot % REGION_SLOTS))
    }

    pub fn own_region(&self) -> &str {
        &self.own_region
    }

    pub fn number_of(&self, region: &str) -> Option<u32> {
        let found = (1..).zip(self.regions()).find(|(_, name)| name == region);
        found.map(|(number, _)| number)
    }

    pub fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::Relaxed)
    }

    /// Returns the other supervisor that leads.
    pub fn leader(&self) -> Option<&Peer> {
        self.peers()
            .find(|peer| peer.with_state(|state| state.is_leader) == Ok(true))
    }

    /// Returns the databases that were awake under the last leader, if this supervisor has known one.
    pub fn last_awake(&self) -> Option<BTreeSet<VolumeId>> {
        self.awake.lock().clone()
    }

    pub fn admits(&self, secret: &str) -> bool {
        secret.as_bytes().ct_eq(self.secret.as_bytes()).into()
    }

    /// Answers another supervisor, in JSON.
    pub async fn answer(&self, body: &[u8]) -> Result<Vec<u8>, Problem> {
        let call = serde_json::from_slice(body)
            .map_err(|_| Problem::conflict(format!("upgrade the supervisor of {}", self.own_region)))?;
        match call {
            Call::State => json(Ok(self.state())),
            Call::Tokens(offered) => json(self.tokens.merge(offered)),
            // A cut link may deliver a former leader's calls much later.
            _ if self.is_leader() => Err(Problem::unavailable(format!(
                "the supervisor of {} leads",
                self.own_region
            ))),
            call => self.carry_out(call).await,
        }
    }

    /// Passes a call to this region's driver, and returns the result in JSON.
    pub(super) async fn carry_out(&self, call: Call) -> Result<Vec<u8>, Problem> {
        let local = &self.local;
        match call {
            Call::State | Call::Tokens(_) => Err(Problem::invalid("not a call for a driver")),
            Call::Volumes => json(Ok(local.kept_volumes().await)),
            Call::Reports(volume) => json(Ok(local.reports(volume).await)),
            Call::Start(slot, setup, role) => json(local.start_with(slot, &setup, role).await),
            Call::Configure(slot, setup) => json(local.configure_with(slot, &setup).await),
            Call::Order(volume, slot, order) => json(local.order(volume, slot, order).await),
            Call::Kill(volume, slot) => json(local.kill(volume, slot).await),
            Call::Remove(volume, slot) => json(local.remove(volume, slot).await),
            Call::Alter(volume, slot, alteration) => json(local.alter(volume, slot, alteration).await),
            Call::Job(volume, slot, request) => json(local.job(volume, slot, *request).await),
            Call::Logs(volume, lines) => json(local.logs(volume, lines).await),
            Call::Forget(volume) => json(local.forget(volume).await),
        }
    }

    fn state(&self) -> State {
        let silent = |peer: &Peer| Some((peer.region.clone(), peer.with_state(|_| ()).err()?.message));
        State {
            region: self.own_region.clone(),
            compute_host: self.compute_host.clone(),
            regions: self.regions(),
            gateways: self.gateways.clone(),
            silent: self.peers().filter_map(silent).collect(),
            is_leader: self.is_leader(),
            running: self.local.running_volumes(),
            awake: self.service.get().map(Service::awake_volumes),
            tokens_version: self.tokens.version(),
            majors: self.local.majors().into_iter().map(u32::from).collect(),
            warnings: self.local.warnings(),
            findings: self.local.findings(),
        }
    }
}

fn json(result: Result<impl Serialize, Problem>) -> Result<Vec<u8>, Problem> {
    serde_json::to_vec(&result?).map_err(Problem::unavailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(own_region: &str, supervisors: &[(&str, &str)], compute_host: &str) -> String {
        let options = Options {
            own_region: own_region.to_owned(),
            supervisors: Vec::from_iter(
                supervisors
                    .iter()
                    .map(|(name, url)| (name.to_string(), url.to_string())),
            ),
            authority: None,
            compute_host: compute_host.to_owned(),
            gateways: BTreeSet::new(),
        };
        options.check().err().map(|it| it.to_string()).unwrap_or_default()
    }

    #[test]
    fn flags_that_cannot_work_between_regions_are_refused() {
        let (east, west) = (("east", "https://east.example"), ("west", "https://west.example"));
        assert_eq!(problem("east", &[east, west], "10.0.0.1"), "");
        assert!(problem("east", &[east], "10.0.0.1").contains("two or three"));
        assert!(problem("east", &[east, ("west", east.1)], "10.0.0.1").contains("of its own"));
        assert!(problem("north", &[east, west], "10.0.0.1").contains("--own-region"));
        assert!(problem("east", &[east, ("west", "http://west.example")], "10.0.0.1").contains("https"));
        for host in ["127.0.0.1", "localhost", "0.0.0.0"] {
            assert!(problem("east", &[east, west], host).contains("--compute-host"));
        }
    }
}
