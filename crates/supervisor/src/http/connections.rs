//! Accepts connections, and limits their number and the time that they may take.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use api::Problem;
use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ServerConfig;
use tls::ServerCertificate;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt;

use super::Changes;
use super::audit::AuditLog;
use super::guard::Admission;
use super::router::router;
use super::tokens::{TokenStore, Tokens};
use crate::service::Service;

const MAX_CONNECTIONS: usize = 512;
const MAX_HEADER_BYTES: usize = 32 << 10;
/// How long to wait for a request's headers, also on an idle connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to keep a connection that has shown no token, with its TLS handshake.
const ANONYMOUS_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to discard input before closing. Unread input causes a reset, in which the client may lose the answer.
const LINGER: Duration = Duration::from_secs(1);
/// How long to pause after an error of the listener, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// All of these files may be replaced while the server runs.
pub struct Options {
    pub admin_token: PathBuf,
    pub gateway_token: PathBuf,
    /// A certificate and its key.
    pub tls: Option<(PathBuf, PathBuf)>,
}

/// Serves the API and the console forever.
///
/// # Errors
/// The certificate cannot be used.
pub async fn serve(
    listener: TcpListener,
    service: Service,
    changes: Arc<dyn Changes>,
    options: Options,
) -> Result<()> {
    serve_with_store(listener, service, changes, options, None).await
}

/// Like [`serve`]. With a store, the disk does not last: tokens are saved there too, and the audit log is also printed.
///
/// # Errors
/// The certificate cannot be used.
#[doc(hidden)]
pub async fn serve_with_store(
    listener: TcpListener,
    service: Service,
    changes: Arc<dyn Changes>,
    options: Options,
    store: Option<Arc<dyn TokenStore>>,
) -> Result<()> {
    let audit = AuditLog::new(service.data_dir(), store.is_some());
    let tokens = Tokens::new(
        options.admin_token,
        options.gateway_token,
        service.has_strict_defaults(),
        store,
    );
    accept(listener, options.tls, router(service, changes, tokens, audit)?).await
}

/// Serves forever. Each request gets its connection's [`Admission`].
pub(super) async fn accept(
    listener: TcpListener,
    tls: Option<(PathBuf, PathBuf)>,
    router: Router,
) -> Result<()> {
    let tls = tls.map(acceptor).transpose()?;
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let (stream, client) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Ok(slot) = slots.clone().try_acquire_owned() else {
            if tls.is_none() {
                refuse(&stream);
            }
            continue;
        };
        let (tls, router) = (tls.clone(), router.clone());
        tokio::spawn(async move {
            let (_slot, admission) = (slot, Admission::new(client.ip()));
            let mut serving = std::pin::pin!(serve_connection(stream, tls, router, admission.clone()));
            if timeout(ANONYMOUS_TIMEOUT, &mut serving).await.is_err() && admission.is_granted() {
                serving.await;
            }
        });
    }
}

fn acceptor((certificate, key): (PathBuf, PathBuf)) -> Result<TlsAcceptor> {
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(ServerCertificate::load(certificate, key)?));
    Ok(Arc::new(config).into())
}

/// Answers without waiting: the buffer of a new socket has space.
fn refuse(stream: &TcpStream) {
    let problem = Problem::unavailable(format!("too many connections: the limit is {MAX_CONNECTIONS}"));
    let body = serde_json::json!(problem).to_string();
    let answer = format!(
        "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let _ = rustix::io::write(stream, answer.as_bytes());
}

async fn serve_connection(stream: TcpStream, tls: Option<TlsAcceptor>, router: Router, admission: Admission) {
    let _ = stream.set_nodelay(true);
    match tls {
        None => serve_requests(stream, router, admission).await,
        Some(tls) => match tls.accept(stream).await {
            Ok(stream) => serve_requests(stream, router, admission).await,
            Err(error) => tracing::debug!("a TLS handshake failed: {error}"),
        },
    }
}

async fn serve_requests(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    router: Router,
    admission: Admission,
) {
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(admission.clone());
        router.clone().oneshot(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES)
        .serve_connection(TokioIo::new(&mut stream), service);
    match connection.await {
        // Lingering would swallow a request that arrives now.
        Err(error) if error.is_timeout() => {}
        _ => drop(timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await),
    }
}
