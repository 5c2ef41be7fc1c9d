//! Loads and saves the volume's configuration and statistics. The rules are in `quorum::values`.

use std::time::Duration;

use proto::v1;
use quorum::values::{MAX_VALUE_BYTES, SavedValue, ValueKey, ValueName, ValueVersion};

use crate::channel::NodeClient;
use crate::error::if_implemented;
use crate::quorum_call::{Members, Quorum};
use crate::{Attachment, CallError, ConfigError, LocatedVolume, Transport};

/// Why a value was not loaded or saved.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ValueError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("{0} bytes exceed the limit of {MAX_VALUE_BYTES}")]
    TooLarge(usize),
    /// A save may take effect anyway.
    #[error("too few storage nodes can take part: {}", .0.join("; "))]
    NoQuorum(Vec<String>),
}

/// Connections for the values of one volume. Each request is repeated for `transport.timeouts.quorum`.
pub struct VolumeValues {
    members: Members,
    timeout: Duration,
}

impl VolumeValues {
    /// # Errors
    /// An address is invalid.
    pub fn connect(attachment: &Attachment, transport: &Transport) -> Result<VolumeValues, ValueError> {
        Ok(VolumeValues {
            members: Members::connect(attachment, transport)?,
            timeout: transport.timeouts.connect + transport.timeouts.request,
        })
    }

    /// For values that need no epoch.
    pub(crate) fn of(located: &LocatedVolume, transport: &Transport) -> Result<VolumeValues, ValueError> {
        Ok(VolumeValues {
            members: Members::of(located, transport)?,
            timeout: transport.timeouts.connect + transport.timeouts.request,
        })
    }

    /// Returns the newest value, without its content unless it is newer than `known`.
    ///
    /// # Errors
    /// No read quorum answers.
    pub async fn load(&self, name: ValueName, known: ValueVersion) -> Result<SavedValue, ValueError> {
        self.load_any(name.into(), known).await
    }

    pub(crate) async fn load_any(
        &self,
        name: ValueKey,
        known: ValueVersion,
    ) -> Result<SavedValue, ValueError> {
        let call = |node, context| load(node, context, name, known, self.timeout);
        // Right after a rebuild, the three new members are a read quorum that has no configuration yet.
        let is_enough = |saved: &SavedValue| {
            name != ValueName::Configuration.into() || saved.version != ValueVersion::NONE
        };
        let answers = self.members.ask(Quorum::Read, call, is_enough).await;
        let answers = answers.map_err(ValueError::NoQuorum)?.into_iter();
        Ok(answers.max_by_key(|saved| saved.version).unwrap_or_default())
    }

    /// Returns when a write quorum has this version or a newer one.
    ///
    /// # Errors
    /// The value is too large, the epoch is fenced, or no write quorum answers.
    pub async fn save(&self, name: ValueName, saved: SavedValue) -> Result<(), ValueError> {
        if saved.content.len() > MAX_VALUE_BYTES {
            return Err(ValueError::TooLarge(saved.content.len()));
        }
        let too_old = CallError::Incompatible("its quorumd is older than 0.2.0".to_owned());
        self.send(name.into(), saved.into(), Err(too_old)).await
    }

    /// Copies the newest values to a write quorum of each set of a joint membership. Nodes that are too old for them do not hold
    /// up a replacement.
    pub(crate) async fn spread(&self) -> Result<(), ValueError> {
        for name in ValueKey::all() {
            let saved = self.load_any(name, ValueVersion::NONE).await?;
            if saved.version != ValueVersion::NONE {
                self.send(name, saved.into(), Ok(())).await?;
            }
        }
        Ok(())
    }

    async fn send(
        &self,
        name: ValueKey,
        saved: v1::SavedValue,
        if_too_old: Result<(), CallError>,
    ) -> Result<(), ValueError> {
        let call = |node, context| {
            let (saving, if_too_old) = (
                save(node, context, name, saved.clone(), self.timeout),
                if_too_old.clone(),
            );
            async move { saving.await?.map_or(if_too_old, Ok) }
        };
        let answers = self.members.ask(Quorum::Write, call, |()| true).await;
        answers.map(drop).map_err(ValueError::NoQuorum)
    }
}

/// Returns `None` if the node is too old.
pub(crate) async fn save(
    node: NodeClient,
    context: v1::Context,
    name: ValueKey,
    saved: v1::SavedValue,
    timeout: Duration,
) -> Result<Option<()>, CallError> {
    let request = v1::SaveValueRequest {
        context: Some(context),
        name: name.as_str().to_owned(),
        saved: Some(saved),
    };
    match if_implemented(timeout, node.values().save_value(request)).await? {
        Some(v1::SaveValueReply {
            refused: Some(refused),
        }) => Err(CallError::refusal(refused)),
        reply => Ok(reply.map(drop)),
    }
}

pub(crate) async fn load(
    node: NodeClient,
    context: v1::Context,
    name: ValueKey,
    known: ValueVersion,
    timeout: Duration,
) -> Result<SavedValue, CallError> {
    let request = v1::LoadValueRequest {
        context: Some(context),
        name: name.as_str().to_owned(),
        known: Some(known.into()),
    };
    let reply = if_implemented(timeout, node.values().load_value(request)).await?;
    let v1::LoadValueReply { saved, refused } = reply.unwrap_or_default();
    match refused {
        Some(refused) => Err(CallError::refusal(refused)),
        None => Ok(saved.unwrap_or_default().into()),
    }
}
