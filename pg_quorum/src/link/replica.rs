//! The link worker's main thread on a replica. It asks the storage nodes to keep the volume readable at the position that
//! redo has reached, and follows the volume to the epochs of its next writers. The replica's [`Candidacy`] runs beside it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Attachment, CallError, ClientConfig, KeptAt, PositionKeeper, observe_volume};
use pgdata::{ComputeIdentity, Layout, PgdataError};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;

use super::LinkSettings;
use super::succession::candidacy::Candidacy;
use super::succession::role;
use super::watching::lost_writes::LostWrites;
use crate::os::eventfd::{self, EventFd};
use crate::pg::process::worker;
use crate::pg::server;
use crate::shared::{self, SegmentStatus, SharedState};

/// How often to ask the nodes to keep the position. They keep it for ten seconds.
const KEEP_EVERY: Duration = Duration::from_secs(1);
/// How often to look for silent nodes at other addresses.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How long the position may be lost at all nodes before the replica attaches again at the end of the volume. Until then,
/// redo may reach a position that they have.
const LOST_PATIENCE: Duration = Duration::from_secs(10);
/// How often to count the remaining sessions while the server stops.
const STOP_POLL: Duration = Duration::from_millis(20);

pub struct ReplicaLink {
    state: &'static SharedState,
    wakeup: AsyncFd<&'static EventFd>,
    settings: LinkSettings,
    /// The epoch under which the volume is read.
    epochs: watch::Sender<Arc<Attachment>>,
    keeper: PositionKeeper,
    /// The number of segments that keep the position readable.
    holds: watch::Sender<u32>,
    asked: Option<Instant>,
    looked: Instant,
    /// Since when no node has the position any longer.
    lost_since: Option<Instant>,
    lost_writes: LostWrites,
}

impl ReplicaLink {
    /// Must be called on the runtime that will run the worker.
    ///
    /// # Errors
    /// A problem with descriptors or addresses.
    pub fn start(
        state: &'static SharedState,
        epochs: watch::Sender<Arc<Attachment>>,
        settings: LinkSettings,
    ) -> anyhow::Result<ReplicaLink> {
        let wakeup = shared::wal_wakeup().ok_or_else(|| anyhow::anyhow!("no wake-up was made"))?;
        let identity = ComputeIdentity::load(&server::data_directory())?;
        let compute = identity
            .ok_or_else(|| anyhow::anyhow!("this directory has no identity"))?
            .compute;
        let keeper = PositionKeeper::new(compute, Attachment::clone(&epochs.borrow()), &settings.transport)?;
        let layout = Layout::new(&server::data_directory(), &epochs.borrow().facts);
        Ok(ReplicaLink {
            state,
            wakeup: eventfd::register(wakeup)?,
            settings,
            epochs,
            keeper,
            holds: watch::Sender::new(0),
            asked: None,
            looked: Instant::now(),
            lost_since: None,
            lost_writes: LostWrites::watch(layout)?,
        })
    }

    /// Runs until the server stops.
    ///
    /// # Errors
    /// A problem with descriptors or addresses.
    pub async fn run(mut self) -> anyhow::Result<()> {
        let candidacy = Candidacy::start(
            self.state,
            self.keeper.compute(),
            self.epochs.subscribe(),
            self.holds.subscribe(),
            self.settings.transport.clone(),
        )?;
        let mut writer_epoch = candidacy.writer_epoch();
        let reading = async {
            loop {
                tokio::select! {
                    end = self.keep_position() => return end,
                    // Pages can be read only under the current epoch.
                    Ok(()) = writer_epoch.changed() => self.observe().await?,
                }
            }
        };
        tokio::select! {
            end = reading => end,
            end = candidacy.run() => match end? {},
        }
    }

    async fn keep_position(&mut self) -> anyhow::Result<()> {
        loop {
            worker::reload_configuration_if_asked();
            self.lost_writes.look();
            let is_stopping = worker::stop_requested() && server::is_stopping();
            if is_stopping {
                // The startup process looks at this while it waits for a page.
                self.state.set_stopping();
                if !server::sessions().is_any_left() {
                    return Ok(());
                }
            }
            if self.asked.is_none_or(|asked| asked.elapsed() >= KEEP_EVERY) {
                self.asked = Some(Instant::now());
                self.keep_readable().await?;
            }
            let longest = if is_stopping { STOP_POLL } else { KEEP_EVERY };
            if let Ok(ready) = tokio::time::timeout(longest, self.wakeup.readable()).await {
                let mut ready = ready?;
                ready.get_inner().drain();
                ready.clear_ready();
            }
        }
    }

    async fn keep_readable(&mut self) -> anyhow::Result<()> {
        let position = self.state.vdl();
        let answers = self.keeper.keep_pages_readable(position).await;
        self.publish_status(&answers);
        self.holds.send_replace(self.keeper.holds(&answers));
        let is_lost = self.keeper.is_lost(&answers);
        let has_news = |answer: &KeptAt| match &answer.outcome {
            Ok(()) => answer.has_later_membership,
            Err(CallError::Refused(_)) if !answer.is_lost => true,
            Err(_) => self.looked.elapsed() >= LOOK_EVERY,
        };
        if answers.iter().any(has_news) {
            self.looked = Instant::now();
            self.observe().await?;
        }
        self.lost_since = is_lost.then(|| self.lost_since.unwrap_or_else(Instant::now));
        if self
            .lost_since
            .is_some_and(|since| since.elapsed() >= LOST_PATIENCE)
        {
            let reason = format!(
                "the storage nodes no longer keep the volume as it was at {position}, where this replica is"
            );
            role::attach_again(self.state, &reason);
        }
        Ok(())
    }

    /// Continues under the volume's current epoch, with the current addresses of its nodes.
    async fn observe(&mut self) -> anyhow::Result<()> {
        let current = self.keeper.attachment();
        let config = ClientConfig {
            nodes: crate::settings::nodes(),
            volume: Some(current.volume),
            transport: self.settings.transport.clone(),
        }
        .with_members(&current.membership);
        // Without enough nodes, the next look finds out more.
        let Ok(observed) = observe_volume(&config).await else {
            return Ok(());
        };
        if observed.epoch == current.epoch && observed.membership == current.membership {
            return Ok(());
        }
        if observed.epoch != current.epoch {
            pgrx::log!(
                "pg_quorum: this replica goes on under epoch {} of the volume, which belongs to {}",
                observed.epoch,
                observed.owner
            );
        }
        if let Err(error) = note_members(&observed) {
            pgrx::log!("pg_quorum: a takeover will look only at pg_quorum.nodes: {error}");
        }
        self.keeper = PositionKeeper::new(self.keeper.compute(), observed.clone(), &self.settings.transport)?;
        self.state.set_epoch(observed.epoch.number);
        self.epochs.send_replace(Arc::new(observed));
        self.asked = None;
        Ok(())
    }

    fn publish_status(&self, answers: &[KeptAt]) {
        let epoch = self.keeper.attachment().epoch.number;
        let status = |answer: &KeptAt| SegmentStatus {
            node: answer.member.node.to_string(),
            az: answer.member.az.to_string(),
            address: answer.member.address.clone(),
            segment: answer.member.segment.to_string(),
            state: if answer.outcome.is_ok() {
                "readable"
            } else {
                "unavailable"
            }
            .to_owned(),
            message: answer
                .outcome
                .as_ref()
                .err()
                .map(ToString::to_string)
                .unwrap_or_default(),
            epoch,
            ..SegmentStatus::default()
        };
        let reports: Vec<SegmentStatus> = answers.iter().map(status).collect();
        self.state.segments.publish(&reports);
    }
}

/// Notes where the members are, for the attach in a change of role.
fn note_members(observed: &Attachment) -> Result<(), PgdataError> {
    let pgdata = server::data_directory();
    let Some(mut saved) = pgdata::load_attachment(&pgdata)? else {
        return Ok(());
    };
    saved.membership.clone_from(&observed.membership);
    pgdata::update_attachment(&pgdata, &saved)
}
