//! Imports a volume's first content: one source, streamed to all members.
//!
//! ```text
//!                       ┌─ queue ═▶ segment 1 ─┐
//!  items ─▶ chunks ─────┼─ queue ═▶ segment 2 ─┼─▶ four complete bases ─▶ Start at the base's LSN
//!                       └─ queue ═▶ …          ┘
//! ```
//!
//! The queues are bounded and share their content. A slow segment slows the source down once its queue is full. A
//! segment that makes no progress for `timeouts.stall` is given up and reported. An import that ends early leaves
//! incomplete bases, which never count. The next import replaces them entirely.

use std::time::{Duration, Instant};

use futures::{Stream, StreamExt, TryStreamExt};
use prost::Message as _;
use proto::v1;
use quorum::shares::is_enough_for_new_volume;
use quorum::writer::Verdict;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use types::{BLOCK_SIZE, Base, ClusterFacts, ContentItem, PageKey, SegmentId, SegmentMember, Share};

use crate::channel::NodeClient;
use crate::import_origin::ImportOrigin;
use crate::import_pace::Pace;
use crate::take::start_on_all;
use crate::{Attachment, CallError, ClientConfig, EmptyVolume, ReadyVolume, join};

/// Bytes of items in one message.
const CHUNK_BYTES: usize = 1 << 20;
/// The most chunks that wait for one segment.
const QUEUE_CHUNKS: usize = 16;
/// How long the nodes may take to make a complete base durable.
const SYNC_PATIENCE: Duration = Duration::from_secs(600);
/// How often to report how much has been sent.
const NEWS_EVERY: Duration = Duration::from_secs(5);

/// Why the volume still has no content.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error("the cluster's files could not be read: {0}")]
    Source(#[from] std::io::Error),
    /// The volume is empty.
    #[error("fewer than four segments got a complete base, or fewer than two of a share; start again to repeat the import:\n{}", .0.join("\n"))]
    TooFew(Vec<String>),
    /// The volume is empty or holds what was imported. Too few segments answered to tell which.
    #[error("the epoch could not be started with the new base; start again to complete the import or to repeat it:\n{}", .0.join("\n"))]
    NotStarted(Vec<String>),
}

/// The result of an import: a volume that is ready for use.
#[derive(Debug)]
pub struct Imported {
    pub ready: ReadyVolume,
    /// Segments that have no base, and why.
    pub incomplete: Vec<String>,
    pub items: u64,
    pub bytes: u64,
}

/// A cluster's content, to be read once.
pub struct Source<S> {
    /// The import's own UUID, and the end of the cluster's last record. A repeated import can tell from them whether
    /// the volume already holds this source.
    pub base: Base,
    pub facts: ClusterFacts,
    /// The approximate size of the content.
    pub bytes: u64,
    pub items: S,
}

/// Imports a cluster's content and starts the volume's first epoch.
///
/// `progress` receives log messages about what the import is waiting for. Every few seconds it also receives how much
/// has been sent, how fast, and how long the rest will take.
///
/// # Errors
/// See [`ImportError`]. If the import fails before it starts the epoch, the volume is as empty as before. If it fails
/// later, or the caller terminates midway, the base may or may not have become the volume's content: the next
/// [`crate::take_volume`] finds the volume ready or empty.
pub async fn import_base(
    config: &ClientConfig,
    empty: EmptyVolume,
    source: Source<impl Stream<Item = std::io::Result<ContentItem>>>,
    progress: &dyn Fn(&str),
) -> Result<Imported, ImportError> {
    import_base_from(config, empty, None, source, progress).await
}

/// Like [`import_base`]. The base also has the forks of the origin, which must have been [coalesced](ImportOrigin::coalesce).
///
/// # Errors
/// See [`import_base`].
#[doc(hidden)]
pub async fn import_base_from(
    config: &ClientConfig,
    empty: EmptyVolume,
    origin: Option<&ImportOrigin>,
    source: Source<impl Stream<Item = std::io::Result<ContentItem>>>,
    progress: &dyn Fn(&str),
) -> Result<Imported, ImportError> {
    let Source { base, facts, .. } = source;
    let mut import = Importer::begin(config, &empty, origin, base, facts).await;
    let sent = import.send_all(source, progress).await?;
    progress(&format!(
        "sent the cluster's content ({} MB), waiting until it is durable",
        sent.bytes >> 20
    ));
    import.wait_complete(base).await?;
    let incomplete = import.describe_problems();
    let ready = start(config, empty, base, facts, progress).await?;
    Ok(Imported {
        ready,
        incomplete,
        items: sent.items,
        bytes: sent.bytes,
    })
}

#[derive(Clone, Copy, Default)]
struct Sent {
    items: u64,
    bytes: u64,
}

struct Importer<'a> {
    config: &'a ClientConfig,
    empty: &'a EmptyVolume,
    uploads: Vec<Upload>,
    replies: JoinSet<(SegmentId, Result<Option<Base>, CallError>)>,
}

struct Upload {
    segment: SegmentId,
    share: Share,
    /// The number of items that were sent.
    items: u64,
    /// `None` if the queue was closed or the segment was given up.
    queue: Option<mpsc::Sender<v1::ImportChunk>>,
    is_complete: bool,
    problem: Option<String>,
}

impl<'a> Importer<'a> {
    /// Opens a stream to every segment that has already promised or promises now.
    async fn begin(
        config: &'a ClientConfig,
        empty: &'a EmptyVolume,
        origin: Option<&ImportOrigin>,
        base: Base,
        facts: ClusterFacts,
    ) -> Importer<'a> {
        let mut import = Importer {
            config,
            empty,
            uploads: Vec::new(),
            replies: JoinSet::new(),
        };
        for member @ &SegmentMember { segment, share, .. } in empty.membership().all_members() {
            let Some(node) = empty.roster.node(segment) else {
                continue;
            };
            let promised = import.ensure_promised(segment, node).await;
            let upload = match promised.and_then(|()| origin.map(|it| it.on(&member.node)).transpose()) {
                Ok(origin) => import.open(segment, share, node.clone(), origin, base, facts),
                Err(error) => Upload {
                    segment,
                    share,
                    items: 0,
                    queue: None,
                    is_complete: false,
                    problem: Some(error.to_string()),
                },
            };
            import.uploads.push(upload);
        }
        import
    }

    async fn ensure_promised(&self, segment: SegmentId, node: &NodeClient) -> Result<(), CallError> {
        let takeover = &self.empty.takeover;
        if takeover.promised().any(|(promised, _)| promised == segment) {
            return Ok(());
        }
        let mut request = takeover.promise_request(segment);
        // The voters have decided whose lease counts.
        request.force |= self.empty.membership().is_page_member(segment);
        join::promise(node, request, &self.config.transport.timeouts)
            .await
            .map(|_| ())
    }

    fn open(
        &mut self,
        segment: SegmentId,
        share: Share,
        node: NodeClient,
        origin: Option<Vec<v1::OriginChunk>>,
        base: Base,
        facts: ClusterFacts,
    ) -> Upload {
        let (queue, chunks) = mpsc::channel(QUEUE_CHUNKS);
        let header = v1::ImportChunk {
            header: Some(v1::import_chunk::Header {
                context: Some(self.empty.takeover.context(segment).into()),
                base: Some(base.into()),
                facts: Some(facts.into()),
            }),
            ..v1::ImportChunk::default()
        };
        let rest = ReceiverStream::new(chunks);
        self.replies
            .spawn(async move { (segment, upload(&node, origin, header, rest).await) });
        Upload {
            segment,
            share,
            items: 0,
            queue: Some(queue),
            is_complete: false,
            problem: None,
        }
    }

    async fn send_all(
        &mut self,
        source: Source<impl Stream<Item = std::io::Result<ContentItem>>>,
        progress: &dyn Fn(&str),
    ) -> Result<Sent, ImportError> {
        let content = source.items.map_ok(|item| {
            let shares = shares_of(&item);
            (v1::StateItem::from(item), shares)
        });
        let mut items = std::pin::pin!(content);
        let mut sent = Sent::default();
        let mut chunk = Vec::new();
        let mut chunk_bytes = 0;
        let began = Instant::now();
        let mut told_at = began;
        while let Some(item) = items.next().await {
            let (item, shares) = item?;
            chunk_bytes += item.encoded_len();
            sent.items += 1;
            chunk.push((item, shares));
            if chunk_bytes >= CHUNK_BYTES {
                sent.bytes += chunk_bytes as u64;
                chunk_bytes = 0;
                self.send(&std::mem::take(&mut chunk), false).await?;
                if told_at.elapsed() >= NEWS_EVERY {
                    told_at = Instant::now();
                    let pace = Pace {
                        sent_bytes: sent.bytes,
                        total_bytes: source.bytes,
                        elapsed: began.elapsed(),
                    };
                    progress(&format!("import: {}", pace.describe()));
                }
            }
        }
        sent.bytes += chunk_bytes as u64;
        self.send(&chunk, true).await?;
        for upload in &mut self.uploads {
            upload.queue = None;
        }
        Ok(sent)
    }

    /// Puts the items that each segment needs into its queue; waits for the slowest segment that still makes progress.
    async fn send(
        &mut self,
        items: &[(v1::StateItem, Vec<Share>)],
        is_last: bool,
    ) -> Result<(), ImportError> {
        let stall = self.config.transport.timeouts.stall;
        for upload in &mut self.uploads {
            let Some(queue) = &upload.queue else { continue };
            let needed = items
                .iter()
                .filter(|(_, shares)| shares.iter().any(|share| share.overlaps(upload.share)));
            let items = Vec::from_iter(needed.map(|(item, _)| item.clone()));
            upload.items += items.len() as u64;
            // An empty chunk still renews the lease.
            let chunk = v1::ImportChunk {
                header: None,
                items,
                end: is_last.then_some(v1::import_chunk::End { items: upload.items }),
            };
            match tokio::time::timeout(stall, queue.send(chunk)).await {
                Ok(Ok(())) => {}
                // The upload has ended; its reply says why.
                Ok(Err(_)) => upload.queue = None,
                Err(_) => {
                    upload.queue = None;
                    upload.problem = Some(format!("accepted nothing for {stall:?}"));
                }
            }
        }
        self.process_early_replies();
        self.check_quorum(|upload| upload.queue.is_some())
    }

    /// Waits until the nodes report that their bases are durable. Once four have done so, the others get only as long
    /// as a stalled upload may take.
    async fn wait_complete(&mut self, base: Base) -> Result<(), ImportError> {
        let mut deadline = Instant::now() + SYNC_PATIENCE;
        while let Ok(Some(reply)) = tokio::time::timeout_at(deadline.into(), self.replies.join_next()).await {
            if let Ok((segment, answer)) = reply {
                self.on_reply(segment, answer, Some(base));
            }
            if self.check_quorum(|upload| upload.is_complete).is_ok() {
                deadline = deadline.min(Instant::now() + self.config.transport.timeouts.stall);
            }
        }
        for upload in &mut self.uploads {
            if !upload.is_complete && upload.problem.is_none() {
                upload.problem = Some("did not confirm in time that its base is durable".to_owned());
            }
        }
        self.check_quorum(|upload| upload.is_complete)
    }

    /// Processes the replies of uploads that have ended early.
    fn process_early_replies(&mut self) {
        while let Some(reply) = self.replies.try_join_next() {
            if let Ok((segment, answer)) = reply {
                self.on_reply(segment, answer, None);
            }
        }
    }

    fn on_reply(
        &mut self,
        segment: SegmentId,
        answer: Result<Option<Base>, CallError>,
        wanted: Option<Base>,
    ) {
        let Some(upload) = self.uploads.iter_mut().find(|upload| upload.segment == segment) else {
            return;
        };
        match answer {
            Ok(base) if base.is_some() && base == wanted => upload.is_complete = true,
            Ok(_) => upload.problem = Some("ended the import prematurely".to_owned()),
            Err(error) => upload.problem = Some(error.to_string()),
        }
        upload.queue = None;
    }

    fn check_quorum(&self, has: impl Fn(&Upload) -> bool) -> Result<(), ImportError> {
        let is_quorum = is_enough_for_new_volume(self.empty.membership(), |segment| {
            self.uploads
                .iter()
                .any(|upload| upload.segment == segment && has(upload))
        });
        match is_quorum {
            true => Ok(()),
            false => Err(ImportError::TooFew(self.describe_problems())),
        }
    }

    fn describe_problems(&self) -> Vec<String> {
        self.uploads
            .iter()
            .filter_map(|upload| {
                let problem = upload.problem.as_ref()?;
                Some(format!("{} {problem}", self.empty.roster.name(upload.segment)))
            })
            .collect()
    }
}

/// Returns the shares that need a part of the item.
fn shares_of(item: &ContentItem) -> Vec<Share> {
    let ContentItem::RelationPages {
        fork,
        first_block,
        pages,
    } = item
    else {
        return vec![Share::WHOLE];
    };
    let blocks = (*first_block..=u32::MAX).take(pages.len().div_ceil(BLOCK_SIZE));
    let mut shares = Vec::from_iter(
        blocks.map(|block| Share::of(&PageKey::Relation { rel: *fork, block }).unwrap_or_default()),
    );
    shares.dedup();
    shares
}

async fn upload(
    node: &NodeClient,
    origin: Option<Vec<v1::OriginChunk>>,
    header: v1::ImportChunk,
    rest: ReceiverStream<v1::ImportChunk>,
) -> Result<Option<Base>, CallError> {
    let reply = match origin {
        None => {
            node.admin()
                .import_base(futures::stream::iter([header]).chain(rest))
                .await
        }
        Some(mut first) => {
            first[0].chunk = Some(header);
            let rest = rest.map(|chunk| v1::OriginChunk {
                chunk: Some(chunk),
                ..v1::OriginChunk::default()
            });
            node.origins()
                .import_base(futures::stream::iter(first).chain(rest))
                .await
        }
    };
    let reply = reply?.into_inner();
    match reply.refused {
        Some(refused) => Err(CallError::refusal(refused)),
        None => Ok(reply.base.map(Base::try_from).transpose()?),
    }
}

async fn start(
    config: &ClientConfig,
    empty: EmptyVolume,
    base: Base,
    facts: ClusterFacts,
    progress: &dyn Fn(&str),
) -> Result<ReadyVolume, ImportError> {
    let EmptyVolume {
        mut takeover,
        roster,
        owner,
    } = empty;
    takeover.start_with_base(base);
    let deadline = Instant::now() + config.transport.timeouts.stall;
    let cuts = start_on_all(
        &mut takeover,
        &roster,
        &config.transport.timeouts,
        deadline,
        progress,
    )
    .await;
    match takeover.start_verdict() {
        Verdict::Held => {}
        Verdict::NoQuorum { obstacles } => return Err(ImportError::NotStarted(roster.describe(&obstacles))),
        verdict => return Err(ImportError::NotStarted(vec![format!("{verdict:?}")])),
    }
    Ok(ReadyVolume {
        attachment: Attachment {
            volume: roster.volume,
            membership: takeover.membership(),
            epoch: takeover.epoch(),
            history: takeover.history().cloned().unwrap_or_default(),
            facts,
            base,
            vdl: base.lsn,
            owner,
        },
        cut_bytes: cuts.bytes,
        cut_segments: cuts.segments,
    })
}
