//! The state that the sessions of one database share with its lookups and wakes.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::DatabaseName;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use types::VolumeId;

use super::balance::Balance;
use super::view::ANNOUNCEMENT_DELAY;
use super::{Server, View};
use crate::limits::{Count, Slot};
use crate::routes::Route;

/// How often to ask the nodes while there are clients.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct Database {
    pub name: DatabaseName,
    pub volume: VolumeId,
    /// Every session watches it, so it reports only real changes.
    pub view: watch::Sender<View>,
    pub balance: Mutex<Balance>,
    pub held: Count,
    /// The client that has last asked for a wake.
    pub(super) waker: Mutex<Option<IpAddr>>,
    /// Clients apart from those of ignored roles.
    pub(super) users: Count,
    pub(super) ignored: Count,
    /// The beginning of the last lookup that has ended, in any way.
    pub(super) looked_up_at: watch::Sender<Option<Instant>>,
    pub(super) lookup_demand: Notify,
    pub(super) wake_demand: Notify,
}

/// A client's use of a database. It keeps the view up to date.
pub struct Visit {
    pub database: Arc<Database>,
    _slot: Slot,
}

impl Database {
    pub(super) fn new(route: &Route) -> Database {
        Database {
            name: route.name.clone(),
            volume: route.volume,
            view: watch::Sender::default(),
            balance: Mutex::default(),
            held: Count::default(),
            waker: Mutex::default(),
            users: Count::default(),
            ignored: Count::default(),
            looked_up_at: watch::Sender::default(),
            lookup_demand: Notify::new(),
            wake_demand: Notify::new(),
        }
    }

    pub(super) fn visit(self: &Arc<Self>, is_ignored: bool) -> Visit {
        let slot = if is_ignored {
            self.ignored.add()
        } else {
            self.users.add()
        };
        if self.is_stale() {
            self.request_lookup();
        }
        Visit {
            database: Arc::clone(self),
            _slot: slot,
        }
    }

    pub fn clients(&self) -> usize {
        self.users.get() + self.ignored.get()
    }

    pub(super) fn has_clients(&self) -> bool {
        self.clients() > 0
    }

    /// Whether the view is older than it is with regular polls.
    pub fn is_stale(&self) -> bool {
        self.looked_up_at
            .borrow()
            .is_none_or(|at| at.elapsed() > POLL_INTERVAL * 3 / 2)
    }

    pub fn request_lookup(&self) {
        self.lookup_demand.notify_one();
    }

    pub fn request_wake(&self, client: IpAddr) {
        *self.waker.lock() = Some(client.to_canonical());
        self.wake_demand.notify_one();
    }

    /// Waits for the end of a lookup that has begun at or after `time`, which is not in the future.
    pub async fn looked_up_since(&self, time: Instant) {
        let mut lookups = self.looked_up_at.subscribe();
        if *lookups.borrow() < Some(time) {
            self.request_lookup();
            drop(lookups.wait_for(|at| *at >= Some(time)).await);
        }
    }

    pub async fn wait_for(&self, condition: impl FnMut(&View) -> bool) {
        drop(self.view.subscribe().wait_for(condition).await);
    }

    /// Ends when another compute has taken the place of `writer`, which has just accepted a client.
    pub async fn superseded(&self, mut writer: Server) {
        if writer.epoch.is_none() {
            sleep(ANNOUNCEMENT_DELAY).await;
            if let Some(listed) = self
                .view
                .borrow()
                .writer
                .as_ref()
                .filter(|listed| listed.is_same(&writer))
            {
                writer = listed.clone();
            }
        }
        let began = Instant::now();
        let is_superseded = |view: &View| view.lookup_problem.is_none() && view.supersedes(&writer);
        self.wait_for(is_superseded).await;
        // That answer may be older than the session.
        self.looked_up_since(began).await;
        self.wait_for(is_superseded).await;
    }
}
