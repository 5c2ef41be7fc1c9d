//! Finds the databases whose data a name leads to, for the scope of a token.

use api::{DatabaseName, Problem};
use types::VolumeId;

use super::Service;
use crate::lifecycle::Relative;

impl Service {
    /// Returns the name that a token needs for this one. A former state belongs to its database, whatever its own name matches.
    /// The other names that operations derive belong to nobody.
    pub(crate) async fn owner_of(&self, name: &DatabaseName) -> Result<Option<DatabaseName>, Problem> {
        self.load().await?;
        let former = self
            .get(name)
            .and_then(|it| self.parts.volumes.lifecycle(it.volume).former_state);
        Ok(former
            .map(|it| it.of)
            .or_else(|| (!Relative::is_derived(name)).then(|| name.clone())))
    }

    /// Returns the present name of a branch's original.
    pub(crate) async fn original_of(&self, name: &DatabaseName) -> Result<Option<DatabaseName>, Problem> {
        let origin = self.find(name).await?.record().origin;
        Ok(origin.and_then(|origin| Some(self.of_volume(VolumeId(origin.volume))?.record().name)))
    }
}
