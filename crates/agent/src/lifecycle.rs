//! The life of a compute, from the choice of its data directory to the end of its last process.

use anyhow::{Result, anyhow, bail};
use tokio::sync::mpsc;

use crate::directory::{self, Source};
use crate::messages::StartAs;
use crate::server::{Job, Monitor, Postmaster, Startup, limits};
use crate::status::Status;
use crate::{cache, process};

/// Returns when the server has ended, by an order or by itself.
pub async fn run(status: &Status, role: StartAs, mut jobs: mpsc::Receiver<Job>) {
    let mut compute = Compute {
        status,
        role,
        postmaster: None,
    };
    // Its session keeps admission closed until the server has stopped.
    let mut monitor = Monitor::new(status);
    let failure = tokio::select! {
        biased;
        () = status.stop_ordered.notified() => None,
        failure = compute.run(&mut monitor, &mut jobs) => Some(failure),
    };
    drop(jobs);
    status.job.abort();
    match &failure {
        Some(failure) => status.log.note(failure),
        None => compute.stop().await,
    }
    if let Err(error) = process::kill_server().await {
        status.log.note(error);
    }
    status.end(failure.map(|failure| format!("{failure:#}")));
}

struct Compute<'a> {
    status: &'a Status,
    role: StartAs,
    postmaster: Option<Postmaster>,
}

impl Compute<'_> {
    /// Returns the reason for an end that was not ordered.
    async fn run(&mut self, monitor: &mut Monitor<'_>, jobs: &mut mpsc::Receiver<Job>) -> anyhow::Error {
        if let Err(error) = self.start().await {
            return error;
        }
        let postmaster = self.postmaster.as_mut().expect("a start leaves a postmaster");
        let pid = postmaster.pid;
        tokio::select! {
            end = postmaster.wait() => {
                let mut end = format!("the server has ended ({end})");
                self.status.crashes.lock().explain(&mut end);
                anyhow!(end)
            }
            never = monitor.run(pid, jobs) => match never {},
        }
    }

    /// Only the nodes know whether a kept directory is still the last owner's. Trying it saves the usual wake a round of requests.
    async fn start(&mut self) -> Result<()> {
        let (spec, log) = (self.status.spec(), &self.status.log);
        directory::write_local_files(&self.status.setup.borrow(), &self.status.placement)?;
        if self.role == StartAs::Writer && cache::last_epoch().is_some() {
            log.note("starting in the kept directory");
            let Err(error) = self.start_with_fallback().await else {
                return Ok(());
            };
            if cache::inspect().is_some_and(|cache| cache.is_only_copy) {
                return Err(error);
            }
            log.note(error);
        }
        let source = Source::find(&spec).await?;
        log.note("starting in a new directory");
        cache::discard()?;
        source
            .create_directory(&spec, self.role, &self.status.placement)
            .await?;
        self.start_with_fallback().await
    }

    async fn start_with_fallback(&mut self) -> Result<()> {
        let fallback = directory::configure(&self.status.setup.borrow(), self.role, &self.status.placement)?;
        let Err(error) = self.launch().await else {
            return Ok(());
        };
        let Some(changed) = fallback.prepare(&error.to_string())? else {
            return Err(error);
        };
        self.launch().await?;
        let warning = format!(
            "the server runs with its former parameters, because it did not start with the new ones: {error}. \
             Correct the cause with `quorumctl database set`; these have changed: {}",
            changed.join(", ")
        );
        self.status.update(|report| report.fallback = Some(warning));
        Ok(())
    }

    async fn launch(&mut self) -> Result<()> {
        let postmaster = self.postmaster.insert(Postmaster::spawn(self.status).await?);
        self.status.update(|report| report.pid = Some(postmaster.pid));
        match postmaster.await_startup(self.role).await {
            Startup::Ready => Ok(()),
            Startup::Ended(end) => match self.status.log.failure() {
                Some(message) => bail!(message),
                None => bail!("the server has ended during its start ({end})"),
            },
            Startup::LostVolume => {
                process::kill_server().await?;
                postmaster.wait().await;
                bail!("another server has taken the volume")
            }
        }
    }

    async fn stop(&mut self) {
        if let Some(postmaster) = &mut self.postmaster {
            let lifting = limits::lift(postmaster.pid, &self.status.placement);
            if let (Err(error), _) = tokio::join!(postmaster.stop(), lifting) {
                self.status.log.note(error);
            }
        }
    }
}
