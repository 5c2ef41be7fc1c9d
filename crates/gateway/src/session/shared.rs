//! The state that all sessions share.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::CancelKeys;
use crate::databases::Databases;
use crate::encryption::Encryption;
use crate::limits::{Count, HalfOpen};
use crate::metrics::Counters;
use crate::options::Limits;
use crate::pool::Poolers;
use crate::routes::Routes;

pub struct Gateway {
    pub limits: Limits,
    /// The addresses of the other gateways.
    pub peers: Vec<String>,
    /// A name with one IP address for each gateway, in place of `peers`.
    pub discover_peers: Option<String>,
    pub encryption: Encryption,
    pub routes: Arc<Routes>,
    pub databases: Arc<Databases>,
    pub poolers: Arc<Poolers>,
    pub cancel_keys: CancelKeys,
    pub half_open: HalfOpen,
    pub connections: Count,
    pub counters: Counters,
    /// Whether no session may begin another transaction.
    pub is_ending: Arc<AtomicBool>,
}
