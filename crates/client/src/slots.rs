//! Changes the volume's replication slots. The rules are in `quorum::slots`.

use std::time::Duration;

use proto::v1;
use quorum::slots::{SavedSlots, Slots, SlotsVersion, lowest_restart_lsn};
use types::Lsn;

use crate::channel::NodeClient;
use crate::error::within;
use crate::quorum_call::{Members, Quorum};
use crate::{Attachment, CallError, ConfigError, Transport};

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
    let segments = Members::connect(attachment, transport)?;
    let patience = transport.timeouts.connect + transport.timeouts.stall;
    let loaded = segments.ask(
        Quorum::Write,
        |node, context| load(node, context, patience),
        |_| true,
    );
    let mut saved = SavedSlots::newest(loaded.await.map_err(SlotsError::NoQuorum)?);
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
        Quorum::Write,
        |node, context| save(node, context, wire.clone(), patience),
        has_wal,
    );
    let wal_start = wal_starts
        .await
        .map_err(SlotsError::NoQuorum)?
        .into_iter()
        .filter(|lsn| lsn.is_valid())
        .min();
    Ok(DurableSlots {
        slots: saved.slots,
        wal_start,
    })
}

/// Copies the newest slots to a write quorum of each set, under the version that they have. This may overlap with
/// [`update_slots`]. Once a joint membership is persisted, every later save reaches both sets by itself.
pub(crate) async fn spread_slots(attachment: &Attachment, transport: &Transport) -> Result<(), SlotsError> {
    let segments = Members::connect(attachment, transport)?;
    let patience = transport.timeouts.connect + transport.timeouts.request;
    let loaded = segments.ask(
        Quorum::Write,
        |node, context| load(node, context, patience),
        |_| true,
    );
    let wire = v1::SavedSlots::from(&SavedSlots::newest(loaded.await.map_err(SlotsError::NoQuorum)?));
    let saved = segments.ask(
        Quorum::Write,
        |node, context| save(node, context, wire.clone(), patience),
        |_| true,
    );
    saved.await.map(drop).map_err(SlotsError::NoQuorum)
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
