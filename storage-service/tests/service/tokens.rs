//! Access to a node that requires tokens.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use client::{CallError, ClientConfig, ConfigError, Timeouts, Transport, probe};
use proto::convert::uuid_to_wire;
use proto::frames::{FrameReader, MAX_FRAME_BYTES, write_frame};
use proto::v1;
use proto::v1::admin_client::AdminClient;
use proto::v1::origins_client::OriginsClient;
use proto::v1::pages_client::PagesClient;
use proto::v1::peer_client::PeerClient;
use proto::v1::segment_client::SegmentClient;
use proto::v1::slots_client::SlotsClient;
use proto::v1::state_client::StateClient;
use proto::v1::succession_client::SuccessionClient;
use proto::v1::wal_client::WalClient;
use quorum::RequestContext;
use quorum::segment::{CreateRequest, PromiseRequest, StartRequest};
use quorum::succession::{Announcement, ServerReport, ServerState};
use quorumctl::authority as certificates;
use storage_service::node::{Node, VolumeLabel};
use tempfile::TempDir;
use time::OffsetDateTime;
use tls::Tls;
use token::{Claims, Role, TokenFile, TokenKeys};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};
use types::{
    AzName, Base, ClusterFacts, ComputeId, ContentItem, Epoch, History, HistoryEntry, Membership, NodeName,
    Owner, SegmentId, SegmentMember, Share, VolumeId, Way,
};
use uuid::Uuid;

use crate::authority::{self, authority, tls};
use crate::derived_support::{BASE, FACTS, control_file};

const HOUR: Duration = Duration::from_secs(3600);

/// An authority, and a node that requires its tokens.
struct Site {
    scratch: TempDir,
    node: Node,
    /// The volume of the node's only segment.
    volume: VolumeId,
    segment: SegmentId,
}

impl Site {
    async fn start() -> Site {
        let scratch = tempfile::tempdir().expect("a directory");
        let pki = scratch.path().join("pki");
        authority(&pki);
        let keys = TokenKeys::load(pki.join("token.pub")).expect("keys");
        let node = authority::start(scratch.path(), |config| {
            config.tls = tls(&pki, &pki, "node");
            config.token_keys = Some(keys);
        })
        .await;
        let volume = VolumeId::random();
        let segment = node
            .segments()
            .add_empty(&VolumeLabel { volume, name: None }, 0, false)
            .expect("a segment");
        Site {
            scratch,
            node,
            volume,
            segment,
        }
    }

    fn pki(&self) -> PathBuf {
        self.scratch.path().join("pki")
    }

    fn tls(&self, name: &str) -> Tls {
        tls(&self.pki(), &self.pki(), name).expect("certificates")
    }

    /// Opens a new connection with a compute's certificate and this token.
    fn with_token(&self, token: &str) -> Calls {
        self.calls("compute", Some(format!("Bearer {token}")))
    }

    fn calls(&self, certificate: &str, authorization: Option<String>) -> Calls {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.node.address())).expect("an address");
        Calls {
            channel: tls::channel(endpoint, Some(&self.tls(certificate))),
            tls: self.tls(certificate),
            authorization: authorization.map(|text| text.parse().expect("a header")),
        }
    }

    /// Returns the numbers of refusals so far: for lack of a valid token, and because the token does not permit the
    /// request.
    fn refused(&self) -> (u64, u64) {
        let access = self.node.observed().access;
        (access.refusals.unauthenticated(), access.refusals.not_permitted())
    }

    fn member(&self) -> SegmentMember {
        SegmentMember {
            segment: self.segment,
            node: NodeName("a".to_owned()),
            az: AzName("az1".to_owned()),
            address: self.node.address().to_string(),
            way: Way::Stays,
            share: Share::WHOLE,
        }
    }

    fn context(&self, volume: VolumeId) -> RequestContext {
        RequestContext {
            volume,
            epoch: epoch(),
            membership_version: 1,
            segment: self.segment,
        }
    }

    fn create(&self, volume: VolumeId) -> v1::AssignSegmentRequest {
        let request = CreateRequest {
            volume,
            system_identifier: 7,
            membership: Membership::first(vec![self.member()]),
            segment: self.segment,
        };
        request.into()
    }

    fn delete(&self, volume: VolumeId) -> v1::DeleteSegmentRequest {
        v1::DeleteSegmentRequest {
            volume: uuid_to_wire(volume.0),
            segment: uuid_to_wire(self.segment.0),
            only_if_empty: false,
        }
    }

    fn promise(&self, volume: VolumeId) -> v1::PromiseRequest {
        let request = PromiseRequest {
            context: self.context(volume),
            owner: Owner {
                compute: ComputeId(Uuid::from_u128(5)),
                description: "test".to_owned(),
            },
            last_held_epoch: 0,
            force: false,
        };
        request.into()
    }

    fn announcement(&self, volume: VolumeId, state: ServerState) -> v1::AnnounceRequest {
        let announcement = Announcement {
            report: ServerReport::new(ComputeId::random(), state),
            lease: Duration::ZERO,
        };
        (self.context(volume), announcement).into()
    }

    fn start_request(&self, volume: VolumeId) -> v1::StartRequest {
        let request = StartRequest {
            membership: Membership::first(vec![self.member()]).stamped(epoch()),
            context: self.context(volume),
            history: History::new(vec![HistoryEntry {
                epoch: epoch(),
                start_lsn: base().lsn,
            }])
            .expect("a history"),
            base: base(),
        };
        request.into()
    }

    /// Creates the volume, imports a base, and starts the epoch.
    async fn start_epoch(&self, calls: &Calls) {
        let volume = self.volume;
        let assigned = calls.admin().assign_segment(self.create(volume)).await;
        assigned.expect("a volume");
        let promised = calls.segment().promise(self.promise(volume)).await;
        promised.expect("a promise");
        let content = v1::ImportChunk {
            header: None,
            items: vec![ContentItem::ControlFile(control_file(&facts())).into()],
            end: Some(v1::import_chunk::End { items: 1 }),
        };
        let chunks = tokio_stream::iter([self.import_header(volume), content]);
        calls.admin().import_base(chunks).await.expect("an import");
        let started = calls.segment().start(self.start_request(volume)).await;
        started.expect("a start");
    }

    fn import_header(&self, volume: VolumeId) -> v1::ImportChunk {
        v1::ImportChunk {
            header: Some(v1::import_chunk::Header {
                context: Some(self.context(volume).into()),
                base: Some(base().into()),
                facts: Some(facts().into()),
            }),
            items: Vec::new(),
            end: None,
        }
    }

    /// Begins an Append stream. Returns the code with which it fails.
    async fn append(&self, calls: &Calls, volume: VolumeId) -> Option<Code> {
        let token = calls
            .authorization
            .as_ref()
            .and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        let greeting = v1::AppendRequest {
            context: Some(self.context(volume).into()),
            token: token.map(str::to_owned),
            ..v1::AppendRequest::default()
        };
        let mut connection = tls::connect(&self.node.address().to_string(), Some(&calls.tls))
            .await
            .expect("connect");
        write_frame(&mut connection, &greeting).await.expect("send");
        let reply = FrameReader::new(connection)
            .read::<v1::AppendReply>(MAX_FRAME_BYTES)
            .await;
        reply
            .expect("receive")
            .expect("a reply")
            .failure
            .map(|failure| failure.code.into())
    }

    /// Sends each request that changes something. Returns their results.
    async fn writes(&self, calls: &Calls, volume: VolumeId) -> Vec<(&'static str, Option<Code>)> {
        let addresses = v1::ChangeMembershipRequest {
            context: Some(self.context(volume).into()),
            membership: Some(Membership::first(vec![self.member()]).into()),
        };
        let writer = self.announcement(volume, ServerState::Writer);
        let handover = v1::OrderHandoverRequest {
            context: Some(self.context(volume).into()),
            successor: vec![1; 16].into(),
        };
        let slots = v1::SaveSlotsRequest {
            context: Some(self.context(volume).into()),
            saved: Some(v1::SavedSlots {
                version: Some(v1::SlotsVersion { epoch: 1, number: 1 }),
                slots: Vec::new(),
            }),
        };
        let new = v1::NewSegmentRequest {
            volume: uuid_to_wire(volume.0),
            ..Default::default()
        };
        let retire = v1::RetireSegmentRequest {
            context: Some(self.context(volume).into()),
        };
        vec![
            (
                "promise",
                code(calls.segment().promise(self.promise(volume)).await),
            ),
            (
                "start",
                code(calls.segment().start(self.start_request(volume)).await),
            ),
            ("append", self.append(calls, volume).await),
            (
                "addresses",
                code(calls.segment().change_membership(addresses).await),
            ),
            ("writer", code(calls.succession().announce(writer).await)),
            (
                "handover",
                code(calls.succession().order_handover(handover).await),
            ),
            ("save slots", code(calls.slots().save_slots(slots).await)),
            (
                "create",
                code(calls.admin().assign_segment(self.create(volume)).await),
            ),
            (
                "import",
                code(
                    calls
                        .admin()
                        .import_base(tokio_stream::iter([self.import_header(volume)]))
                        .await,
                ),
            ),
            ("new", code(calls.admin().new_segment(new).await)),
            ("retire", code(calls.admin().retire_segment(retire).await)),
            (
                "delete",
                code(calls.admin().delete_segment(self.delete(volume)).await),
            ),
        ]
    }

    /// Sends each request that reads. Returns their results.
    async fn reads(&self, calls: &Calls, volume: VolumeId) -> Vec<(&'static str, Option<Code>)> {
        let context = Some(v1::Context::from(self.context(volume)));
        let fork = Some(v1::RelationFork::default());
        let pages = v1::GetPagesRequest {
            context: context.clone(),
            fork,
            ..v1::GetPagesRequest::default()
        };
        let question = tokio_stream::once(v1::PagesQuestion {
            id: 1,
            request: Some(pages.clone()),
        });
        let unchanged = v1::GetUnchangedRequest {
            context: context.clone(),
            fork,
            ..v1::GetUnchangedRequest::default()
        };
        let size = v1::GetRelationSizeRequest {
            context: context.clone(),
            lsn: 0,
            fork,
        };
        let hold = v1::HoldReadPointRequest {
            context: context.clone(),
            lsn: 0,
        };
        let coalesce = v1::CoalesceRequest {
            context: context.clone(),
            lsn: 0,
        };
        let image = v1::GetComputeImageRequest {
            context: context.clone(),
            ..v1::GetComputeImageRequest::default()
        };
        let replica = self.announcement(volume, ServerState::Streaming);
        let outlook = v1::GetOutlookRequest {
            context: context.clone(),
        };
        let slots = v1::LoadSlotsRequest {
            context: context.clone(),
            known: None,
        };
        let wal = v1::ReadWalRequest {
            context,
            ..v1::ReadWalRequest::default()
        };
        vec![
            (
                "status",
                code(
                    calls
                        .segment()
                        .status(v1::StatusRequest {
                            volume: uuid_to_wire(volume.0),
                        })
                        .await,
                ),
            ),
            ("pages", code(calls.pages().get_pages(pages).await)),
            ("stream", first(calls.pages().stream_pages(question).await).await),
            ("unchanged", code(calls.pages().get_unchanged(unchanged).await)),
            ("size", code(calls.pages().get_relation_size(size).await)),
            ("hold", first(calls.pages().hold_read_point(hold).await).await),
            ("coalesce", code(calls.origins().coalesce(coalesce).await)),
            ("image", first(calls.state().get_compute_image(image).await).await),
            ("replica", code(calls.succession().announce(replica).await)),
            ("outlook", code(calls.succession().get_outlook(outlook).await)),
            ("load slots", code(calls.slots().load_slots(slots).await)),
            ("wal", first(calls.wal().read_wal(wal).await).await),
        ]
    }
}

fn facts() -> ClusterFacts {
    ClusterFacts {
        system_identifier: 7,
        ..FACTS
    }
}

fn base() -> Base {
    Base {
        id: Uuid::from_u128(3),
        lsn: BASE,
    }
}

fn epoch() -> Epoch {
    Epoch {
        number: 1,
        writer: Uuid::from_u128(1),
    }
}

/// Requests over one connection.
struct Calls {
    channel: Channel,
    tls: Tls,
    authorization: Option<MetadataValue<Ascii>>,
}

type Service = InterceptedService<Channel, Show>;

#[derive(Clone)]
struct Show(Option<MetadataValue<Ascii>>);

impl tonic::service::Interceptor for Show {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

impl Calls {
    fn service(&self) -> Service {
        InterceptedService::new(self.channel.clone(), Show(self.authorization.clone()))
    }

    fn slots(&self) -> SlotsClient<Service> {
        SlotsClient::new(self.service())
    }

    fn succession(&self) -> SuccessionClient<Service> {
        SuccessionClient::new(self.service())
    }

    fn segment(&self) -> SegmentClient<Service> {
        SegmentClient::new(self.service())
    }

    fn admin(&self) -> AdminClient<Service> {
        AdminClient::new(self.service())
    }

    fn origins(&self) -> OriginsClient<Service> {
        OriginsClient::new(self.service())
    }

    fn pages(&self) -> PagesClient<Service> {
        PagesClient::new(self.service())
    }

    fn state(&self) -> StateClient<Service> {
        StateClient::new(self.service())
    }

    fn wal(&self) -> WalClient<Service> {
        WalClient::new(self.service())
    }

    async fn status(&self) -> Option<Code> {
        code(self.segment().status(v1::StatusRequest::default()).await)
    }
}

/// Returns the call's error code, or `None` if it was answered, even if only with a refusal by the quorum's rules.
fn code<T>(answer: Result<Response<T>, Status>) -> Option<Code> {
    answer.err().map(|status| status.code())
}

/// Does the same for a stream's first message.
async fn first<T>(answer: Result<Response<tonic::Streaming<T>>, Status>) -> Option<Code> {
    match answer {
        Err(status) => Some(status.code()),
        Ok(stream) => stream
            .into_inner()
            .message()
            .await
            .err()
            .map(|status| status.code()),
    }
}

#[expect(clippy::disallowed_methods, reason = "a token's end")]
fn token(pki: &Path, name: &str, volume: VolumeId, role: Role, lasts: Duration) -> String {
    let claims = Claims {
        volume,
        role,
        bearer: name.to_owned(),
        expires: OffsetDateTime::now_utc() + lasts,
    };
    certificates::issue_token(pki, name, &claims).expect("a token");
    let text = std::fs::read_to_string(pki.join(format!("{name}.token"))).expect("its file");
    text.trim().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_without_a_token_that_counts_is_refused() {
    let site = Site::start().await;
    let theirs = site.scratch.path().join("theirs");
    authority(&theirs);
    let volume = site.volume;
    let good = token(&site.pki(), "good", volume, Role::Reader, HOUR);
    let expired = token(&site.pki(), "expired", volume, Role::Compute, Duration::ZERO);
    let forged = token(&theirs, "forged", volume, Role::Compute, HOUR);
    let attempts = [
        site.calls("compute", None),
        site.calls("compute", Some(good.clone())),
        site.with_token("v4.public.nonsense"),
        site.with_token(&expired),
        site.with_token(&forged),
    ];
    for (count, calls) in (1..).zip(&attempts) {
        assert_eq!(
            calls.status().await,
            Some(Code::Unauthenticated),
            "attempt {count}"
        );
        assert_eq!(site.refused(), (count, 0));
    }
    assert_eq!(site.with_token(&good).status().await, None);
    site.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_supervised_compute_cannot_make_its_volume_follow_another() {
    let site = Site::start().await;
    let (volume, neighbor) = (site.volume, VolumeId::random());
    let compute = site.with_token(&token(
        &site.pki(),
        &Claims::supervised_compute(0),
        volume,
        Role::Compute,
        HOUR,
    ));
    let mut following = Membership::first(vec![site.member()]);
    following.replication = Some(Box::new(types::Replication {
        source: Some(types::SourceVolume {
            volume: neighbor,
            nodes: vec![site.node.address().to_string()],
        }),
        lineage: types::Lineage::first(neighbor),
        is_clone: false,
        forced_at: None,
    }));
    let assign = v1::AssignSegmentRequest {
        membership: Some(following.clone().into()),
        ..site.create(volume)
    };
    assert_eq!(
        code(compute.admin().assign_segment(assign).await),
        Some(Code::PermissionDenied)
    );
    site.start_epoch(&compute).await;
    let membership = Some(following.stamped(epoch()).into());
    let start = v1::StartRequest {
        membership: membership.clone(),
        ..site.start_request(volume)
    };
    let context = Some(site.context(volume).into());
    let codes = [
        code(compute.segment().start(start).await),
        code(
            compute
                .segment()
                .change_membership(v1::ChangeMembershipRequest { context, membership })
                .await,
        ),
        code(compute.admin().delete_segment(site.delete(volume)).await),
    ];
    assert_eq!(codes, [Some(Code::PermissionDenied); 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_is_good_for_its_volume_and_its_role_only() {
    let site = Site::start().await;
    let (ours, other) = (site.volume, VolumeId::random());
    let make = |name, volume, role| site.with_token(&token(&site.pki(), name, volume, role, HOUR));
    let compute = make("compute", ours, Role::Compute);
    let reader = make("reader", ours, Role::Reader);
    let stranger = make("stranger", other, Role::Compute);
    assert_eq!(
        code(reader.admin().assign_segment(site.create(ours)).await),
        Some(Code::PermissionDenied)
    );
    assert_eq!(
        code(stranger.admin().assign_segment(site.create(ours)).await),
        Some(Code::PermissionDenied)
    );
    let created = compute
        .admin()
        .assign_segment(site.create(ours))
        .await
        .expect("an answer");
    assert_eq!(created.into_inner().refused, None);

    let before = site.refused();
    let mut denied = site.writes(&reader, ours).await;
    denied.extend(site.writes(&stranger, ours).await);
    denied.extend(site.reads(&stranger, ours).await);
    let origin = Some(v1::Origin {
        context: Some(site.context(ours).into()),
        lsn: BASE.0,
        token: Some(token(&site.pki(), "own", other, Role::Compute, HOUR)),
    });
    let theft = v1::OriginChunk {
        origin,
        shared_forks: Vec::new(),
        chunk: Some(site.import_header(other)),
    };
    let import = stranger.origins().import_base(tokio_stream::iter([theft])).await;
    denied.push(("origin", code(import)));
    for (what, answer) in &denied {
        assert_eq!(*answer, Some(Code::PermissionDenied), "{what}");
    }
    assert_eq!(site.refused(), (before.0, before.1 + denied.len() as u64));

    // The stranger names its own volume. This node is not a member of it, and does not become one.
    let promised = stranger
        .segment()
        .promise(site.promise(other))
        .await
        .expect("an answer");
    assert!(matches!(
        promised.into_inner().outcome,
        Some(v1::promise_reply::Outcome::Refused(refused)) if refused.reason() == v1::Refusal::NotMember
    ));
    let taken_over = stranger.admin().assign_segment(site.create(other)).await;
    assert!(taken_over.expect("an answer").into_inner().refused.is_some());
    stranger
        .admin()
        .delete_segment(site.delete(other))
        .await
        .expect("an answer");
    for (calls, visible, may_drain) in [(&stranger, 0, false), (&reader, 1, false), (&compute, 1, true)] {
        let status = calls.segment().status(v1::StatusRequest::default()).await;
        assert_eq!(status.expect("an answer").into_inner().segments.len(), visible);
        let drained = calls
            .admin()
            .set_draining(v1::SetDrainingRequest::default())
            .await;
        assert_eq!(drained.is_ok(), may_drain);
    }

    for (what, answer) in site.reads(&reader, ours).await {
        assert_eq!(answer, None, "{what} of a reader");
    }
    for (what, answer) in site.writes(&compute, ours).await {
        // The import has no end, and this error shows that it got that far.
        let expected = (what == "import").then_some(Code::Cancelled);
        assert_eq!(answer, expected, "{what} of a compute");
    }
    site.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_read_and_speak_as_peers_without_a_token_and_write_nothing() {
    let site = Site::start().await;
    let volume = site.volume;
    let text = token(&site.pki(), "compute", volume, Role::Compute, HOUR);
    let compute = site.with_token(&text);
    compute
        .admin()
        .assign_segment(site.create(volume))
        .await
        .expect("a volume");
    let node = site.calls("node", None);
    for (what, answer) in site.reads(&node, volume).await {
        assert_eq!(answer, None, "{what} of a node");
    }
    // A node's certificate does not permit writing, even together with a token that does.
    for node in [node, site.calls("node", Some(format!("Bearer {text}")))] {
        for (what, answer) in site.writes(&node, volume).await {
            assert_eq!(answer, Some(Code::PermissionDenied), "{what} of a node");
        }
    }
    for (certificate, expected) in [
        ("compute", Code::PermissionDenied),
        // The request is admitted, and only then refused because its message is empty.
        ("node", Code::InvalidArgument),
    ] {
        let calls = site.calls(certificate, Some(format!("Bearer {text}")));
        let gossip = PeerClient::new(calls.service())
            .gossip(v1::PeerQuestion::default())
            .await;
        assert_eq!(code(gossip), Some(expected), "{certificate}");
    }
    site.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_is_open_ends_when_its_token_expires() {
    let site = Site::start().await;
    let volume = site.volume;
    let lasting = site.with_token(&token(&site.pki(), "lasting", volume, Role::Compute, HOUR));
    lasting
        .admin()
        .assign_segment(site.create(volume))
        .await
        .expect("a volume");
    lasting
        .segment()
        .promise(site.promise(volume))
        .await
        .expect("a promise");

    let lasts = Duration::from_secs(3);
    let started = Instant::now();
    let short = site.with_token(&token(&site.pki(), "short", volume, Role::Compute, lasts));
    let (sender, receiver) = mpsc::channel(1);
    let mut admin = short.admin();
    let import = tokio::spawn(async move { admin.import_base(ReceiverStream::new(receiver)).await });
    sender.send(site.import_header(volume)).await.expect("a header");
    let mut sent = 0;
    // The node takes messages until it ends the stream.
    while sender.send(v1::ImportChunk::default()).await.is_ok() {
        sent += 1;
        assert!(started.elapsed() < Duration::from_secs(60));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let status = import
        .await
        .expect("a task")
        .expect_err("an import without an end");
    assert_eq!(status.code(), Code::Unauthenticated, "{status}");
    assert!(status.message().contains("has expired"), "{status}");
    assert!(sent > 1, "{sent}");
    // The expiry is in whole seconds.
    assert!(started.elapsed() >= lasts - Duration::from_secs(1));
    site.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewed_token_and_a_new_key_count_without_a_restart() {
    let site = Site::start().await;
    let pki = site.pki();
    let volume = site.volume;
    token(&pki, "client", volume, Role::Reader, Duration::ZERO);
    let mut config = ClientConfig {
        nodes: vec![site.node.address().to_string()],
        volume: None,
        transport: Transport {
            timeouts: Timeouts {
                connect: Duration::from_secs(5),
                ..Timeouts::default()
            },
            tls: Some(site.tls("compute")),
            token: Some(TokenFile::new(pki.join("client.token"))),
        },
    };
    let refused = ask(&config).await.expect_err("an expired token");
    assert!(
        matches!(&refused, CallError::NotAllowed(why) if why.contains("has expired")),
        "{refused}"
    );
    assert!(refused.may_succeed_later());
    token(&pki, "client", volume, Role::Reader, HOUR);
    wait_for(&config, true).await;

    // Accept another key's tokens too, then no longer those of the first.
    let next = site.scratch.path().join("next");
    authority(&next);
    let keys = |dirs: &[&PathBuf]| {
        let text: String = dirs
            .iter()
            .map(|dir| std::fs::read_to_string(dir.join("token.pub")).expect("a key"))
            .collect();
        let beside = pki.join("beside");
        std::fs::write(&beside, text).expect("write");
        std::fs::rename(beside, pki.join("token.pub")).expect("rename");
    };
    let first = pki.join("first");
    std::fs::create_dir(&first).expect("a directory");
    std::fs::copy(pki.join("token.pub"), first.join("token.pub")).expect("a copy");
    keys(&[&first, &next]);
    token(&next, "client", volume, Role::Reader, HOUR);
    let mut with_next = config.clone();
    with_next.transport.token = Some(TokenFile::new(next.join("client.token")));
    wait_for(&with_next, true).await;
    wait_for(&config, true).await;
    keys(&[&next]);
    wait_for(&config, false).await;
    wait_for(&with_next, true).await;

    config.transport.tls = None;
    let refused = probe(&config).await.expect_err("a token in the clear");
    assert_eq!(refused, ConfigError::TokenInTheClear);
    site.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_stream_outlasts_a_change_of_keys_whose_token_came_first() {
    let site = Site::start().await;
    let (pki, volume) = (site.pki(), site.volume);
    let old = token(&pki, "old", volume, Role::Compute, HOUR);
    let calls = site.with_token(&old);
    site.start_epoch(&calls).await;
    let next = site.scratch.path().join("next");
    authority(&next);
    let new = token(&next, "new", volume, Role::Compute, HOUR);

    let connection = tls::connect(&site.node.address().to_string(), Some(&calls.tls)).await;
    let mut frames = FrameReader::new(connection.expect("connect"));
    let mut exchange = async |token: Option<String>| {
        let message = v1::AppendRequest {
            context: Some(site.context(volume).into()),
            token,
            ..v1::AppendRequest::default()
        };
        write_frame(&mut frames.source, &message).await.expect("send");
        let reply = frames.read::<v1::AppendReply>(MAX_FRAME_BYTES).await;
        let reply = reply.expect("receive").expect("a reply");
        assert_eq!((reply.failure, reply.refused), (None, None));
    };
    exchange(Some(old)).await;
    exchange(Some(new)).await;

    std::fs::rename(next.join("token.pub"), pki.join("token.pub")).expect("rename");
    let began = Instant::now();
    while calls.status().await.is_none() {
        assert!(began.elapsed() < Duration::from_secs(30));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    exchange(None).await;
    exchange(None).await;
}

async fn ask(config: &ClientConfig) -> Result<(), CallError> {
    let report = probe(config).await.expect("an address").remove(0);
    report.outcome.map(drop)
}

/// Waits until the node answers, or until it no longer permits the request.
async fn wait_for(config: &ClientConfig, is_allowed: bool) {
    let started = Instant::now();
    loop {
        match (ask(config).await, is_allowed) {
            (Ok(()), true) | (Err(CallError::NotAllowed(_)), false) => return,
            (answer, _) => assert!(started.elapsed() < Duration::from_secs(30), "{answer:?}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_router_sees_members_and_servers_and_nothing_else() {
    let site = Site::start().await;
    let ours = site.volume;
    let make = |name, volume, role| site.with_token(&token(&site.pki(), name, volume, role, HOUR));
    let (compute, router) = (
        make("compute", ours, Role::Compute),
        make("router", ours, Role::Router),
    );
    compute
        .admin()
        .assign_segment(site.create(ours))
        .await
        .expect("an answer");
    let (context, name) = (site.promise(ours).context, "database".to_owned());
    let record = quorum::values::DatabaseRecord {
        number: 1,
        content: b"{}".to_vec(),
    };
    let load = v1::LoadValueRequest {
        context: context.clone(),
        name: name.clone(),
        known: None,
    };
    let save = v1::SaveValueRequest {
        context,
        name,
        saved: Some(quorum::values::SavedValue::from(record).into()),
    };
    let values = |calls: &Calls| v1::values_client::ValuesClient::new(calls.service());
    assert_eq!(code(values(&compute).save_value(save.clone()).await), None);

    let mut answers = vec![
        ("load value", code(values(&router).load_value(load).await)),
        ("save value", code(values(&router).save_value(save).await)),
        (
            "health",
            code(router.admin().get_health(v1::HealthRequest {}).await),
        ),
        (
            "lock",
            code(router.admin().lock_name(v1::LockNameRequest::default()).await),
        ),
        (
            "drain",
            code(
                router
                    .admin()
                    .set_draining(v1::SetDrainingRequest::default())
                    .await,
            ),
        ),
    ];
    answers.extend(site.reads(&router, ours).await);
    answers.extend(site.writes(&router, ours).await);
    answers.extend(
        site.reads(&make("stranger", VolumeId::random(), Role::Router), ours)
            .await,
    );
    answers.retain(|(_, answer)| *answer != Some(Code::PermissionDenied));
    assert_eq!(answers, [("status", None), ("outlook", None)]);
    for (calls, has_record) in [(compute, true), (router, false)] {
        let status = calls.segment().status(v1::StatusRequest::default()).await;
        assert_eq!(
            status.expect("an answer").into_inner().segments[0]
                .record
                .is_some(),
            has_record
        );
    }
    site.node.stop().await;
}
