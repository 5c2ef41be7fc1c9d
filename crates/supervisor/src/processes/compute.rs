//! One agent, which this supervisor or an earlier one has started.

use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime};

use agent::messages::{Phase, Report, Setup, StartAs};
use agent::process::{Process, signal};
use agent::protocol::{ORDER_TIMEOUT, Placement, Reply, Request, SetupRequest, receive, send};
use anyhow::{Context, Result, ensure};
use api::{Policy, Problem};
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::account::{Account, Launcher};
use super::caches::Kept;
use super::cgroups::Groups;
use super::files::{Home, HomeState};

/// How long to wait for a report before using the last one.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// How many reports in a row an agent may miss, and for how long, before its compute is ended. The server's log passes through
/// the agent, so the server would soon hang, too.
const MAX_MISSED_REPORTS: u32 = 10;
const MAX_SILENCE: Duration = Duration::from_secs(30);
/// How long to wait until killed processes are gone, and how often to check.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const EXIT_POLL: Duration = Duration::from_millis(2);
/// A compute is quiet if it uses less than this CPU time in this period.
const QUIET_CPU_TIME: Duration = Duration::from_secs(2);
const QUIET_PERIOD: Duration = Duration::from_mins(1);

static BOOT: LazyLock<String> =
    LazyLock::new(|| std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default());

/// The facts with which the next supervisor adopts a compute. New fields need defaults.
#[derive(Clone, Serialize, Deserialize)]
pub struct Running {
    pub slot: u32,
    pub port: u16,
    /// These three identify the agent, even if its process ID is reused.
    pid: u32,
    start_ticks: u64,
    boot: String,
    groups: Groups,
}

pub struct Compute {
    pub home: Home,
    pub running: Running,
    launcher: Launcher,
    seen: Mutex<Seen>,
    /// Keeps a second kill from reaching the next server in this home.
    killing: tokio::sync::Mutex<()>,
}

struct Seen {
    report: Report,
    at: Instant,
    missed_reports: u32,
    limits_warning: Option<String>,
    /// The start of the period that may turn out to be quiet, and the CPU time until then.
    period: (Instant, Duration),
}

impl Compute {
    pub fn adopt(launcher: &Launcher, home: Home, running: Running) -> Compute {
        let seen = Seen {
            report: Report {
                port: Some(running.port),
                ..Report::default()
            },
            at: Instant::now(),
            missed_reports: 0,
            limits_warning: None,
            period: (Instant::now(), Duration::ZERO),
        };
        Compute {
            home,
            running,
            launcher: launcher.clone(),
            seen: Mutex::new(seen),
            killing: tokio::sync::Mutex::default(),
        }
    }

    /// A supervisor that has restarted within its process is still the parent of its agents.
    pub fn reap_if_child(&self) {
        if let Some(pid) = Pid::from_raw(self.running.pid.cast_signed())
            && matches!(waitpid(Some(pid), WaitOptions::NOHANG), Ok(None))
        {
            std::thread::spawn(
                move || while matches!(waitpid(Some(pid), WaitOptions::empty()), Err(Errno::INTR)) {},
            );
        }
    }

    /// Starts an agent, which does nothing before [`Compute::start`]. So no server runs that the next supervisor would not find.
    pub fn spawn(
        launcher: &Launcher,
        home: &Home,
        slot: u32,
        port: u16,
        parents: &Groups,
    ) -> Result<Compute> {
        let mut child = launcher
            .command("serve", home)
            .stdin(OwnedFd::from(home.listen()?))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| format!("cannot run {}", launcher.agent.display()))?;
        let pid = child.id().context("the agent has ended")?;
        let process = Process::read(pid);
        tokio::spawn(async move { child.wait().await });
        let running = Running {
            slot,
            port,
            pid,
            start_ticks: process.context("the agent has ended")?.start_ticks,
            boot: BOOT.clone(),
            groups: parents.of_home(home.id),
        };
        home.save(&HomeState::Running(running.clone()))?;
        Ok(Compute::adopt(launcher, home.clone(), running))
    }

    /// A failure shows in the report.
    pub async fn start(&self, setup: Setup, role: StartAs, mut placement: Placement) {
        let (pid, account, policy) = (self.running.pid, self.account(), setup.spec.policy.clone());
        let enter = move |groups: &Groups| {
            let entered = groups.enter(pid, &account)?;
            groups.apply(&policy).map(|()| entered)
        };
        placement.cpu_groups = self.change_groups(enter).await.flatten();
        if let Err(problem) = self
            .call(
                &SetupRequest::Start(Box::new(setup), role, Box::new(placement)),
                ORDER_TIMEOUT,
            )
            .await
        {
            self.kill(&problem.message).await;
        }
    }

    pub fn account(&self) -> Account {
        self.launcher.account.of_owner(&self.home.path)
    }

    pub async fn limit(&self, policy: Policy) {
        self.change_groups(move |groups| groups.apply(&policy)).await;
    }

    async fn change_groups<T: Send + 'static>(
        &self,
        change: impl FnOnce(&Groups) -> Result<T> + Send + 'static,
    ) -> Option<T> {
        let groups = self.running.groups.clone();
        let outcome = spawn_blocking(move || change(&groups)).await.ok()?;
        self.seen.lock().limits_warning = outcome
            .as_ref()
            .err()
            .map(|error| format!("limits are not enforced: {error:#}"));
        outcome.ok()
    }

    pub async fn exchange<T: DeserializeOwned>(
        &self,
        request: &impl Serialize,
        limit: Duration,
    ) -> Result<T, Problem> {
        let exchange = async {
            let mut stream = self.home.connect().await?;
            send(&mut stream, request).await?;
            receive::<Result<T, Problem>>(&mut stream).await
        };
        let reply = timeout(limit, exchange)
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        reply
            .map_err(|error| Problem::unavailable(format!("the compute's agent does not answer: {error}")))?
    }

    pub async fn call(&self, request: &impl Serialize, limit: Duration) -> Reply {
        let report: Report = self.exchange(request, limit).await?;
        let mut seen = self.seen.lock();
        if seen.report.phase != Phase::Ended {
            (seen.report, seen.at, seen.missed_reports) = (report.clone(), Instant::now(), 0);
        }
        Ok(report)
    }

    pub fn has_ended(&self) -> bool {
        self.seen.lock().report.phase == Phase::Ended
    }

    pub async fn report(&self) -> Report {
        if !self.has_ended() && self.call(&Request::Report, REPORT_TIMEOUT).await.is_err() {
            self.seen.lock().missed_reports += 1;
            if !self.is_agent_alive() {
                self.kill("the compute's agent has ended").await;
            } else if self.is_agent_silent() {
                self.kill("the compute's agent did not answer").await;
            }
        }
        let mut seen = self.seen.lock();
        let mut report = seen.report.clone();
        if report.phase != Phase::Ended {
            report.warnings.extend(seen.limits_warning.clone());
            report.memory_bytes = self.running.groups.memory_bytes().unwrap_or(report.memory_bytes);
            self.reclaim_if_quiet(&mut seen);
        }
        report
    }

    fn reclaim_if_quiet(&self, seen: &mut Seen) {
        let ((since, before), now) = (seen.period, seen.report.cpu_time);
        if since.elapsed() >= QUIET_PERIOD {
            seen.period = (Instant::now(), now);
            if now.saturating_sub(before) < QUIET_CPU_TIME {
                let groups = self.running.groups.clone();
                spawn_blocking(move || groups.reclaim());
            }
        }
    }

    fn is_agent_silent(&self) -> bool {
        let seen = self.seen.lock();
        seen.missed_reports > MAX_MISSED_REPORTS && seen.at.elapsed() > MAX_SILENCE
    }

    pub fn is_agent_alive(&self) -> bool {
        let Running {
            pid,
            start_ticks,
            boot,
            ..
        } = &self.running;
        *boot == *BOOT && Process::read(*pid).is_some_and(|process| process.start_ticks == *start_ticks)
    }

    async fn kill_agent(&self) -> Result<()> {
        if self.is_agent_alive() {
            signal(self.running.pid, Signal::KILL);
        }
        retry(|| {
            ensure!(!self.is_agent_alive(), "its agent does not end");
            Ok(())
        })
        .await
    }

    /// A process that survives this is stuck in the kernel. The next epoch fences it, so the compute counts as ended.
    pub async fn kill(&self, reason: &str) {
        let _killing = self.killing.lock().await;
        if !self.has_ended() {
            self.log_failure(self.kill_agent().await);
            self.log_failure(self.launcher.run("kill", &self.home).await);
            self.seen.lock().report.end(Some(reason.to_owned()));
        }
    }

    /// Releases everything but the home of a compute that has ended. Returns `None` if that is not worth keeping.
    #[expect(
        clippy::disallowed_methods,
        reason = "the age of a cache must outlast the supervisor"
    )]
    pub async fn retire(&self) -> Option<Kept> {
        self.log_failure(self.kill_agent().await);
        self.log_failure(retry(|| self.running.groups.remove()).await);
        let output = self.log_failure(self.launcher.run("inspect", &self.home).await)?;
        let kept = Kept {
            cache: serde_json::from_slice::<Option<_>>(&output).ok()??,
            since: SystemTime::now(),
        };
        // With the old state, the next supervisor retires the compute again.
        self.log_failure(self.home.save(&HomeState::Kept(kept)));
        Some(kept)
    }

    fn log_failure<T>(&self, outcome: Result<T>) -> Option<T> {
        outcome
            .inspect_err(|error| tracing::warn!("the compute in {}: {error:#}", self.home.path.display()))
            .ok()
    }
}

async fn retry(attempt: impl Fn() -> Result<()>) -> Result<()> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < EXIT_TIMEOUT => sleep(EXIT_POLL).await,
            outcome => return outcome,
        }
    }
}
