//! Metrics for Prometheus. None of them is touched while bytes are copied.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use crate::limits::Count;
use crate::protocol::Refusal;
use crate::session::Gateway;

const MAX_SCRAPES: usize = 16;
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct Counters {
    pub sessions: Counter,
    pub superseded: Counter,
    refusals: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Counters {
    pub fn count_refusal(&self, refusal: &Refusal) {
        self.refusals
            .get_or_create(&[("sqlstate", refusal.sqlstate)])
            .inc();
    }
}

/// Answers `/readyz` with the readiness, and every other request with all metrics.
pub async fn serve(listener: TcpListener, gateway: Arc<Gateway>) {
    let scrapes = Count::default();
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Some(slot) = scrapes.add_within(MAX_SCRAPES) else {
            continue;
        };
        let gateway = Arc::clone(&gateway);
        let service = service_fn(move |request: Request<_>| {
            std::future::ready(match request.uri().path() {
                "/readyz" => Ok(readiness(&gateway)),
                _ => respond(&gateway),
            })
        });
        let scrape = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(socket), service);
        tokio::spawn(async move {
            drop(timeout(SCRAPE_TIMEOUT, scrape).await);
            drop(slot);
        });
    }
}

/// Saved routes suffice, so that a load balancer keeps the gateways while the supervisor is down.
fn readiness(gateway: &Gateway) -> Response<String> {
    let mut response = Response::default();
    if gateway.routes.table().is_none() {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    response
}

fn respond(gateway: &Gateway) -> Result<Response<String>, fmt::Error> {
    let mut registry = Registry::with_prefix("pg_quorum_gateway");
    let is_up = gateway.routes.problem().is_none();
    for (name, help, value) in [
        (
            "connections",
            "Clients, held ones included",
            gateway.connections.get(),
        ),
        (
            "held_connections",
            "Clients that wait for a server",
            gateway.databases.held(),
        ),
        (
            "half_open_connections",
            "Connections before their startup packet",
            gateway.half_open.count(),
        ),
        (
            "pooled_connections",
            "Clients of pools",
            gateway.poolers.clients(),
        ),
        (
            "pool_server_connections",
            "Connections of pools to servers",
            gateway.poolers.servers(),
        ),
        (
            "supervisor_up",
            "Whether the last request for routes succeeded",
            is_up.into(),
        ),
    ] {
        registry.register(name, help, ConstGauge::new(value as i64));
    }
    let Counters {
        sessions,
        superseded,
        refusals,
    } = &gateway.counters;
    registry.register("sessions", "Clients passed to a server", sessions.clone());
    registry.register(
        "superseded_sessions",
        "Sessions closed for a new writer",
        superseded.clone(),
    );
    registry.register("refusals", "Errors sent by the gateway itself", refusals.clone());
    let mut response = Response::new(String::new());
    prometheus_text::encode(response.body_mut(), &registry)?;
    response.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static(prometheus_text::CONTENT_TYPE),
    );
    Ok(response)
}
