//! Keeps two clients from giving one name to two volumes.
//!
//! A client holds the name's lock on all nodes that answer, from its check that the name is free until the volume exists. Two
//! clients that reach a common node exclude each other. No data depends on this, because the protocol uses only UUIDs.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};
use types::VolumeName;
use uuid::Uuid;

use crate::probe::GRACE;
use crate::{ClientConfig, ConfigError, NodeAdmin};

/// How often to extend the lock, which the nodes keep for ten seconds.
const EXTEND_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait for the lock. That of a killed client ends earlier.
const LOCK_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest random pause between two attempts.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// How long a [`MajorityLock`] waits for each answer: while its outcome is open, and afterwards.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);
const LAST_ANSWERS: Duration = Duration::from_millis(200);

/// Why a name was not locked.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NameLockError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("another command is already giving the name {0} to a volume")]
    Busy(VolumeName),
}

/// Runs `work` under the lock of a name. It must check that the name is free, and must not block its thread for seconds.
///
/// # Errors
/// See [`NameLockError`]. `work` has not begun then.
pub async fn with_name_lock<T>(
    config: &ClientConfig,
    name: &VolumeName,
    work: impl Future<Output = T>,
) -> Result<T, NameLockError> {
    let lock = NameLock::new(config, name.clone(), Uuid::new_v4())?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    while !lock.take().await {
        lock.release().await;
        if Instant::now() >= deadline {
            return Err(NameLockError::Busy(name.clone()));
        }
        sleep(MAX_BACKOFF.mul_f64(rand::random())).await;
    }
    let outcome = tokio::select! {
        outcome = work => outcome,
        _ = join_all(lock.nodes.iter().map(|node| lock.keep(node))), if !lock.nodes.is_empty() => unreachable!("it never ends"),
    };
    lock.release().await;
    Ok(outcome)
}

/// The lock of a name that counts only on more than half of the configured nodes, so that a partition gives it to one side at most.
pub struct MajorityLock(NameLock);

impl MajorityLock {
    /// How long the nodes keep it.
    pub const LIFETIME: Duration = Duration::from_secs(10);

    /// # Errors
    /// An address is invalid.
    pub fn new(config: &ClientConfig, name: VolumeName, holder: Uuid) -> Result<MajorityLock, ConfigError> {
        NameLock::new(config, name, holder).map(MajorityLock)
    }

    /// Takes or extends the lock. After a failure, some nodes may have granted it.
    pub async fn take(&self) -> bool {
        let (count, mut answers) = (self.0.nodes.len(), self.0.ask());
        let (mut grants, mut others, mut limit) = (0, 0, ANSWER_TIMEOUT);
        while let Ok(Some(is_granted)) = timeout(limit, answers.next()).await {
            match is_granted {
                Some(true) => grants += 1,
                _ => others += 1,
            }
            if grants > count / 2 || others >= count.div_ceil(2) {
                limit = LAST_ANSWERS;
            }
        }
        grants > count / 2
    }

    pub async fn release(&self) {
        self.0.release().await;
    }
}

struct NameLock {
    nodes: Vec<NodeAdmin>,
    name: VolumeName,
    holder: Uuid,
}

impl NameLock {
    fn new(config: &ClientConfig, name: VolumeName, holder: Uuid) -> Result<NameLock, ConfigError> {
        let nodes = config
            .nodes
            .iter()
            .map(|address| NodeAdmin::new(address, &config.transport));
        Ok(NameLock {
            nodes: nodes.collect::<Result<_, _>>()?,
            name,
            holder,
        })
    }

    fn ask(&self) -> FuturesUnordered<impl Future<Output = Option<bool>>> {
        FuturesUnordered::from_iter(
            self.nodes
                .iter()
                .map(|node| node.lock_name(&self.name, self.holder, false)),
        )
    }

    /// Returns whether no node has refused. After a majority has answered, the others get only a moment longer.
    async fn take(&self) -> bool {
        let mut answers = self.ask();
        let (mut grants, mut limit) = (Vec::new(), Duration::MAX);
        while let Ok(Some(is_granted)) = timeout(limit, answers.next()).await {
            grants.extend(is_granted);
            if grants.len() > self.nodes.len() / 2 {
                limit = GRACE;
            }
        }
        !grants.contains(&false)
    }

    async fn keep(&self, node: &NodeAdmin) {
        loop {
            sleep(EXTEND_INTERVAL).await;
            node.lock_name(&self.name, self.holder, false).await;
        }
    }

    async fn release(&self) {
        let calls = self
            .nodes
            .iter()
            .map(|node| node.lock_name(&self.name, self.holder, true));
        // On a node that does not answer, the lock expires.
        drop(timeout(GRACE, join_all(calls)).await);
    }
}
