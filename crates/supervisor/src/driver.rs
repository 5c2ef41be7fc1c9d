//! The interface between the supervisor's decisions and the place where computes run.

use std::collections::BTreeMap;
use std::path::PathBuf;

use agent::jobs::messages::{JobReply, JobRequest};
use agent::messages::{Alteration, Order, Report, Setup, Spec, StartAs};
use api::{Finding, Problem};
use async_trait::async_trait;
use types::{PgMajor, VolumeId};

use crate::decide::Slot;

/// A region in which a driver can run computes.
#[doc(hidden)]
#[derive(Clone, PartialEq, Debug)]
pub struct Region {
    pub name: String,
    /// Whether the driver reaches it. With `None`, the region counts as lost while its storage nodes are silent.
    pub is_up: Option<bool>,
    /// Whether a database that names no regions has computes there.
    pub is_default: bool,
}

/// Runs computes, as processes or as pods. Computes outlive their driver, and a new driver has adopted them before its first call.
#[async_trait]
pub trait Driver: Send + Sync {
    /// Returns the versions that can run, the default first.
    fn majors(&self) -> Vec<PgMajor>;

    /// Returns the warnings that concern every database.
    fn warnings(&self) -> Vec<String>;

    /// Returns a report for every compute that has not been removed, even if it cannot be reached.
    async fn reports(&self, volume: VolumeId) -> BTreeMap<Slot, Report>;

    /// Returns once the compute has a report. A later failure shows there.
    ///
    /// # Errors
    /// The slot is in use, the version cannot run, or no compute can be added.
    async fn start(&self, slot: Slot, spec: &Spec, role: StartAs) -> Result<(), Problem>;

    /// Applies a new policy or new credentials, without a restart.
    ///
    /// # Errors
    /// The agent does not answer, or cannot write its files.
    async fn configure(&self, slot: Slot, spec: &Spec) -> Result<(), Problem>;

    /// Returns once the agent has decided. The next report shows the decision.
    ///
    /// # Errors
    /// The agent or its server does not answer.
    async fn order(&self, volume: VolumeId, slot: Slot, order: Order) -> Result<(), Problem>;

    /// Ends a compute without waiting for a checkpoint.
    ///
    /// # Errors
    /// There is no such compute, or it cannot be ended now.
    async fn kill(&self, volume: VolumeId, slot: Slot) -> Result<(), Problem>;

    /// Frees the slot of a compute that has ended.
    ///
    /// # Errors
    /// The compute has not ended, or cannot be removed now.
    async fn remove(&self, volume: VolumeId, slot: Slot) -> Result<(), Problem>;

    /// Returns those of the given parameters that need a restart, when the volume has the change.
    ///
    /// # Errors
    /// A part of the change is invalid, or the compute is not a running writer.
    async fn alter(
        &self,
        volume: VolumeId,
        slot: Slot,
        alteration: Alteration,
    ) -> Result<Vec<String>, Problem>;

    /// Like [`Driver::start`], with the parts of the description that a [`Spec`] lacks.
    #[doc(hidden)]
    async fn start_with(&self, slot: Slot, setup: &Setup, role: StartAs) -> Result<(), Problem> {
        self.start(slot, &setup.spec, role).await
    }

    /// The same for [`Driver::configure`]. It succeeds only if the agent has the change.
    #[doc(hidden)]
    async fn configure_with(&self, slot: Slot, setup: &Setup) -> Result<(), Problem> {
        self.configure(slot, &setup.spec).await
    }

    /// Returns the regions, if there are several. A slot divided by [`api::REGION_SLOTS`] is a position in this list, from 1 on.
    #[doc(hidden)]
    fn regions(&self) -> Vec<Region> {
        Vec::new()
    }

    /// Waits until a region has come or gone, or has unexpected computes. It has one caller.
    #[doc(hidden)]
    async fn changed(&self) {
        std::future::pending().await
    }

    /// Returns the volumes for which the driver keeps anything, if it may have missed a call of [`Driver::forget`].
    #[doc(hidden)]
    async fn volumes(&self) -> Vec<VolumeId> {
        Vec::new()
    }

    /// Whether somebody else is about to end a compute, so that it must be replaced now.
    #[doc(hidden)]
    fn is_evicted(&self, _volume: VolumeId, _slot: Slot) -> bool {
        false
    }

    /// Returns the problems of the place where the computes run.
    #[doc(hidden)]
    fn findings(&self) -> Vec<Finding> {
        Vec::new()
    }

    /// Whether a new compute would have another image than a present one, even if no report says so yet.
    #[doc(hidden)]
    fn has_outdated(&self, _volume: VolumeId) -> bool {
        false
    }

    /// Sends a request for a job to a compute's agent.
    #[doc(hidden)]
    async fn job(&self, _volume: VolumeId, _slot: Slot, _request: JobRequest) -> JobReply {
        Err(Problem::conflict("these computes run no jobs"))
    }

    /// Returns the directory in which a compute finds the programs of a version.
    #[doc(hidden)]
    fn bin_directory(&self, major: PgMajor) -> PathBuf {
        format!("/usr/lib/postgresql/{major}/bin").into()
    }

    /// Returns the last lines of the log of all computes, also of those that have ended.
    ///
    /// # Errors
    /// The supervisor is stopping.
    async fn logs(&self, volume: VolumeId, lines: usize) -> Result<Vec<String>, Problem>;

    /// Ends a volume's computes, and deletes everything that the driver keeps for them.
    ///
    /// # Errors
    /// Something cannot be deleted now.
    async fn forget(&self, volume: VolumeId) -> Result<(), Problem>;
}
