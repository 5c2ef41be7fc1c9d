//! A whole node: its directory, its segment, its services and its tasks.
//!
//! * [`config`]: the configuration of a node, and of the six in the embedded mode
//! * `data_dir`: the lock on the data directory
//! * `mend`: replaces pages that cannot be built here with copies from peers
//! * `copy_store`: does the same for all pages when the page store is lost or damaged
//! * `copy_slots`: copies the replication slots from peers after a missed save
//! * this file: starts and stops the node

pub mod config;
mod copy_slots;
mod copy_store;
mod data_dir;
mod mend;

use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use proto::v1;
use quorum::{Refused, RequestContext};
use tls::Tls;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;
use tonic::service::InterceptorLayer;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use types::Lsn;

pub use config::NodeConfig;
pub use data_dir::{DataDirError, DataDirLock};

use crate::access::{Access, Grant};
use crate::derived::Derived;
use crate::disk::{Disk, LossyDisk, QuotaDisk, RealDisk};
use crate::log::LogView;
use crate::metrics::{ObservedNode, PageRequests};
use crate::segment::catch_up::MAX_MESSAGE_BYTES;
use crate::segment::{DerivedState, Segment, SegmentError, SegmentSettings};
use crate::services::{
    AdminService, PagesService, PeerService, ReadGate, SegmentService, SlotsService, StateService,
    SuccessionService, WalService,
};

/// HTTP/2 windows, large enough that a stream of appends does not wait for window updates.
pub const STREAM_WINDOW_BYTES: u32 = 8 << 20;
pub const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
/// How often to probe a connection, and how long to wait for the response. A client that has vanished must not hold
/// resources for long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for requests in flight when the node stops. Streams that are still open then end with the node.
const STOP_WAIT: Duration = Duration::from_secs(2);
const PAUSE_AFTER_PANIC: Duration = Duration::from_secs(1);

/// The node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Segment(#[from] SegmentError),
    #[error("node {node} cannot listen on {address}: {source}")]
    Listen {
        node: String,
        address: String,
        #[source]
        source: io::Error,
    },
}

/// A running node.
pub struct Node {
    name: String,
    address: SocketAddr,
    segment: Arc<Segment>,
    derived: Arc<Derived>,
    page_requests: Arc<PageRequests>,
    access: Arc<Access>,
    data: PathBuf,
    tasks: Vec<JoinHandle<()>>,
    server: JoinHandle<()>,
    stop_server: Option<oneshot::Sender<()>>,
    _lock: DataDirLock,
}

impl DerivedState for Derived {
    fn cut(&self, to: Lsn) {
        Derived::cut(self, to);
    }

    fn log_floor(&self) -> Lsn {
        Derived::log_floor(self)
    }

    fn upkeep(&self) {
        self.try_store_again();
    }

    fn discard(&self) -> std::io::Result<()> {
        Derived::discard(self).map_err(std::io::Error::other)
    }

    fn hurry(&self) {
        self.request_coalescing();
    }
}

impl ReadGate for Segment {
    fn check_segment(&self, context: &RequestContext) -> Result<(), Refused> {
        self.check_context(context).map_err(|refused| *refused)?;
        self.with_machine(|machine| machine.check_undamaged(self.now()))
            .map_err(|refused| *refused)
    }

    fn subscribe(&self) -> watch::Receiver<LogView> {
        Segment::subscribe(self)
    }
}

impl Node {
    /// Opens the directory, listens, and serves until [`Node::stop`]. Runs on the current runtime.
    ///
    /// # Errors
    /// The directory or the address cannot be used.
    pub async fn start(config: NodeConfig) -> Result<Node, NodeError> {
        let name = config.name.0.clone();
        let disk = disk_of(&config);
        let lock = DataDirLock::take(&config.data)?;
        let listener = TcpListener::bind(&config.listen).await;
        let listen_error = |source| NodeError::Listen {
            node: name.clone(),
            address: config.listen.clone(),
            source,
        };
        let listener = listener.map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;

        let settings = SegmentSettings {
            node: config.name.clone(),
            az: config.az.clone(),
            lease: config.lease,
            gossip_interval: config.gossip_interval,
            log: config.log,
            tls: config.tls.clone(),
        };
        let data = config.data.clone();
        let derived_settings = config.derived.clone();
        let opened = tokio::task::spawn_blocking(move || open(disk, &data, settings, derived_settings));
        let (segment, derived) = match opened.await {
            Ok(opened) => opened?,
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        };

        let page_requests = Arc::default();
        let access = Arc::new(Access::new(config.name.clone(), config.token_keys.clone()));
        let (stop_server, stopped) = oneshot::channel();
        let server = tokio::spawn(serve(
            listener,
            config.tls.clone(),
            Arc::clone(&segment),
            Arc::clone(&derived),
            Arc::clone(&page_requests),
            Arc::clone(&access),
            stopped,
        ));
        let tasks = vec![
            keep_running("catching up", &segment, &derived, |segment, _| segment.catch_up()),
            keep_running("upkeep", &segment, &derived, |segment, _| segment.keep_up()),
            keep_running("mending pages", &segment, &derived, mend::run),
            keep_running("replacing the page store", &segment, &derived, copy_store::run),
            keep_running("copying slots", &segment, &derived, |segment, _| {
                copy_slots::run(segment)
            }),
        ];
        tracing::info!(node = %name, segment = %segment.id(), "listening on {address}, data in {}", config.data.display());
        Ok(Node {
            name,
            address,
            segment,
            derived,
            page_requests,
            access,
            data: config.data,
            tasks,
            server,
            stop_server: Some(stop_server),
            _lock: lock,
        })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn segment(&self) -> &Arc<Segment> {
        &self.segment
    }

    /// Returns the sources of the node's metrics.
    pub fn observed(&self) -> ObservedNode {
        ObservedNode {
            segment: Arc::clone(&self.segment),
            derived: Arc::clone(&self.derived),
            page_requests: Arc::clone(&self.page_requests),
            access: Arc::clone(&self.access),
            data: self.data.clone(),
        }
    }

    /// Shuts down in order: ends the requests, then flushes the log and records how far it reaches.
    pub async fn stop(mut self) {
        for task in &self.tasks {
            task.abort();
        }
        if let Some(stop) = self.stop_server.take() {
            let _ = stop.send(());
        }
        if tokio::time::timeout(STOP_WAIT, &mut self.server).await.is_err() {
            self.server.abort();
        }
        let (segment, derived) = (Arc::clone(&self.segment), Arc::clone(&self.derived));
        let stop = move || {
            segment.stop();
            derived.shut_down();
        };
        if let Err(error) = tokio::task::spawn_blocking(stop).await {
            tracing::error!(node = %self.name, "stopping the log has failed: {error}");
        }
        tracing::info!(node = %self.name, scl = %self.segment.log().scl(), "stopped");
    }
}

/// Spawns a task that runs until it is aborted, and restarts it after a panic.
fn keep_running<T: Future<Output = ()> + Send + 'static>(
    name: &'static str,
    segment: &Arc<Segment>,
    derived: &Arc<Derived>,
    task: impl Fn(Arc<Segment>, Arc<Derived>) -> T + Send + Sync + 'static,
) -> JoinHandle<()> {
    let (segment, derived) = (Arc::clone(segment), Arc::clone(derived));
    tokio::spawn(async move {
        let run = || task(Arc::clone(&segment), Arc::clone(&derived));
        while AssertUnwindSafe(run()).catch_unwind().await.is_err() {
            tracing::error!(node = %segment.settings().node, "{name} has panicked and is being restarted");
            tokio::time::sleep(PAUSE_AFTER_PANIC).await;
        }
    })
}

/// Opens the segment and its derived state.
fn open(
    disk: Arc<dyn Disk>,
    data: &Path,
    settings: SegmentSettings,
    derived_settings: crate::derived::DerivedSettings,
) -> Result<(Arc<Segment>, Arc<Derived>), SegmentError> {
    let segment = Segment::open(disk, data, settings)?;
    let log: Arc<dyn crate::derived::RecordLog> = segment.log().clone();
    let derived = Derived::open(&data.join("derived"), derived_settings, log, segment.subscribe());
    let derived = Arc::new(derived);
    check_that_they_fit(&segment, &derived);
    segment.set_derived(Arc::clone(&derived) as Arc<dyn DerivedState>);
    Ok((segment, derived))
}

/// Checks that log and derived state belong together. They are stored separately, so one of them may have been lost.
/// Only the log votes; pages are copied from a peer.
fn check_that_they_fit(segment: &Segment, derived: &Derived) {
    let Some(complete) = segment.with_machine(|machine| machine.meta().base) else {
        return;
    };
    let begin = segment.log().begin();
    match derived.base() {
        // `copy_store` takes care of this.
        None => {}
        Some(base) if base.base != complete.base => {
            segment.set_damaged("its pages and its log are from different imports".to_owned());
        }
        Some(_) if segment.log().scl() < derived.applied_lsn() => segment.set_damaged(format!(
            "its log ends at {}, but its pages are as of {}",
            segment.log().scl(),
            derived.applied_lsn()
        )),
        Some(_) if begin > complete.base.lsn && begin > derived.log_floor().max(derived.applied_lsn()) => {
            derived.set_damaged(format!(
                "the log begins at {begin}, but its pages end at {}",
                derived.applied_lsn()
            ));
        }
        Some(_) => {}
    }
}

async fn serve(
    listener: TcpListener,
    tls: Option<Tls>,
    segment: Arc<Segment>,
    derived: Arc<Derived>,
    page_requests: Arc<PageRequests>,
    access: Arc<Access>,
    stopped: oneshot::Receiver<()>,
) {
    let gate: Arc<dyn ReadGate> = segment.clone();
    let name = segment.settings().node.clone();
    let incoming = ReceiverStream::new(tls::incoming(listener, tls));
    let segments = SegmentService::new(Arc::clone(&segment), Arc::clone(&derived));
    let admin = AdminService::new(Arc::clone(&segment), Arc::clone(&derived));
    let succession = SuccessionService::new(Arc::clone(&segment));
    let slots = SlotsService::new(Arc::clone(&segment), Arc::clone(&derived));
    let served = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .layer(InterceptorLayer::new(move |request| access.admit(request)))
        .add_service(
            v1::segment_server::SegmentServer::new(segments).max_decoding_message_size(MAX_MESSAGE_BYTES),
        )
        .add_service(InterceptedService::new(
            v1::peer_server::PeerServer::new(PeerService::new(segment))
                .max_decoding_message_size(MAX_MESSAGE_BYTES),
            |request: Request<()>| Grant::of(&request)?.is_peer().map(|()| request),
        ))
        .add_service(v1::admin_server::AdminServer::new(admin).max_decoding_message_size(MAX_MESSAGE_BYTES))
        .add_service(v1::slots_server::SlotsServer::new(slots).max_decoding_message_size(MAX_MESSAGE_BYTES))
        .add_service(v1::pages_server::PagesServer::new(PagesService::new(
            Arc::clone(&gate),
            Arc::clone(&derived),
            page_requests,
        )))
        .add_service(v1::state_server::StateServer::new(StateService::new(
            Arc::clone(&gate),
            Arc::clone(&derived),
        )))
        .add_service(v1::wal_server::WalServer::new(WalService::new(gate, derived)))
        .add_service(v1::succession_server::SuccessionServer::new(succession))
        .serve_with_incoming_shutdown(incoming, async {
            let _ = stopped.await;
        });
    if let Err(error) = served.await {
        tracing::error!(node = %name, "the server has ended: {error}");
    }
}

fn disk_of(config: &NodeConfig) -> Arc<dyn Disk> {
    match (config.lossy_disk, &config.disk_quota_bytes) {
        (false, None) => Arc::new(RealDisk),
        (true, None) => Arc::new(LossyDisk::new(RealDisk)),
        (false, Some(quota)) => Arc::new(QuotaDisk::new(RealDisk, Arc::clone(quota))),
        (true, Some(quota)) => Arc::new(LossyDisk::new(QuotaDisk::new(RealDisk, Arc::clone(quota)))),
    }
}
