//! The bound on loss of a volume whose epoch the caller holds, so that its members do not change.

use quorum::follow::{LossBound, SavedBound};
use quorum::values::{ValueName, ValueVersion};

use super::{HeldVolume, RoleError};
use crate::VolumeValues;
use crate::record::next_number;
use crate::{Attachment, Transport};

pub(super) async fn load_bound(held: &Attachment, transport: &Transport) -> Result<SavedBound, RoleError> {
    let loading = async {
        let values = VolumeValues::connect(held, transport)?;
        values.load(ValueName::LossBound, ValueVersion::NONE).await
    };
    Ok(SavedBound::of(&loading.await.map_err(RoleError::Bound)?))
}

/// Saves even a bound that seems unchanged, because an interrupted save may have reached segments that do not answer now.
pub(super) async fn replace_bound(held: &HeldVolume, bound: Option<LossBound>) -> Result<(), RoleError> {
    let (attachment, transport) = (&held.attachment, &held.config.transport);
    let number = next_number(Some(load_bound(attachment, transport).await?.number));
    let saving = async {
        let values = VolumeValues::connect(attachment, transport)?;
        values
            .save(ValueName::LossBound, SavedBound { number, bound }.into())
            .await
    };
    saving.await.map_err(RoleError::Bound)
}
