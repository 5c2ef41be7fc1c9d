//! The link worker's task that publishes a writer's reloads, and brings a replica the volume's changes.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Result;
use client::{Attachment, Transport, VolumeValues};
use pgdata::configuration::{ConfigurationState, PRELOAD, Parameters};
use quorum::values::{ValueName, ValueVersion};
use tokio::sync::watch::Receiver;

use super::alter_system::LOCK_POLL;
use super::exchange::{Exchange, Role};
use super::{local_files, nodes};
use crate::os::thread::spawn_quiet_thread;
use crate::pg::config;
use crate::pg::process::worker::RELOADED;
use crate::{settings, shared};

/// How often to look for a change, and how soon to repeat an exchange that has failed.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often the writer asks the nodes. It can only find a save of an earlier writer that seemed to fail.
const WRITER_INTERVAL: Duration = Duration::from_mins(1);

/// The outcome of the last exchange, for finding out whether another one is due.
enum Current {
    /// With the time of the state's file, which a session's `ALTER SYSTEM` changes.
    Writer(Instant, Option<SystemTime>),
    Replica(Box<VolumeValues>, ValueVersion),
}

struct Watcher {
    role: Role,
    epochs: Receiver<Arc<Attachment>>,
    transport: Transport,
    /// `None` after a failure.
    current: Option<Current>,
    /// The values of `ALTER SYSTEM` as of the last reload.
    reloaded_overrides: Option<Parameters>,
}

/// Runs on the link worker's main thread until the process ends.
pub async fn watch(epochs: Receiver<Arc<Attachment>>, transport: Transport) {
    if !settings::volume_settings() {
        return;
    }
    let mut watcher = Watcher {
        role: Role::of(shared::state().is_replica()),
        epochs,
        transport,
        current: None,
        reloaded_overrides: None,
    };
    let (mut is_reloaded, mut failures) = (false, 0_u32);
    loop {
        if is_reloaded || !watcher.is_current().await {
            match watcher.exchange(&mut is_reloaded).await {
                Ok(()) => failures = 0,
                Err(error) => {
                    if failures == 0 {
                        pgrx::log!(
                            "pg_quorum: could not exchange settings with the volume, and will try again: {error:#}"
                        );
                    }
                    failures = failures.saturating_add(1);
                }
            }
        }
        let pause = INTERVAL * failures.clamp(1, 10);
        is_reloaded |= tokio::time::timeout(pause, RELOADED.notified()).await.is_ok();
    }
}

impl Watcher {
    async fn is_current(&self) -> bool {
        match &self.current {
            None => false,
            Some(Current::Writer(at, saved)) => at.elapsed() < WRITER_INTERVAL && *saved == saved_at(),
            Some(Current::Replica(values, known)) => {
                !self.epochs.has_changed().unwrap_or(false)
                    && values
                        .load(ValueName::Configuration, *known)
                        .await
                        .is_ok_and(|saved| saved.version <= *known)
            }
        }
    }

    /// Clears `is_reloaded` once the content of the local files is noted.
    async fn exchange(&mut self, is_reloaded: &mut bool) -> Result<()> {
        self.current = None;
        let mut exchange = loop {
            if let Some(exchange) = Exchange::try_begin()? {
                break exchange;
            }
            tokio::time::sleep(LOCK_POLL).await;
        };
        if *is_reloaded {
            local_files::read(&mut exchange.state);
        } else if self.role == Role::Replica {
            local_files::read_overrides(&mut exchange.state.local);
        }
        let attachment = match self.role {
            Role::Writer => Arc::new(nodes::current_attachment()?),
            Role::Replica => Arc::clone(&self.epochs.borrow_and_update()),
        };
        let values = nodes::connect(&attachment, &self.transport)?;
        let contacted = exchange.contact(self.role, &attachment, &values).await;
        exchange.check();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        spawn_quiet_thread("settings", move || {
            drop(sender.send((exchange.write(), exchange)))
        })?;
        let (written, exchange) = receiver.await?;
        let overrides = exchange.state.proposal().overrides;
        self.reloaded_overrides
            .take_if(|_| *is_reloaded || self.role == Role::Replica);
        let awaits_reload = *self.reloaded_overrides.get_or_insert_with(|| overrides.clone()) != overrides;
        let written = written.reload();
        let others = [
            awaits_reload.then_some("ALTER SYSTEM (until its reload)"),
            written
                .is_err()
                .then_some("files that it cannot write (see its log)"),
        ];
        show_differences(&exchange.state, others.into_iter().flatten());
        written?;
        *is_reloaded = false;
        contacted?;
        self.current = Some(match self.role {
            Role::Writer => Current::Writer(Instant::now(), saved_at()),
            Role::Replica => Current::Replica(Box::new(values), exchange.known_version(attachment.volume)),
        });
        Ok(())
    }
}

fn saved_at() -> Option<SystemTime> {
    ConfigurationState::saved_at(&config::data_directory())
}

thread_local! {
    static DIFFERENCES: RefCell<Option<String>> = const { RefCell::new(None) };
    static PENDING_RESTART: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Returns the volume's parameters that take effect only at this server's next start, under the same condition as [`differences`].
pub fn pending_restart() -> Vec<String> {
    PENDING_RESTART.with_borrow(Clone::clone)
}

/// Returns the names of the differences from the volume that matter, if this is the link worker and it has compared them.
pub fn differences() -> Option<String> {
    DIFFERENCES.with_borrow(Clone::clone)
}

fn show_differences(state: &ConfigurationState, others: impl Iterator<Item = &'static str>) {
    let mut known = state.inherited();
    known.extend(state.started.clone().unwrap_or_default());
    PENDING_RESTART.set(
        known
            .into_keys()
            .filter(|name| config::is_restart_pending(name))
            .collect(),
    );
    let all = state.differences().into_iter();
    let relevant = all.filter(|difference| difference.is_significant() || difference.local.is_none());
    let mut names = Vec::from_iter(relevant.map(|difference| difference.name));
    names.extend(others.map(str::to_owned));
    let libraries = state
        .local
        .effective()
        .remove(PRELOAD)
        .or_else(|| state.inherited().remove(PRELOAD));
    if libraries.is_some_and(|list| list != config::get(PRELOAD)) {
        names.push(format!("{PRELOAD} (until its restart)"));
    }
    let names = names.join(", ");
    let before = DIFFERENCES.replace(state.of_volume.as_ref().map(|_| names.clone()));
    if before.as_ref() != Some(&names) && !names.is_empty() {
        pgrx::warning!(
            "pg_quorum: this server differs from its volume in {names}; see the view quorum.setting_differences"
        );
    }
}
