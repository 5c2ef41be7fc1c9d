//! The leader is the supervisor that holds a lock on most storage nodes. So a region with only storage decides between two others.
//!
//! The nodes keep the lock in memory. If several of them restart, two supervisors may lead for some seconds. That is harmless for the
//! reasons for which a second supervisor is: records are changed under a lock of their own, and no takeover is forced.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{MajorityLock, lease_clock};
use quorum::Monotonic;
use tokio::time::sleep;
use uuid::Uuid;

use super::Group;
use crate::keys::Keys;

/// In the data directory. With it, a restarted leader need not wait for its own lock to end.
const HOLDER_FILE: &str = "supervisor.id";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The part of the lock's lifetime in which a leader that cannot renew it stops leading.
const MARGIN: Duration = Duration::from_secs(2);
/// The shortest pause between two attempts. A random part of up to twice as much separates two candidates.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);

pub struct Election {
    group: Arc<Group>,
    lock: MajorityLock,
}

impl Election {
    pub fn new(group: Arc<Group>, keys: &Keys) -> Result<Election> {
        let file = keys.data_dir().join(HOLDER_FILE);
        let holder = match input::read_text(&file)
            .ok()
            .and_then(|text| text.trim().parse().ok())
        {
            Some(holder) => holder,
            None => {
                let holder = Uuid::new_v4();
                pgdata::write_durably(&file, holder.to_string().as_bytes())?;
                holder
            }
        };
        // Any database's token may lock any name, so the name is a secret.
        let name = format!("leader-{}", &keys.peer_secret("lock")[..32]);
        Ok(Election {
            group,
            lock: MajorityLock::new(&keys.nodes.config(None)?, name.parse()?, holder)?,
        })
    }

    /// Returns when this supervisor leads, with the time from which its lock counts.
    pub async fn win(&self, keys: &Keys) -> Monotonic {
        loop {
            if self.group.leader().is_none() {
                if let Some(taken_at) = self.take(keys).await {
                    self.group.is_leader.store(true, Ordering::Relaxed);
                    return taken_at;
                }
                self.lock.release().await;
            }
            sleep(ATTEMPT_PAUSE + ATTEMPT_PAUSE * u32::from(Uuid::new_v4().as_bytes()[0]) / 128).await;
        }
    }

    /// Renews the lock, and returns when that has failed for too long. The process must then [`restart`].
    pub async fn keep(&self, keys: &Keys, mut taken_at: Monotonic) {
        loop {
            let left = lease_clock().until(taken_at.after(MajorityLock::LIFETIME - MARGIN));
            let renewal = async {
                sleep(RENEWAL_INTERVAL).await;
                self.take(keys).await
            };
            match tokio::time::timeout(left, renewal).await {
                Ok(renewed_at) => taken_at = renewed_at.unwrap_or(taken_at),
                Err(_) => return,
            }
        }
    }

    /// Lets another supervisor lead immediately. This one must be about to end.
    pub async fn resign(&self) {
        if self.group.is_leader.swap(false, Ordering::Relaxed) {
            self.lock.release().await;
        }
    }

    async fn take(&self, keys: &Keys) -> Option<Monotonic> {
        // This renews the certificate whose file the connections use. The search for databases reports a failure.
        drop(keys.nodes.config(None));
        let asked_at = lease_clock();
        self.lock.take().await.then_some(asked_at)
    }
}

/// Runs the program again in this process, which ends all of a leader's tasks and threads at one stroke. Computes keep running.
pub fn restart(program: &Path) -> Result<()> {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let error = Command::new(program).arg0(name).args(arguments).exec();
    Err(error).with_context(|| format!("cannot run {} again", program.display()))
}
