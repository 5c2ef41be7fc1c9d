//! The pools of one database. They belong to its name, so they outlast a restore or an upgrade.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::{DatabaseName, PoolState};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};

use super::pgbouncer::PgBouncer;
use super::probe::Probes;
use crate::limits::Count;
use crate::protocol::Startup;
use crate::scram::Keys;
use crate::session::frontend::Origin;

/// What the clients of a pool have in common.
#[derive(PartialEq)]
pub struct Identity {
    /// Without the application's name, which PgBouncer sets for each transaction.
    pub startup: Startup,
    pub keys: Keys,
    pub is_reader: bool,
    pub is_encrypted: bool,
    /// PgBouncer tells a new client the version of the pool's first server.
    pub server_version: u32,
}

pub struct Pool {
    /// Its database's name in PgBouncer. It is never used again.
    pub alias: String,
    pub identity: Identity,
    /// That of the newest client, which the access rules have admitted.
    pub origin: Mutex<Origin>,
    pub servers: Count,
    /// The error with which all clients are disconnected.
    pub end: watch::Sender<Option<Vec<u8>>>,
    /// The parameters that the first server has reported. PgBouncer imposes them on all clients.
    defaults: Mutex<Option<Vec<u8>>>,
    takes_clients: AtomicBool,
}

impl Pool {
    /// Leaves new clients to another pool if a server reports other parameters than the first one.
    pub fn compare_defaults(&self, reported: Vec<u8>) {
        if *self.defaults.lock().get_or_insert_with(|| reported.clone()) != reported {
            self.takes_clients.store(false, Ordering::Relaxed);
        }
    }

    pub fn finish(&self, error: Vec<u8>) {
        self.takes_clients.store(false, Ordering::Relaxed);
        self.end.send_replace(Some(error));
    }
}

#[derive(Clone, Copy, Default)]
pub struct Load {
    pub is_paused: bool,
    /// Connections to servers that PgBouncer has.
    pub servers: usize,
    /// The limit for each pool. All together get twice as many, and the first one of each is beyond that.
    pub pool_size: usize,
}

impl Load {
    pub fn state(self) -> PoolState {
        match self {
            Load { is_paused: false, .. } => PoolState::Running,
            Load { servers: 0, .. } => PoolState::Paused,
            Load { .. } => PoolState::Pausing,
        }
    }
}

pub struct Pooler {
    pub name: DatabaseName,
    pub clients: Count,
    pub probes: Probes,
    /// Started for the first client that has proven its password.
    pub pgbouncer: OnceCell<PgBouncer>,
    pub load: watch::Sender<Load>,
    /// Whether the registry has forgotten it.
    pub is_over: watch::Sender<bool>,
    /// With the number of pools so far.
    pools: Mutex<(Vec<Arc<Pool>>, u64)>,
}

impl Pooler {
    pub fn new(name: DatabaseName) -> Pooler {
        Pooler {
            name,
            clients: Count::default(),
            probes: Probes::default(),
            pgbouncer: OnceCell::new(),
            load: watch::Sender::default(),
            is_over: watch::Sender::default(),
            pools: Mutex::default(),
        }
    }

    /// Returns the pool for a client. Pools without clients and servers are forgotten.
    pub fn join(&self, identity: Identity, origin: Origin) -> Arc<Pool> {
        let (pools, count) = &mut *self.pools.lock();
        pools.retain(|pool| Arc::strong_count(pool) > 1);
        let fits =
            |pool: &&Arc<Pool>| pool.identity == identity && pool.takes_clients.load(Ordering::Relaxed);
        if let Some(pool) = pools.iter().find(fits) {
            *pool.origin.lock() = origin;
            return Arc::clone(pool);
        }
        *count += 1;
        let pool = Arc::new(Pool {
            alias: format!("{}-{count}", self.name),
            identity,
            origin: Mutex::new(origin),
            servers: Count::default(),
            end: watch::Sender::default(),
            defaults: Mutex::default(),
            takes_clients: AtomicBool::new(true),
        });
        pools.push(Arc::clone(&pool));
        pool
    }

    pub fn find(&self, alias: &[u8]) -> Option<Arc<Pool>> {
        let (pools, _) = &*self.pools.lock();
        pools.iter().find(|pool| pool.alias.as_bytes() == alias).cloned()
    }
}
