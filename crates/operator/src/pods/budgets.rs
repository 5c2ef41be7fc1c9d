//! Keeps Kubernetes from evicting all computes of a database that has replicas. A lone writer has no budget, which would block
//! each drain: it serves on in its grace period, until its successor has taken over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use types::VolumeId;

use super::requests::ApiServer;

const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Whether each volume has a budget, or is getting one. An absent entry is unknown.
#[derive(Default)]
pub struct Budgets(Arc<Mutex<BTreeMap<VolumeId, bool>>>);

impl Budgets {
    /// Does not wait for the API server. `wanted` is `None` without computes.
    pub fn ensure(&self, api: &ApiServer, volume: VolumeId, wanted: Option<bool>) {
        let mut known = self.0.lock();
        let before = match wanted {
            Some(wanted) => known.insert(volume, wanted),
            None => known.remove(&volume).filter(|has_one| *has_one),
        };
        if before != wanted {
            let (api, known) = (api.clone(), Arc::clone(&self.0));
            tokio::spawn(async move {
                if let Err(problem) = api.set_budget(volume, wanted == Some(true)).await {
                    tracing::warn!(%volume, "{problem}");
                    tokio::time::sleep(RETRY_PAUSE).await;
                    known.lock().remove(&volume);
                }
            });
        }
    }
}
