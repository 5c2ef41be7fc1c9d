//! Changes the volume's replication slots. The rules are in `quorum::slots`.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::v1;
use quorum::slots::{SavedSlots, Slots, SlotsVersion, lowest_restart_lsn};
use types::Lsn;

use crate::channel::NodeClient;
use crate::error::within;
use crate::{Attachment, CallError, ConfigError, Timeouts, Transport};

/// How long to pause before asking a segment again.
const PAUSE: Duration = Duration::from_millis(100);
/// How long to wait for each further answer if no segment of a write quorum has the WAL that the slots need.
const GRACE: Duration = Duration::from_millis(500);

/// Why the slots were not saved on a write quorum. The change may take effect anyway.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SlotsError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("fewer than four of the six segments can take part:\n{}", .0.join("\n"))]
    NoQuorum(Vec<String>),
}

/// Slots that a write quorum has persisted.
#[derive(Clone, Debug)]
pub struct DurableSlots {
    pub slots: Slots,
    /// The start of the oldest WAL segment from which on one of these segments can serve all WAL.
    pub wal_start: Option<Lsn>,
}

/// Loads the slots, applies `change`, and saves them. The calls of one epoch must not overlap, and each must have a higher
/// `number` than the one before it, even if that one has failed.
///
/// # Errors
/// The epoch is fenced, or no write quorum has answered within `transport.timeouts.quorum`.
pub async fn update_slots(
    attachment: &Attachment,
    number: u64,
    transport: &Transport,
    change: impl FnOnce(&mut Slots),
) -> Result<DurableSlots, SlotsError> {
    let segments = Segments::connect(attachment, transport)?;
    let patience = transport.timeouts.connect + transport.timeouts.stall;
    let loaded = segments.ask(|node, context| load(node, context, patience), |_| true);
    let mut saved = SavedSlots::newest(loaded.await?);
    let version = SlotsVersion {
        epoch: attachment.epoch.number,
        number,
    };
    assert!(
        saved.version < version,
        "{version:?} of the slots would not replace {:?}",
        saved.version
    );
    saved.version = version;
    change(&mut saved.slots);
    let needed = lowest_restart_lsn(&saved.slots);
    let has_wal = |start: &Lsn| needed.is_none_or(|needed| start.is_valid() && *start <= needed);
    let wire = v1::SavedSlots::from(&saved);
    let wal_starts = segments.ask(
        |node, context| save(node, context, wire.clone(), patience),
        has_wal,
    );
    let wal_start = wal_starts.await?.into_iter().filter(|lsn| lsn.is_valid()).min();
    Ok(DurableSlots {
        slots: saved.slots,
        wal_start,
    })
}

/// Copies the newest slots to a write quorum of each set, under the version that they have. This may overlap with
/// [`update_slots`]. Once a joint membership is persisted, every later save reaches both sets by itself.
pub(crate) async fn spread_slots(attachment: &Attachment, transport: &Transport) -> Result<(), SlotsError> {
    let segments = Segments::connect(attachment, transport)?;
    let patience = transport.timeouts.connect + transport.timeouts.request;
    let loaded = segments.ask(|node, context| load(node, context, patience), |_| true);
    let wire = v1::SavedSlots::from(&SavedSlots::newest(loaded.await?));
    let saved = segments.ask(
        |node, context| save(node, context, wire.clone(), patience),
        |_| true,
    );
    saved.await.map(drop)
}

pub(crate) async fn load(
    node: NodeClient,
    context: v1::Context,
    patience: Duration,
) -> Result<SavedSlots, CallError> {
    let request = v1::LoadSlotsRequest {
        context: Some(context),
        known: None,
    };
    let reply = within(patience, node.slots().load_slots(request)).await?;
    match reply.refused {
        Some(refused) => Err(CallError::refusal(refused)),
        None => Ok(reply.saved.unwrap_or_default().into()),
    }
}

/// Returns the start of the segment's WAL.
pub(crate) async fn save(
    node: NodeClient,
    context: v1::Context,
    saved: v1::SavedSlots,
    patience: Duration,
) -> Result<Lsn, CallError> {
    let request = v1::SaveSlotsRequest {
        context: Some(context),
        saved: Some(saved),
    };
    let reply = within(patience, node.slots().save_slots(request)).await?;
    match reply.refused {
        Some(refused) => Err(CallError::refusal(refused)),
        None => Ok(Lsn(reply.wal_start_lsn)),
    }
}

/// The connections to an attachment's segments, in the order of the members.
struct Segments<'a> {
    attachment: &'a Attachment,
    nodes: Vec<NodeClient>,
    timeouts: Timeouts,
}

impl<'a> Segments<'a> {
    fn connect(attachment: &'a Attachment, transport: &Transport) -> Result<Segments<'a>, ConfigError> {
        let members = attachment.membership.members.iter();
        let nodes = members.map(|member| NodeClient::new(&member.address, transport));
        Ok(Segments {
            attachment,
            nodes: nodes.collect::<Result<_, _>>()?,
            timeouts: transport.timeouts,
        })
    }

    /// Calls all segments, and returns the answers of at least a write quorum. The other segments get a moment longer only
    /// if none of these answers `is_enough`.
    async fn ask<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        call: impl Fn(NodeClient, v1::Context) -> F,
        is_enough: impl Fn(&T) -> bool,
    ) -> Result<Vec<T>, SlotsError> {
        let deadline = Instant::now() + self.timeouts.quorum;
        let mut calls = FuturesUnordered::new();
        for (member, node) in self.attachment.membership.members.iter().zip(&self.nodes) {
            let attempt = || call(node.clone(), self.attachment.context(member.segment).into());
            calls.push(async move { (member, retry(attempt, deadline).await) });
        }
        let quorum = self.attachment.quorum();
        let (mut answers, mut failures) = (HashMap::new(), HashMap::new());
        while !quorum.is_write_quorum(|segment| answers.contains_key(&segment)) {
            let is_possible = quorum.is_write_quorum(|segment| !failures.contains_key(&segment));
            let next = if is_possible { calls.next().await } else { None };
            match next {
                Some((member, Ok(answer))) => {
                    answers.insert(member.segment, answer);
                }
                Some((member, Err(error))) => {
                    failures.insert(
                        member.segment,
                        format!("{} ({}) {error}", member.node, member.address),
                    );
                }
                None => return Err(SlotsError::NoQuorum(failures.into_values().collect())),
            }
        }
        let mut answers: Vec<T> = answers.into_values().collect();
        while !answers.iter().any(&is_enough)
            && let Ok(Some((_, outcome))) = tokio::time::timeout(GRACE, calls.next()).await
        {
            answers.extend(outcome.ok());
        }
        Ok(answers)
    }
}

async fn retry<T, F: Future<Output = Result<T, CallError>>>(
    attempt: impl Fn() -> F,
    deadline: Instant,
) -> Result<T, CallError> {
    loop {
        match attempt().await {
            Err(error) if error.may_succeed_later() && Instant::now() < deadline => {}
            outcome => return outcome,
        }
        tokio::time::sleep(PAUSE).await;
    }
}
