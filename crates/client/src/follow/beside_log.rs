//! Copies what a source keeps beside its log: the configuration, which the follower's replicas use, the replication slots, so that
//! the follower keeps their log, and the quota.

use std::convert::Infallible;
use std::time::Duration;

use proto::v1;
use quorum::RequestContext;
use quorum::slots::{SavedSlots, SlotsVersion};
use quorum::values::{SavedValue, ValueName, ValueVersion};
use types::Epoch;

use super::RoleError;
use crate::channel::NodeClient;
use crate::error::within;
use crate::quorum_call::{Members, Quorum};
use crate::{
    Appender, Attachment, CallError, ClientConfig, SlotsError, Transport, VolumeValues, observe_volume,
    slots, update_slots,
};

/// How often to ask the source for changes.
const INTERVAL: Duration = Duration::from_secs(2);

/// Returns the replication slots of a volume, even if an interrupted takeover has ended the epoch that it has started.
///
/// # Errors
/// No read quorum answers.
pub async fn load_slots(volume: &Attachment, transport: &Transport) -> Result<SavedSlots, SlotsError> {
    let timeout = transport.timeouts.connect + transport.timeouts.request;
    let call = |node: NodeClient, context: v1::Context| async move {
        let observer = RequestContext {
            epoch: Epoch::NONE,
            ..RequestContext::try_from(context.clone())?
        };
        match slots::load(node.clone(), observer.into(), timeout).await {
            // A node of 0.2.0 wants the epoch.
            Err(CallError::Refused(_)) => slots::load(node, context, timeout).await,
            answer => answer,
        }
    };
    let members = Members::connect(volume, transport)?;
    let answers = members.ask(Quorum::Read, call, |_| true).await;
    Ok(SavedSlots::newest(answers.map_err(SlotsError::NoQuorum)?))
}

async fn newer_slots(
    members: &Members,
    known: Option<SlotsVersion>,
    transport: &Transport,
) -> Result<SavedSlots, SlotsError> {
    let timeout = transport.timeouts.connect + transport.timeouts.request;
    let call = |node: NodeClient, context| async move {
        let request = v1::LoadSlotsRequest {
            context: Some(context),
            known: known.map(Into::into),
        };
        let reply = within(timeout, node.slots().load_slots(request)).await?;
        match reply.refused {
            Some(refused) => Err(CallError::refusal(refused)),
            None => Ok(SavedSlots::from(reply.saved.unwrap_or_default())),
        }
    };
    let answers = members.ask(Quorum::Read, call, |_| true).await;
    Ok(SavedSlots::newest(answers.map_err(SlotsError::NoQuorum)?))
}

/// The connections to a source under one of its epochs.
pub(super) struct Original {
    members: Members,
    values: VolumeValues,
    transport: Transport,
}

/// What a source has beside its log. A part without a version has not changed, or was never saved.
pub(super) struct Changes {
    slots: SavedSlots,
    configuration: SavedValue,
    quota: SavedValue,
}

impl Original {
    pub fn connect(source: &Attachment, transport: &Transport) -> Result<Original, RoleError> {
        Ok(Original {
            members: Members::connect(source, transport)?,
            values: VolumeValues::connect(source, transport)?,
            transport: transport.clone(),
        })
    }

    /// Returns what `copy` lacks.
    pub async fn load(&self, copy: &Copy) -> Result<Changes, RoleError> {
        let (slots, configuration, quota) = tokio::join!(
            newer_slots(&self.members, copy.slots, &self.transport),
            self.values.load(ValueName::Configuration, copy.configuration),
            self.values.load(ValueName::Quota, copy.quota)
        );
        Ok(Changes {
            slots: slots?,
            configuration: configuration?,
            quota: quota?,
        })
    }
}

/// The source's versions that have been copied under one epoch of the follower.
#[derive(Default)]
pub(super) struct Copy {
    slots: Option<SlotsVersion>,
    configuration: ValueVersion,
    quota: ValueVersion,
    /// The number of attempts to save.
    saves: u64,
}

impl Copy {
    pub async fn save(
        &mut self,
        changes: Changes,
        follower: &Attachment,
        transport: &Transport,
    ) -> Result<(), RoleError> {
        self.saves += 1;
        let Changes {
            slots,
            configuration,
            quota,
        } = changes;
        if self.slots < Some(slots.version) {
            update_slots(follower, self.saves, transport, |own| *own = slots.slots).await?;
            self.slots = Some(slots.version);
        }
        if self.configuration < configuration.version {
            let saved = SavedValue {
                version: ValueVersion {
                    epoch: follower.epoch.number,
                    number: self.saves,
                },
                content: configuration.content,
            };
            VolumeValues::connect(follower, transport)?
                .save(ValueName::Configuration, saved)
                .await?;
            self.configuration = configuration.version;
        }
        // Its version is the time at which it was set, so the follower keeps a later one of its own.
        if self.quota < quota.version {
            let version = quota.version;
            VolumeValues::connect(follower, transport)?
                .save(ValueName::Quota, quota)
                .await?;
            self.quota = version;
        }
        Ok(())
    }
}

/// Copies each change to the volume of `appender`. Failures are not reported, because the stream of log has them, too.
pub(super) async fn keep_copying(
    source: &ClientConfig,
    appender: &Appender,
    transport: &Transport,
) -> Infallible {
    let mut source = source.clone();
    // After a failover, the source's segments refuse the old epoch.
    source.transport.timeouts.quorum = Duration::ZERO;
    let mut copy = Copy::default();
    loop {
        if let Ok(observed) = observe_volume(&source).await
            && let Ok(original) = Original::connect(&observed, &source.transport)
        {
            source = source.with_members(&observed.membership);
            while let Ok(changes) = original.load(&copy).await
                && copy
                    .save(changes, &appender.shared.attachment(), transport)
                    .await
                    .is_ok()
            {
                tokio::time::sleep(INTERVAL).await;
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
