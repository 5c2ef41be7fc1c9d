//! The databases' metrics for Prometheus. They come from memory, and wake nothing.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};
use serde::Serialize;

use super::Service;

type Labels = Vec<(&'static str, String)>;
type Gauges = Family<Labels, Gauge>;
type Counters = Family<Labels, Counter<f64, AtomicU64>>;

fn add<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

fn word(variant: impl Serialize) -> String {
    serde_json::json!(variant).as_str().unwrap_or_default().to_owned()
}

impl Service {
    #[doc(hidden)]
    pub fn add_metrics(&self, registry: &mut Registry) {
        let states: Gauges = add(registry, "database_state", "1 for the present state");
        let awake: Counters = add(registry, "database_awake_seconds", "Time with computes");
        let cpu: Counters = add(registry, "database_cpu_seconds", "CPU time of all computes");
        let wakes: Counters = add(registry, "database_wakes", "Starts of a first compute");
        let connections: Gauges = add(registry, "database_connections", "Clients of all computes");
        let memory: Gauges = add(registry, "database_memory_bytes", "Memory of all computes");
        let storage: Gauges = add(registry, "database_storage_bytes", "Pages and log of one copy");
        let pending: Gauges = add(
            registry,
            "database_pending_restart",
            "Whether a change awaits a restart",
        );
        let waits: Counters = add(
            registry,
            "database_wait_seconds",
            "Time of active sessions, by type of wait event",
        );
        let misses: Counters = add(
            registry,
            "database_cache_misses",
            "Pages that came from the storage nodes",
        );
        let events: Counters = add(registry, "database_events", "Events, by kind");
        for database in self.all() {
            let api::Database {
                name,
                state,
                usage,
                computes,
                pending_restart,
                ..
            } = self.describe(&database);
            let label = vec![("database", name.to_string())];
            let with = |key, value: String| [label.clone(), vec![(key, value)]].concat();
            states.get_or_create(&with("state", word(state))).set(1);
            awake.get_or_create(&label).inc_by(usage.awake_seconds);
            cpu.get_or_create(&label).inc_by(usage.cpu_seconds);
            wakes.get_or_create(&label).inc_by(usage.wakes as f64);
            connections
                .get_or_create(&label)
                .set(computes.iter().map(|it| i64::from(it.connections)).sum());
            memory
                .get_or_create(&label)
                .set(computes.iter().map(|it| it.memory_bytes.cast_signed()).sum());
            pending
                .get_or_create(&label)
                .set((!pending_restart.is_empty()).into());
            if let Some(bytes) = usage.storage_bytes {
                storage.get_or_create(&label).set(bytes.cast_signed());
            }
            for (kind, count) in &database.events.lock().counts {
                events
                    .get_or_create(&with("kind", word(kind)))
                    .inc_by(*count as f64);
            }
            let history = database.history.lock();
            misses.get_or_create(&label).inc_by(history.cache_misses as f64);
            for (kind, seconds) in &history.wait_seconds {
                waits
                    .get_or_create(&with("type", kind.clone()))
                    .inc_by(*seconds as f64);
            }
        }
    }
}
