//! Counts connections, and keeps them within the limits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::sync::oneshot;

use crate::options::Limits;

/// How long a half-open connection is safe from being displaced.
const GRACE: Duration = Duration::from_secs(2);

/// The number of existing [`Slot`]s.
#[derive(Default)]
pub struct Count(Arc<AtomicUsize>);

pub struct Slot(Arc<AtomicUsize>);

impl Count {
    pub fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub fn add(&self) -> Slot {
        self.0.fetch_add(1, Ordering::Relaxed);
        Slot(Arc::clone(&self.0))
    }

    pub fn add_within(&self, limit: usize) -> Option<Slot> {
        let before = self.0.fetch_add(1, Ordering::Relaxed);
        let slot = Slot(Arc::clone(&self.0));
        (before < limit).then_some(slot)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The connections that have not become sessions. At the limit, a new one displaces the oldest if that has had its time. So silent
/// connections do not lock everyone out until their timeout.
#[derive(Clone, Default)]
pub struct HalfOpen(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    next_number: u64,
    entries: BTreeMap<u64, (Instant, oneshot::Sender<()>)>,
}

/// A place among the half-open connections.
pub struct Ticket {
    all: HalfOpen,
    number: u64,
    /// Ends when the connection has to be closed.
    pub displaced: oneshot::Receiver<()>,
}

impl HalfOpen {
    pub fn count(&self) -> usize {
        self.0.lock().entries.len()
    }

    pub fn admit(&self, limit: usize, now: Instant) -> Option<Ticket> {
        let mut queue = self.0.lock();
        if queue.entries.len() >= limit {
            queue
                .entries
                .first_entry()
                .filter(|oldest| oldest.get().0 + GRACE <= now)?
                .remove();
        }
        let (sender, displaced) = oneshot::channel();
        let number = queue.next_number;
        queue.next_number += 1;
        queue.entries.insert(number, (now, sender));
        Some(Ticket {
            all: self.clone(),
            number,
            displaced,
        })
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.all.0.lock().entries.remove(&self.number);
    }
}

/// Whether a database may have this many connections, with `free` left for all. One that takes all it can leaves a tenth, of
/// which the next one leaves a tenth again.
pub fn is_fair_share(own: usize, free: usize) -> bool {
    own <= (free + 1).saturating_mul(9)
}

/// Raises the limit for open files as far as is allowed, and lowers the limits for connections to what fits.
pub fn fit_descriptors(mut limits: Limits) -> Limits {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, files) {
        tracing::warn!("could not raise the limit for open files: {error}");
    }
    let allowed = getrlimit(Resource::Nofile)
        .current
        .map_or(usize::MAX, |count| count as usize);
    // A session and a cancel request take two each. The third is for the connections to the nodes.
    let needed = 3 * (limits.max_connections + limits.max_half_open);
    if allowed < needed {
        limits.max_connections = (limits.max_connections * allowed / needed).max(1);
        limits.max_half_open = (limits.max_half_open * allowed / needed).max(1);
        tracing::warn!(
            "lowered --max-connections to {} and --max-half-open to {}: raise the limit for open files from {allowed} to {needed}",
            limits.max_connections,
            limits.max_half_open
        );
    }
    limits
}

#[cfg(test)]
mod tests {
    use oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn each_greedy_database_leaves_connections_for_the_next() {
        let mut free = 10_000;
        let taken = [(); 3].map(|()| {
            let own = (1..=free)
                .take_while(|own| is_fair_share(*own, free - own))
                .count();
            free -= own;
            own
        });
        assert_eq!((taken, free), ([9000, 900, 90], 10));
    }

    #[test]
    fn only_the_oldest_connection_is_displaced_and_only_after_its_grace() {
        let (all, now) = (HalfOpen::default(), Instant::now());
        let [mut first, mut second] = [(); 2].map(|()| all.admit(2, now).unwrap());
        assert!(all.admit(2, now + GRACE / 2).is_none());
        let third = all.admit(2, now + GRACE).unwrap();
        assert_eq!(first.displaced.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(second.displaced.try_recv(), Err(TryRecvError::Empty));
        drop((first, third));
        assert_eq!(all.count(), 1);
    }
}
