//! The operations on the computes of this machine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use agent::jobs::messages::{JobReply, JobRequest};
use agent::messages::{Alteration, Order, Report, Setup, Spec, StartAs};
use agent::protocol::{ALTER_TIMEOUT, ORDER_TIMEOUT, Placement, Request, SetupRequest};
use anyhow::{Context, ensure};
use api::{Finding, Problem};
use async_trait::async_trait;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::task::{JoinSet, spawn_blocking};
use types::{PgMajor, VolumeId};
use uuid::Uuid;

use super::account::{Account, Launcher};
use super::accounts::{Accounts, is_separate};
use super::caches::{Caches, Kept};
use super::cgroups::Groups;
use super::compute::Compute;
use super::disk::{Space, fill_reserve};
use super::files::{Files, Home, HomeState, create_passage};
use super::installations::{self, Installation};
use crate::driver::Driver;
use crate::service::{DISK_CHECK, ISOLATION_CHECK, problem};

/// How often to look at the free space.
const DISK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a shortage is reported. Caches and crashed servers give up their space, which would hide it.
const SHORTAGE_MEMORY: Duration = Duration::from_mins(1);
const STILL_SHARED: &str = "its computes still run under the account that they share with other databases";
const SEPARATE_REMEDY: &str =
    "stop and start the database; one with tablespaces needs the steps in the manual's page on security";

pub struct Options {
    pub data_dir: PathBuf,
    pub agent: PathBuf,
    /// Not used.
    pub quorumctl: PathBuf,
    /// The account of computes that have none of their database, if the supervisor is root.
    pub user: String,
    pub host: String,
    pub ports: RangeInclusive<u16>,
    /// Directories with `postgres`. Without any, those of the distribution that have the extension.
    pub installations: Vec<PathBuf>,
    /// The parent of the computes' groups. The default is the supervisor's own group.
    pub cgroup: Option<PathBuf>,
    /// In bytes.
    pub cache_budget: u64,
    pub max_computes: usize,
    /// Files that computes must not be able to read.
    pub secrets: Vec<PathBuf>,
}

/// The computes of this machine. An operation that changes their set is completed even if its caller is cancelled.
#[derive(Clone)]
pub struct Processes(Arc<Machine>);

struct Machine {
    options: Options,
    files: Files,
    launcher: Launcher,
    accounts: Arc<Accounts>,
    installations: Vec<Installation>,
    parents: Groups,
    warnings: Vec<String>,
    last_shortage: Mutex<Option<(Instant, Space)>>,
    state: Mutex<State>,
}

struct State {
    computes: BTreeMap<(VolumeId, u32), Arc<Compute>>,
    /// Includes the ports of computes that are being started.
    ports: BTreeSet<u16>,
    /// Ports are used in turn, so that an outdated address rarely leads to another database.
    last_port: u16,
    caches: Caches,
    volumes: BTreeMap<VolumeId, Arc<VolumeWork>>,
}

/// The running changes of one volume's homes.
#[derive(Default)]
struct VolumeWork {
    /// Held while a compute is added or removed.
    slots: tokio::sync::Mutex<()>,
    deletions: Mutex<JoinSet<()>>,
}

impl Processes {
    /// Adopts the computes that run. All share one account. Must be called within a runtime.
    ///
    /// # Errors
    /// The account, a program, the address or the directory cannot be used, or the account can read a secret.
    pub fn new(options: Options) -> anyhow::Result<Processes> {
        Processes::open(options, false)
    }

    /// With `separates`, each database gets an account of its own, if the machine permits that.
    pub(crate) fn open(options: Options, separates: bool) -> anyhow::Result<Processes> {
        let (files, account) = (Files::new(&options.data_dir)?, Account::find(&options.user)?);
        create_passage(&options.data_dir)?;
        create_passage(files.root())?;
        check(&options, &account)?;
        let installations = installations::find(&options.installations)?;
        let mut needed = vec![options.data_dir.clone()];
        needed.extend(installations.iter().map(|it| it.bin_directory.join("postgres")));
        let accounts = Accounts::new(account.clone(), separates, &needed);
        check(&options, &accounts.typical())?;
        let launcher = Launcher {
            agent: accounts
                .typical()
                .provide(&options.agent, &files.root().join("bin"))?,
            account,
        };
        pgdata::write_durably(&files.launcher(), &serde_json::to_vec(&launcher)?)?;
        let mut warnings = Vec::from_iter(accounts.obstacle.as_ref().map(|obstacle| {
            let reach = match launcher.account.is_shared() {
                true => "the supervisor's account, and can read its keys and each other's data",
                false => "one account, and can read each other's data",
            };
            format!("databases are not kept apart: their computes run under {reach}, because {obstacle}")
        }));
        // Supervisors that share a machine begin at different ports.
        let offset = Uuid::new_v4().as_fields().0 as usize % options.ports.len();
        let state = State {
            computes: BTreeMap::new(),
            ports: BTreeSet::new(),
            last_port: options.ports.start() + u16::try_from(offset)?,
            caches: Caches::new(options.cache_budget),
            volumes: BTreeMap::new(),
        };
        let machine = Machine {
            installations,
            accounts: Arc::new(accounts),
            parents: Groups::parents(options.cgroup.as_deref(), &mut warnings),
            options,
            files,
            launcher,
            warnings,
            last_shortage: Mutex::default(),
            state: Mutex::new(state),
        };
        machine.adopt()?;
        let machine = Arc::new(machine);
        tokio::spawn(keep_space(Arc::downgrade(&machine)));
        Ok(Processes(machine))
    }

    pub(crate) fn running_volumes(&self) -> BTreeSet<VolumeId> {
        self.0
            .state
            .lock()
            .computes
            .keys()
            .map(|(volume, _)| *volume)
            .collect()
    }

    /// Returns the volumes that have computes, caches or logs.
    pub(crate) async fn kept_volumes(&self) -> Vec<VolumeId> {
        let files = self.0.files.clone();
        spawn_blocking(move || files.volumes().unwrap_or_default())
            .await
            .unwrap_or_default()
    }

    async fn exclusively(
        &self,
        volume: VolumeId,
        change: impl Future<Output = Result<(), Problem>> + Send + 'static,
    ) -> Result<(), Problem> {
        let work = self.0.work_of(volume);
        let task = tokio::spawn(async move {
            let _slots = work.slots.lock().await;
            change.await
        });
        task.await.map_err(Problem::unavailable)?
    }
}

#[async_trait]
impl Driver for Processes {
    fn majors(&self) -> Vec<PgMajor> {
        self.0.installations.iter().map(|found| found.major).collect()
    }

    fn warnings(&self) -> Vec<String> {
        self.0.warnings.clone()
    }

    fn findings(&self) -> Vec<Finding> {
        let Machine {
            options,
            accounts,
            warnings,
            ..
        } = &*self.0;
        let mut findings = Vec::new();
        if accounts.obstacle.is_some() {
            let remedy =
                "remove that cause and restart the supervisor, or host only databases that trust each other";
            findings.push(problem(ISOLATION_CHECK, &warnings[0], remedy));
        }
        let computes = Vec::from_iter(self.0.state.lock().computes.values().cloned());
        for compute in computes.iter().filter(|it| self.0.is_still_shared(it)) {
            findings.push(Finding {
                volume: Some(compute.home.volume.0),
                ..problem(ISOLATION_CHECK, STILL_SHARED, SEPARATE_REMEDY)
            });
        }
        findings.dedup();
        let recent = self
            .0
            .last_shortage
            .lock()
            .filter(|(at, _)| at.elapsed() < SHORTAGE_MEMORY);
        let present = Space::of(&options.data_dir).filter(Space::is_short);
        let tense = if present.is_some() {
            "has"
        } else {
            "has just had only"
        };
        findings.extend(present.or(recent.map(|(_, space)| space)).map(|space| {
            let (free, all, directory) = (
                space.free_bytes >> 20,
                space.bytes >> 20,
                options.data_dir.display(),
            );
            let message =
                format!("the disk of the supervisor and its computes {tense} {free} of {all} MB free");
            problem(
                DISK_CHECK,
                &message,
                &format!("free space in {directory}, or enlarge its disk"),
            )
        }));
        findings
    }

    /// A compute whose agent has died is ended first.
    async fn reports(&self, volume: VolumeId) -> BTreeMap<u32, Report> {
        let report = |compute: Arc<Compute>| async move {
            let mut report = compute.report().await;
            let is_shared = self.0.is_still_shared(&compute);
            report
                .warnings
                .extend(is_shared.then(|| format!("{STILL_SHARED}: {SEPARATE_REMEDY}")));
            (compute.running.slot, report)
        };
        join_all(self.0.computes_of(volume).into_iter().map(report))
            .await
            .into_iter()
            .collect()
    }

    async fn start(&self, slot: u32, spec: &Spec, role: StartAs) -> Result<(), Problem> {
        self.start_with(slot, &spec.clone().into(), role).await
    }

    async fn start_with(&self, slot: u32, setup: &Setup, role: StartAs) -> Result<(), Problem> {
        let (machine, setup) = (Arc::clone(&self.0), setup.clone());
        self.exclusively(setup.spec.volume, async move {
            machine.start(slot, setup, role).await
        })
        .await
    }

    async fn configure(&self, slot: u32, spec: &Spec) -> Result<(), Problem> {
        self.configure_with(slot, &spec.clone().into()).await
    }

    async fn configure_with(&self, slot: u32, setup: &Setup) -> Result<(), Problem> {
        let compute = self.0.compute(setup.spec.volume, slot)?;
        if !compute.has_ended() {
            compute.limit(setup.spec.policy.clone()).await;
            let request = SetupRequest::Configure(Box::new(setup.clone()));
            compute.call(&request, ORDER_TIMEOUT).await?;
        }
        Ok(())
    }

    async fn order(&self, volume: VolumeId, slot: u32, order: Order) -> Result<(), Problem> {
        let compute = self.0.compute(volume, slot)?;
        if !compute.has_ended() {
            compute.call(&Request::Order(order), ORDER_TIMEOUT).await?;
        }
        Ok(())
    }

    async fn kill(&self, volume: VolumeId, slot: u32) -> Result<(), Problem> {
        self.0
            .compute(volume, slot)?
            .kill("the supervisor has killed the server")
            .await;
        Ok(())
    }

    /// The last writer's home is kept for the next writer.
    async fn remove(&self, volume: VolumeId, slot: u32) -> Result<(), Problem> {
        let machine = Arc::clone(&self.0);
        self.exclusively(volume, async move {
            if let Ok(compute) = machine.compute(volume, slot) {
                if !compute.has_ended() {
                    return Err(Problem::conflict("the compute has not ended"));
                }
                let kept = machine.retire(&compute).await;
                machine.keep_or_discard(compute.home.clone(), kept);
            }
            Ok(())
        })
        .await
    }

    async fn alter(
        &self,
        volume: VolumeId,
        slot: u32,
        alteration: Alteration,
    ) -> Result<Vec<String>, Problem> {
        let (compute, request) = (self.0.compute(volume, slot)?, Request::Alter(alteration.clone()));
        Ok(alteration.pending_in(compute.call(&request, ALTER_TIMEOUT).await?))
    }

    async fn job(&self, volume: VolumeId, slot: u32, request: JobRequest) -> JobReply {
        self.0
            .compute(volume, slot)?
            .exchange(&request, ORDER_TIMEOUT)
            .await
    }

    fn bin_directory(&self, major: PgMajor) -> PathBuf {
        let found = self.0.installations.iter().find(|found| found.major == major);
        found.map(|found| found.bin_directory.clone()).unwrap_or_default()
    }

    async fn logs(&self, volume: VolumeId, lines: usize) -> Result<Vec<String>, Problem> {
        let files = self.0.files.clone();
        spawn_blocking(move || files.read_log(volume, lines))
            .await
            .map_err(Problem::unavailable)
    }

    async fn forget(&self, volume: VolumeId) -> Result<(), Problem> {
        let machine = Arc::clone(&self.0);
        self.exclusively(volume, async move {
            machine.forget(volume).await.map_err(Problem::unavailable)
        })
        .await
    }
}

/// Drops the caches of sleeping databases, one at a time, while the disk is short of space. Ends with the driver.
async fn keep_space(machine: Weak<Machine>) {
    loop {
        tokio::time::sleep(DISK_INTERVAL).await;
        let Some(machine) = machine.upgrade() else { return };
        let data_dir = machine.options.data_dir.clone();
        let look = move || Space::of(&data_dir).inspect(|space| fill_reserve(&data_dir, space));
        if let Some(space) = spawn_blocking(look).await.ok().flatten().filter(Space::is_short) {
            *machine.last_shortage.lock() = Some((Instant::now(), space));
            let evicted = machine.state.lock().caches.evict();
            evicted
                .into_iter()
                .for_each(|home| machine.keep_or_discard(home, None));
        }
    }
}

fn check(options: &Options, account: &Account) -> anyhow::Result<()> {
    let (name, directory) = (&account.name, options.data_dir.display());
    ensure!(
        !options.ports.is_empty() && !options.ports.contains(&0),
        "invalid ports for computes: expected 0 < first <= last"
    );
    TcpListener::bind((options.host.as_str(), 0))
        .with_context(|| format!("computes cannot listen on {}", options.host))?;
    ensure!(
        account.passes("-x", &options.data_dir)?,
        "the computes' account {name} cannot reach {directory}: choose a data directory whose parents it may enter"
    );
    account.check_cannot_read(&options.secrets)?;
    let can_replace = account.passes("-w", &options.data_dir)?
        || options
            .data_dir
            .canonicalize()?
            .ancestors()
            .any(|path| account.owns(path));
    ensure!(
        account.is_shared() || !can_replace,
        "the computes' account {name} could replace files in {directory}: it must neither write there nor own a parent"
    );
    Ok(())
}

impl Machine {
    fn adopt(&self) -> anyhow::Result<()> {
        for home in self.files.homes()? {
            match home.load()? {
                Some(HomeState::Running(running)) => {
                    let compute = Compute::adopt(&self.launcher, home, running);
                    compute.reap_if_child();
                    let key = (compute.home.volume, compute.running.slot);
                    let mut state = self.state.lock();
                    // After a crash or a full disk, a compute that has ended may still name its slot.
                    if compute.is_agent_alive() || !state.computes.contains_key(&key) {
                        state.ports.insert(compute.running.port);
                        state.computes.insert(key, Arc::new(compute));
                    }
                }
                Some(HomeState::Kept(kept)) => self.keep_or_discard(home, Some(kept)),
                None => self.keep_or_discard(home, None),
            }
        }
        Ok(())
    }

    fn work_of(&self, volume: VolumeId) -> Arc<VolumeWork> {
        Arc::clone(self.state.lock().volumes.entry(volume).or_default())
    }

    fn compute(&self, volume: VolumeId, slot: u32) -> Result<Arc<Compute>, Problem> {
        let found = self.state.lock().computes.get(&(volume, slot)).cloned();
        found.ok_or_else(|| Problem::unavailable("the compute has ended"))
    }

    fn computes_of(&self, volume: VolumeId) -> Vec<Arc<Compute>> {
        let state = self.state.lock();
        state
            .computes
            .range((volume, 0)..=(volume, u32::MAX))
            .map(|(_, compute)| Arc::clone(compute))
            .collect()
    }

    fn is_still_shared(&self, compute: &Compute) -> bool {
        self.accounts.obstacle.is_none() && !compute.has_ended() && !is_separate(&compute.account())
    }

    async fn start(&self, slot: u32, setup: Setup, role: StartAs) -> Result<(), Problem> {
        let Spec {
            volume,
            postgres,
            ref name,
            ..
        } = setup.spec;
        if self.compute(volume, slot).is_ok() {
            return Err(Problem::conflict(format!("compute {name} exists")));
        }
        let installation = self.installations.iter().find(|found| found.major == postgres);
        let installation = installation
            .ok_or_else(|| Problem::unavailable(format!("PostgreSQL {postgres} is not installed")))?;
        let port = self.reserve_port().map_err(Problem::unavailable)?;
        let cache = if role == StartAs::Writer {
            self.state.lock().caches.take(volume)
        } else {
            None
        };
        let (home, kept) = cache.unzip();
        let home = home.unwrap_or_else(|| self.files.home(volume, Uuid::new_v4()));
        let spawned = self.prepare(&home).await.and_then(|account| {
            Ok((
                account,
                Compute::spawn(&self.launcher, &home, slot, port, &self.parents)?,
            ))
        });
        let (account, compute) = match spawned {
            Ok(spawned) => spawned,
            Err(error) => {
                self.state.lock().ports.remove(&port);
                self.keep_or_discard(home, kept);
                return Err(Problem::unavailable(error));
            }
        };
        let placement = Placement {
            bin_directory: installation.bin_directory.clone(),
            quorumctl: PathBuf::new(),
            account: account.name,
            host: self.options.host.clone(),
            port,
            log_directory: self.files.log_directory(volume),
            cpu_groups: None,
            parameters: BTreeMap::new(),
        };
        compute.start(setup, role, placement).await;
        self.state
            .lock()
            .computes
            .insert((volume, slot), Arc::new(compute));
        Ok(())
    }

    /// Returns the account of a new compute, which then owns the home and the log. A home of another account keeps its content.
    async fn prepare(&self, home: &Home) -> anyhow::Result<Account> {
        let running = self
            .computes_of(home.volume)
            .into_iter()
            .find(|it| !it.has_ended());
        let (accounts, files, home) = (Arc::clone(&self.accounts), self.files.clone(), home.clone());
        let prepare = move || {
            let account = accounts.choose(home.volume, running.as_ref().map(|it| &it.home), Some(&home))?;
            let log_directory = files.log_directory(home.volume);
            create_passage(&files.volume(home.volume))?;
            account.take_over(&log_directory, None)?;
            account.create_directory(&log_directory)?;
            let table = pgdata::presence_table_path(&home.path.join("data")).ok();
            account.take_over(&home.path, table.filter(|table| table.exists()))?;
            account.create_directory(&home.path).map(|()| account)
        };
        spawn_blocking(prepare).await?
    }

    fn reserve_port(&self) -> anyhow::Result<u16> {
        let (
            Options {
                host,
                ports,
                max_computes,
                ..
            },
            mut state,
        ) = (&self.options, self.state.lock());
        ensure!(
            state.ports.len() < *max_computes,
            "the machine already runs {max_computes} computes (--max-computes)"
        );
        let mut in_turn = (state.last_port..=*ports.end())
            .skip(1)
            .chain(*ports.start()..=state.last_port);
        let port = in_turn
            .find(|port| !state.ports.contains(port) && TcpListener::bind((host.as_str(), *port)).is_ok());
        let port = port.context("all ports for computes are in use (--compute-ports)")?;
        state.last_port = port;
        state.ports.insert(port);
        Ok(port)
    }

    async fn retire(&self, compute: &Compute) -> Option<Kept> {
        let kept = compute.retire().await;
        let mut state = self.state.lock();
        state
            .computes
            .remove(&(compute.home.volume, compute.running.slot));
        state.ports.remove(&compute.running.port);
        kept
    }

    /// Deletes in the background, so that no wake waits for it.
    fn keep_or_discard(&self, home: Home, kept: Option<Kept>) {
        let unwanted = match kept {
            Some(kept) => self.state.lock().caches.add(home, kept),
            None => vec![home],
        };
        for home in unwanted {
            let work = self.work_of(home.volume);
            let mut deletions = work.deletions.lock();
            while deletions.try_join_next().is_some() {}
            deletions.spawn(self.launcher.clone().discard(home));
        }
    }

    async fn forget(&self, volume: VolumeId) -> anyhow::Result<()> {
        for compute in self.computes_of(volume) {
            compute.kill("the database was deleted").await;
            self.retire(&compute).await;
            self.keep_or_discard(compute.home.clone(), None);
        }
        let cache = self.state.lock().caches.take(volume);
        if let Some((home, _)) = cache {
            self.keep_or_discard(home, None);
        }
        let deletions = std::mem::take(&mut *self.work_of(volume).deletions.lock());
        deletions.join_all().await;
        self.state.lock().volumes.remove(&volume);
        let accounts = Arc::clone(&self.accounts);
        if let Err(error) = spawn_blocking(move || accounts.remove(volume)).await? {
            tracing::warn!(%volume, "cannot remove the account: {error:#}");
        }
        Ok(pgdata::remove_tree(&self.files.volume(volume))?)
    }
}
