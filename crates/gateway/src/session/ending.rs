//! Lets sessions end before the gateway does: first by themselves, and then between their transactions.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Gateway;
use crate::protocol::{Refusal, sqlstate};

/// `ReadyForQuery` outside a transaction.
const IDLE: [u8; 6] = *b"Z\0\0\0\x05I";
const POLL: Duration = Duration::from_millis(50);

/// Returns when no connection is left, or after this time.
pub async fn drain(gateway: &Gateway, limit: Duration) {
    let is_empty = async || {
        while gateway.connections.get() > 0 {
            sleep(POLL).await;
        }
    };
    drop(timeout(limit / 2, is_empty()).await);
    gateway.is_ending.store(true, Relaxed);
    drop(timeout(limit / 2, is_empty()).await);
}

/// Watches both directions of one session.
pub struct Ending {
    is_due: Arc<AtomicBool>,
    is_idle: AtomicBool,
    has_refused: AtomicBool,
}

impl Ending {
    pub fn new(gateway: &Gateway) -> Ending {
        Ending {
            is_due: Arc::clone(&gateway.is_ending),
            is_idle: AtomicBool::new(false),
            has_refused: AtomicBool::new(false),
        }
    }

    pub fn observe(&self, from_server: &[u8]) {
        self.is_idle.store(from_server.ends_with(&IDLE), Relaxed);
    }

    /// Returns whether the client's next bytes may pass.
    pub fn admit(&self) -> bool {
        let is_refused = self.is_idle.load(Relaxed) && self.is_due.load(Relaxed);
        self.is_idle.store(false, Relaxed);
        self.has_refused.store(is_refused, Relaxed);
        !is_refused
    }

    /// Returns the last message for the client, if it has been refused.
    pub fn error(&self) -> Option<Vec<u8>> {
        let refusal = Refusal::new(sqlstate::ADMIN_SHUTDOWN, "the gateway is stopping");
        self.has_refused
            .load(Relaxed)
            .then(|| refusal.with_hint("Connect again.").encode())
    }
}
