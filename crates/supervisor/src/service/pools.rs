//! Pauses the gateways' pools before a planned stop of a database's servers, so that it falls between their transactions.
//!
//! A gateway keeps a request open while it has pools. So a pause waits for no other gateway, and ends with the supervisor.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{DatabaseName, PoolOrders, PoolReport, PoolState};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

/// How long to wait for running transactions. All other pooled clients wait meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a pause may last.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// How long a gateway's request waits for a change, and how long to wait for its next one.
const POLL_TIMEOUT: Duration = Duration::from_secs(20);
const REQUEST_GAP: Duration = Duration::from_secs(1);
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Default)]
pub(super) struct Pools(watch::Sender<State>);

#[derive(Default)]
struct State {
    pauses: Vec<(DatabaseName, Instant)>,
    /// The last report of each gateway, and the time until which it counts.
    gateways: BTreeMap<Uuid, (PoolReport, Instant)>,
}

impl State {
    fn orders(&self, report: &PoolReport) -> PoolOrders {
        let pauses = self.pauses.iter();
        let due =
            pauses.filter(|(name, began)| began.elapsed() < MAX_PAUSE && report.pools.contains_key(name));
        PoolOrders {
            paused: due.map(|(name, _)| name.clone()).collect(),
        }
    }

    fn is_drained(&self, name: &DatabaseName) -> bool {
        self.gateways.values().all(|(report, until)| {
            *until < Instant::now() || report.pools.get(name).is_none_or(|it| *it == PoolState::Paused)
        })
    }
}

/// Ends when it is dropped.
pub(super) struct Pause(Pools, (DatabaseName, Instant));

impl Pause {
    pub fn elapsed(&self) -> Duration {
        self.1.1.elapsed()
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        let Pause(Pools(state), own) = self;
        state.send_modify(|state| state.pauses.retain(|other| other != own));
    }
}

/// A gateway's open request.
struct Request<'a>(&'a Pools, &'a PoolReport);

impl Drop for Request<'_> {
    fn drop(&mut self) {
        let Request(Pools(state), report) = self;
        state.send_modify(|state| {
            if let Some((last, until)) = state.gateways.get_mut(&report.gateway)
                && last.number == report.number
            {
                *until = Instant::now() + REQUEST_GAP;
            }
        });
    }
}

impl Pools {
    /// Returns when no pool of this database has a server connection, or after [`DRAIN_TIMEOUT`].
    pub async fn pause(&self, name: &DatabaseName) -> Pause {
        let pause = Pause(self.clone(), (name.clone(), Instant::now()));
        self.0.send_modify(|state| state.pauses.push(pause.1.clone()));
        let mut changes = self.0.subscribe();
        let drained = async {
            while !changes.borrow_and_update().is_drained(name) {
                drop(timeout(EXPIRY_INTERVAL, changes.changed()).await);
            }
        };
        if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::warn!(database = %name, "pooled transactions are still running, and will fail");
        }
        pause
    }

    /// Notes a report, and waits until its pools are to change.
    pub async fn exchange(&self, report: PoolReport) -> PoolOrders {
        let (now, _request) = (Instant::now(), Request(self, &report));
        self.0.send_modify(|state| {
            state.gateways.retain(|_, (_, until)| *until >= now);
            let last = state.gateways.get(&report.gateway);
            if last.is_none_or(|(last, _)| last.number < report.number) {
                let entry = (report.clone(), now + POLL_TIMEOUT + REQUEST_GAP);
                state.gateways.insert(report.gateway, entry);
            }
        });
        let paused = report.pools.iter().filter(|(_, it)| **it != PoolState::Running);
        let present = PoolOrders {
            paused: paused.map(|(name, _)| name.clone()).collect(),
        };
        let (mut changes, mut orders) = (self.0.subscribe(), PoolOrders::default());
        if !report.pools.is_empty() {
            drop(
                timeout(
                    POLL_TIMEOUT,
                    changes.wait_for(|state| state.orders(&report) != present),
                )
                .await,
            );
        }
        // The next pause must not rely on a pool that this answer resumes.
        self.0.send_modify(|state| {
            orders = state.orders(&report);
            let last = state.gateways.get_mut(&report.gateway);
            for (name, pool) in last.into_iter().flat_map(|(last, _)| &mut last.pools) {
                if !orders.paused.contains(name) {
                    *pool = PoolState::Running;
                }
            }
        });
        orders
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, join};

    use super::*;

    #[tokio::test]
    async fn each_pause_waits_for_a_report_of_its_own() {
        let (pools, name) = (Pools::default(), "shop".parse::<DatabaseName>().unwrap());
        let report = |number, state| {
            pools.exchange(PoolReport {
                gateway: Uuid::nil(),
                number,
                pools: [(name.clone(), state)].into(),
            })
        };
        assert!(pools.pause(&name).now_or_never().is_some());
        let gateway = async {
            assert!(report(1, PoolState::Running).await.paused.contains(&name));
            assert!(report(2, PoolState::Paused).await.paused.is_empty());
        };
        join!(gateway, pools.pause(&name).map(drop));
        assert!(pools.pause(&name).now_or_never().is_none());
        // A request that the gateway has abandoned arrives late.
        drop(report(2, PoolState::Paused).now_or_never());
        assert!(pools.pause(&name).now_or_never().is_none());
    }
}
