//! Probes, and metrics for Prometheus. They come from memory, and wake nothing.
//!
//! Neither probe depends on the storage nodes, which wait for the operator's certificates.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use kube::ResourceExt;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Metric, Registry};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::reconcile::Reconciler;
use crate::resource::{APPLIED, READY, State};

const MAX_CONNECTIONS: usize = 64;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub type Monitor = Arc<Role>;

#[derive(Default)]
pub struct Role {
    /// Set when the operator holds the Lease and serves its API.
    pub reconciler: OnceLock<Arc<Reconciler>>,
    pub is_standby: AtomicBool,
}

type Label = [(&'static str, String); 1];
type Gauges = Family<Label, Gauge>;

pub async fn serve(listener: TcpListener, monitor: Monitor) {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let slot = Arc::clone(&slots).acquire_owned().await;
        let Ok((socket, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let monitor = monitor.clone();
        let service = service_fn(move |request| std::future::ready(respond(request.uri().path(), &monitor)));
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(socket), service);
        tokio::spawn(async move {
            let _slot = slot;
            drop(timeout(REQUEST_TIMEOUT, connection).await);
        });
    }
}

fn respond(path: &str, role: &Role) -> Result<Response<String>, fmt::Error> {
    let (mut response, reconciler) = (Response::new(String::new()), role.reconciler.get());
    match path {
        "/readyz" if reconciler.is_none() && !role.is_standby.load(Ordering::Relaxed) => {
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE
        }
        "/readyz" | "/healthz" => {}
        "/metrics" => {
            let mut registry = Registry::with_prefix("pg_quorum_operator");
            let is_leader = ConstGauge::new(i64::from(reconciler.is_some()));
            registry.register(
                "leader",
                "Whether this operator holds the Lease and serves",
                is_leader,
            );
            if let Some(reconciler) = reconciler {
                add_resources(&mut registry, reconciler);
                reconciler.service.add_metrics(&mut registry);
            }
            prometheus_text::encode(response.body_mut(), &registry)?;
            response.headers_mut().insert(
                CONTENT_TYPE,
                HeaderValue::from_static(prometheus_text::CONTENT_TYPE),
            );
        }
        _ => *response.status_mut() = StatusCode::NOT_FOUND,
    }
    Ok(response)
}

fn add<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

fn add_resources(registry: &mut Registry, reconciler: &Reconciler) {
    let states: Gauges = add(registry, "databases", "Database resources");
    let ready: Gauges = add(registry, "database_ready", "Whether clients can connect");
    let applied: Gauges = add(
        registry,
        "database_applied",
        "Whether the database matches its spec",
    );
    let state_label = |state: State| [("state", format!("{state:?}").to_lowercase())];
    for state in State::ALL {
        states.get_or_create(&state_label(state)).set(0);
    }
    for resource in reconciler.cache.state() {
        let (label, status) = (
            [("database", resource.name_any())],
            resource.status.clone().unwrap_or_default(),
        );
        states.get_or_create(&state_label(status.state)).inc();
        ready.get_or_create(&label).set(status.holds(READY).into());
        applied.get_or_create(&label).set(status.holds(APPLIED).into());
    }
    let databases = reconciler.service.summaries();
    let retained = databases
        .iter()
        .filter(|database| database.record.binding.owner.is_none());
    registry.register(
        "retained_databases",
        "Databases without a resource",
        ConstGauge::new(retained.count() as i64),
    );
    registry.register(
        "reconcile_errors",
        "Failed attempts to apply a resource",
        reconciler.errors.clone(),
    );
}
