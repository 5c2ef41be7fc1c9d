//! Starts watching a database at its first client, and forgets it some time after its last one.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use types::VolumeId;

use super::{Database, Visit, lookup, wake};
use crate::routes::{Destination, Routes};

pub struct Databases {
    routes: Arc<Routes>,
    supervisor: api::Client,
    runtime: Handle,
    watched: Mutex<HashMap<VolumeId, Arc<Database>>>,
}

impl Databases {
    /// Lookups and wakes will run on the current runtime.
    pub fn new(routes: Arc<Routes>, supervisor: api::Client) -> Arc<Databases> {
        Arc::new(Databases {
            routes,
            supervisor,
            runtime: Handle::current(),
            watched: Mutex::default(),
        })
    }

    pub fn visit(self: &Arc<Self>, destination: &Destination) -> Visit {
        let mut watched = self.watched.lock();
        let database = watched.entry(destination.route.volume).or_insert_with(|| {
            let database = Arc::new(Database::new(&destination.route));
            self.runtime.spawn(Arc::clone(self).watch(Arc::clone(&database)));
            database
        });
        database.visit(destination.is_ignored())
    }

    /// Counts the connections to a database's servers, held ones included.
    pub fn clients_of(&self, destination: &Destination) -> usize {
        let watched = self.watched.lock();
        watched
            .get(&destination.route.volume)
            .map_or(0, |database| database.clients())
    }

    pub fn held(&self) -> usize {
        self.watched
            .lock()
            .values()
            .map(|database| database.held.get())
            .sum()
    }

    async fn watch(self: Arc<Self>, database: Arc<Database>) {
        loop {
            tokio::select! {
                biased;
                () = wake::on_demand(&database, &self.supervisor, &self.routes) => {}
                () = lookup::until_unused(&database, &self.routes) => {}
            }
            self.routes.store.remove_token(database.volume);
            let mut watched = self.watched.lock();
            if !database.has_clients() {
                watched.remove(&database.volume);
                return;
            }
        }
    }
}
