//! Serves the metrics at an address of their own, without a token, as nodes and gateways do.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::service::Service;

const MAX_SCRAPES: usize = 16;
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A standby has no service, and so no metrics.
pub async fn serve(listener: TcpListener, service: impl Fn() -> Option<Service>) -> Infallible {
    let slots = Arc::new(Semaphore::new(MAX_SCRAPES));
    loop {
        let slot = Arc::clone(&slots).acquire_owned().await;
        let Ok((socket, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let service = service();
        let respond = service_fn(move |_| {
            let (mut registry, mut text) = (Registry::with_prefix("pg_quorum_supervisor"), String::new());
            service
                .iter()
                .for_each(|service| service.add_metrics(&mut registry));
            let encoded = prometheus_text::encode(&mut text, &registry);
            std::future::ready(
                encoded.map(|()| ([(CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], text).into_response()),
            )
        });
        let scrape = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(socket), respond);
        tokio::spawn(async move { drop((timeout(SCRAPE_TIMEOUT, scrape).await, slot)) });
    }
}
