//! A whole node: its directory, its segments, its services and its tasks.
//!
//! * [`config`]: the configuration of a node, and of the six in the embedded mode
//! * `data_dir`: the layout of the data directory, and its lock
//! * `segments`: the registry that finds, opens, closes, adds and removes segments
//! * `open_segment`: one segment in service, with the following tasks
//! * `mend`: replaces pages that cannot be built here with copies from peers
//! * `copy_store`: copies a peer's snapshot when the page store is missing or damaged
//! * `scrub`: reads everything periodically, in search of damage
//! * `copy_slots`, `copy_values`: copy replication slots, configuration and statistics from peers after a missed save
//! * `volume_size`, `disk_usage`: measure the volume for its quota, and the segment for the node's limit
//! * `backtrack`: keeps snapshots for clones of earlier moments
//! * `archiver`: uploads WAL and snapshots to the archive
//! * `records`: passes the database records on to the access rules
//! * `downgrade`: converts a stopped node for the last release
//! * this file: starts and stops the node

mod archiver;
mod backtrack;
pub mod config;
mod copy_slots;
mod copy_store;
mod copy_values;
mod data_dir;
mod disk_usage;
mod downgrade;
mod mend;
mod newer_format;
mod no_answer;
mod open_segment;
mod records;
mod scrub;
mod segments;
mod volume_size;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use proto::frames::{APPEND_FIRST_BYTE, SNAPSHOT_FIRST_BYTE};
use proto::v1;
use tls::Connection;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::Request;
use tonic::service::InterceptorLayer;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;

pub use archiver::{ArchiveOptions, ArchiveSettings};
pub use config::NodeConfig;
pub use data_dir::{DataDirError, DataDirLock, VolumeLabel};
pub use downgrade::downgrade;
pub use no_answer::NoAnswer;
pub use open_segment::OpenSegment;
pub use segments::{Condition, ListedSegment, Removal, Segments};

use crate::access::{Access, Grant};
use crate::disk::{Disk, LossyDisk, QuotaDisk, RealDisk};
use crate::metrics::ObservedNode;
use crate::segment::catch_up::MAX_MESSAGE_BYTES;
use crate::services::import::OriginsService;
use crate::services::{
    AdminService, PagesService, PeerService, SegmentService, SlotsService, StateService, SuccessionService,
    ValuesService, WalService, serve_appends, serve_snapshot,
};

/// The largest HTTP/2 frame to receive. Each frame takes a system call, and the default is 16 kB.
pub const FRAME_BYTES: u32 = 256 << 10;
/// HTTP/2 windows, large enough that an import does not wait for window updates.
pub const STREAM_WINDOW_BYTES: u32 = 8 << 20;
pub const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
/// After how much silence to probe a connection, and how long to wait for the response. A client that has vanished must not hold
/// resources for long. The peers of an idle segment send a request about every ten seconds, and so are not probed.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(12);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for requests in flight when the node stops. Streams that are still open then end with the node.
const STOP_WAIT: Duration = Duration::from_secs(2);

/// The node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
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
    observed: ObservedNode,
    sweeper: JoinHandle<()>,
    server: JoinHandle<()>,
    stop_server: Option<oneshot::Sender<()>>,
    _lock: DataDirLock,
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

        let access = Arc::new(Access::new(config.name.clone(), config.token_keys.clone()));
        let segments = match tokio::task::spawn_blocking(move || Segments::load(config, disk)).await {
            Ok(loaded) => Arc::new(loaded?),
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        };
        segments.open_recent().await;
        tracing::info!(node = %name, "listening on {address}, data in {}", segments.config().data.display());
        Ok(Node::spawn(name, address, listener, segments, access, lock))
    }

    /// Starts the node's tasks. If this were `async`, every crate that starts a node would compile all services again.
    fn spawn(
        name: String,
        address: SocketAddr,
        listener: TcpListener,
        segments: Arc<Segments>,
        access: Arc<Access>,
        lock: DataDirLock,
    ) -> Node {
        records::note_all(&segments, &access);
        let (swept, rules) = (Arc::clone(&segments), Arc::clone(&access));
        let sweeper = segments.tasks.spawn("sweeping segments", move || {
            let (swept, rules) = (Arc::clone(&swept), Arc::clone(&rules));
            async move {
                tokio::join!(
                    Arc::clone(&swept).sweep(),
                    Arc::clone(&swept).expire_archives(),
                    records::keep_noting(&swept, &rules)
                );
            }
        });
        let observed = ObservedNode {
            segments,
            refused_page_requests: Arc::default(),
            access,
        };
        let (stop_server, stopped) = oneshot::channel();
        let server = tokio::spawn(serve(listener, observed.clone(), stopped));
        Node {
            name,
            address,
            observed,
            sweeper,
            server,
            stop_server: Some(stop_server),
            _lock: lock,
        }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn segments(&self) -> &Arc<Segments> {
        &self.observed.segments
    }

    /// Returns the sources of the node's metrics.
    pub fn observed(&self) -> ObservedNode {
        self.observed.clone()
    }

    /// Shuts down in order: ends the requests, then flushes the logs and records how far they reach.
    pub async fn stop(mut self) {
        self.sweeper.abort();
        if let Some(stop) = self.stop_server.take() {
            let _ = stop.send(());
        }
        if tokio::time::timeout(STOP_WAIT, &mut self.server).await.is_err() {
            self.server.abort();
        }
        self.segments().stop().await;
        tracing::info!(node = %self.name, "stopped");
    }
}

async fn serve(listener: TcpListener, node: ObservedNode, stopped: oneshot::Receiver<()>) {
    let ObservedNode {
        segments,
        refused_page_requests,
        access,
    } = node;
    let name = &segments.config().name;
    let incoming = grpc_connections(listener, Arc::clone(&segments), Arc::clone(&access));
    let segments = || Arc::clone(&segments);
    let admin = AdminService::new(segments());
    let succession = SuccessionService::new(segments());
    let slots = SlotsService::new(segments());
    let pages = PagesService::new(segments(), refused_page_requests);
    let served = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .max_frame_size(FRAME_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .layer(InterceptorLayer::new(move |request| access.admit(request)))
        .add_service(
            v1::segment_server::SegmentServer::new(SegmentService::new(segments()))
                .max_decoding_message_size(MAX_MESSAGE_BYTES),
        )
        .add_service(InterceptedService::new(
            v1::peer_server::PeerServer::new(PeerService::new(segments()))
                .max_decoding_message_size(MAX_MESSAGE_BYTES),
            |request: Request<()>| Grant::of(&request)?.is_peer().map(|()| request),
        ))
        .add_service(v1::admin_server::AdminServer::new(admin).max_decoding_message_size(MAX_MESSAGE_BYTES))
        .add_service(
            v1::origins_server::OriginsServer::new(OriginsService(segments()))
                .max_decoding_message_size(MAX_MESSAGE_BYTES),
        )
        .add_service(v1::slots_server::SlotsServer::new(slots).max_decoding_message_size(MAX_MESSAGE_BYTES))
        .add_service(
            v1::values_server::ValuesServer::new(ValuesService(segments()))
                .max_decoding_message_size(MAX_MESSAGE_BYTES),
        )
        .add_service(v1::pages_server::PagesServer::new(pages))
        .add_service(v1::state_server::StateServer::new(StateService::new(segments())))
        .add_service(v1::wal_server::WalServer::new(WalService::new(segments())))
        .add_service(v1::succession_server::SuccessionServer::new(succession))
        .serve_with_incoming_shutdown(incoming, async {
            let _ = stopped.await;
        });
    if let Err(error) = served.await {
        tracing::error!(node = %name, "the server has ended: {error}");
    }
}

/// Returns the connections for gRPC. Framed streams are served on the side, until the result is dropped.
fn grpc_connections(
    listener: TcpListener,
    segments: Arc<Segments>,
    access: Arc<Access>,
) -> impl Stream<Item = io::Result<Connection>> {
    let mut streams = JoinSet::new();
    ReceiverStream::new(tls::incoming(listener, segments.config().tls.clone())).filter_map(move |accepted| {
        while streams.try_join_next().is_some() {}
        let (segments, access) = (Arc::clone(&segments), Arc::clone(&access));
        match accepted.first_byte {
            APPEND_FIRST_BYTE => streams.spawn(serve_appends(accepted.connection, segments, access)),
            SNAPSHOT_FIRST_BYTE => streams.spawn(serve_snapshot(accepted.connection, segments, access)),
            _ => return Some(Ok(accepted.connection)),
        };
        None
    })
}

fn disk_of(config: &NodeConfig) -> Arc<dyn Disk> {
    match (config.lossy_disk, &config.disk_quota_bytes) {
        (false, None) => Arc::new(RealDisk),
        (true, None) => Arc::new(LossyDisk::new(RealDisk)),
        (false, Some(quota)) => Arc::new(QuotaDisk::new(RealDisk, Arc::clone(quota))),
        (true, Some(quota)) => Arc::new(LossyDisk::new(QuotaDisk::new(RealDisk, Arc::clone(quota)))),
    }
}
