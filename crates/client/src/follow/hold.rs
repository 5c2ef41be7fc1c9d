//! An epoch that is taken to change a volume's role, or to append its source's log.

use std::sync::Arc;
use std::time::Duration;

use quorum::follow::{SwitchoverObstacle, Taker};
use types::{ComputeId, Lsn, Owner, Replication};

use crate::quorum_call::{Members, Quorum};
use crate::{
    AppendLimits, Appender, Attachment, ClientConfig, ConfigError, LocateError, NoWalSource, ObserveError,
    OwnFiles, SlotsError, TakeError, TakeRequest, Taken, ValueError, join, take_volume_as,
};

/// How long to wait for the segments to learn the last VDL, and that the lease is over.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The most bytes of log to append ahead of the VDL.
pub(super) const BACKLOG_BYTES: u64 = 8 << 20;

/// Replicas read the log from any segment, so none is deferred, and each learns a new VDL immediately.
const LIMITS: AppendLimits = AppendLimits {
    deferral: Duration::ZERO,
    vdl_news: Duration::from_millis(1),
    window_bytes: 2 * BACKLOG_BYTES as usize,
    ..AppendLimits::DEFAULT
};

/// Why a role was not changed, or a relay has ended. A change may have taken effect in part, and may be repeated.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RoleError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Locate(#[from] LocateError),
    #[error(transparent)]
    Observe(#[from] ObserveError),
    #[error(transparent)]
    Take(#[from] TakeError),
    #[error("the volume has no content")]
    Empty,
    #[error("the volume cannot succeed its source: {0}")]
    Obstacle(#[from] SwitchoverObstacle),
    #[error("another program has taken the volume")]
    Contested,
    #[error("could not save the volume's role: {}", .0.join("; "))]
    Unsettled(Vec<String>),
    #[error("could not copy the replication slots: {0}")]
    Slots(#[from] SlotsError),
    #[error("could not copy the configuration: {0}")]
    Value(#[from] ValueError),
    #[error("could not read or save the bound on loss: {0}")]
    Bound(ValueError),
    #[error("could not get the source's log after {after}: {problem}")]
    Log { after: Lsn, problem: String },
    #[error("the source has not answered within {0:?}")]
    SourceTimedOut(Duration),
}

/// A volume under an epoch with a lease. It supersedes the volume's servers, so none of them renews its epoch over it.
pub struct HeldVolume {
    /// With the last membership that was proposed.
    pub attachment: Attachment,
    /// Whether no write quorum has confirmed that membership.
    is_unsettled: bool,
    pub(super) appender: Appender,
    pub(super) config: ClientConfig,
}

impl HeldVolume {
    /// Returns an owner for all epochs of one program.
    pub fn owner(description: String) -> Owner {
        Owner {
            compute: ComputeId(uuid::Uuid::new_v4()),
            description,
        }
    }

    /// Takes the configured volume. Its log then ends at `attachment.vdl`, which is durable.
    ///
    /// # Errors
    /// It cannot be taken, or is empty.
    pub async fn take(
        config: &ClientConfig,
        owner: &Owner,
        taker: Taker,
        force: bool,
    ) -> Result<HeldVolume, RoleError> {
        let request = TakeRequest {
            owner: owner.clone(),
            last_held_epoch: 0,
            force,
            expected_system_identifier: None,
            files: OwnFiles::Cache,
        };
        let Taken::Ready(ready) = take_volume_as(config, request, taker, &|_| {}).await? else {
            return Err(RoleError::Empty);
        };
        let attachment = ready.attachment;
        let (source, transport) = (Arc::new(NoWalSource), config.transport.clone());
        let appender = Appender::start(attachment.clone(), attachment.vdl, source, LIMITS, transport)?;
        appender.look_at(config.nodes.clone());
        Ok(HeldVolume {
            attachment,
            is_unsettled: false,
            appender,
            config: config.clone(),
        })
    }

    /// Returns when a write quorum has persisted this role and lineage. No healer may have run under this epoch.
    ///
    /// # Errors
    /// No write quorum accepts it. The next takeover may find it all the same.
    ///
    /// # Panics
    /// If appended log is not durable yet.
    pub async fn settle(&mut self, replication: Replication) -> Result<(), RoleError> {
        let durable = self.appender.vdl().max(self.attachment.vdl);
        assert!(
            self.appender.appended_to() <= durable,
            "a role changes before the end of the log is durable"
        );
        let replication = Some(Box::new(replication));
        if self.attachment.membership.replication == replication && !self.is_unsettled {
            return Ok(());
        }
        self.attachment.membership.version += 1;
        self.attachment.membership.replication = replication;
        let (attachment, transport) = (&self.attachment, &self.config.transport);
        let call = |node, context| async move {
            let context = quorum::RequestContext::try_from(context)?;
            join::change_membership(&node, context, &attachment.membership, &transport.timeouts).await
        };
        let members = Members::connect(attachment, transport)?;
        let answers = members.ask(Quorum::Write, call, |_| true).await;
        self.is_unsettled = answers.is_err();
        answers.map(drop).map_err(RoleError::Unsettled)
    }

    /// Waits until the log is durable up to `lsn`.
    pub(super) async fn wait_durable(&self, lsn: Lsn) -> Result<(), RoleError> {
        let timeout = self.config.transport.timeouts.quorum;
        match tokio::time::timeout(timeout, self.appender.wait_durable(lsn)).await {
            Ok(durable) => durable.map_err(|_| RoleError::Contested),
            Err(_) => Err(RoleError::Unsettled(vec![format!(
                "the log up to {lsn} has not become durable"
            )])),
        }
    }

    /// Tells the segments where the log ends, and gives the lease up.
    pub async fn release(self) {
        let durable = self.appender.wait_durable(self.appender.appended_to());
        // The next holder tells them the same.
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, durable).await;
        self.appender.leave(LEAVE_TIMEOUT).await;
    }
}
