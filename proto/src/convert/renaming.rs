//! A change of a volume's name.

use types::{Renaming, VolumeName};

use crate::{WireError, v1};

impl From<Renaming> for v1::Renaming {
    fn from(renaming: Renaming) -> v1::Renaming {
        v1::Renaming {
            revision: renaming.revision,
            name: renaming.name.to_string(),
            former_name: renaming.former_name.as_ref().map(ToString::to_string),
        }
    }
}

impl TryFrom<v1::Renaming> for Renaming {
    type Error = WireError;

    fn try_from(wire: v1::Renaming) -> Result<Renaming, WireError> {
        Ok(Renaming {
            revision: wire.revision,
            name: wire.name.try_into()?,
            former_name: wire.former_name.map(VolumeName::try_from).transpose()?,
        })
    }
}
