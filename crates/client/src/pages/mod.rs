//! Reads pages from one segment at a time, the fastest one that can answer.
//!
//! A read needs no quorum: a segment answers only under the reader's own epoch, so any answer is right. All that
//! remains is to ask the segment that answers soonest, which is the one with the lowest observed latency. Occasionally
//! another one is asked, in case it has become as fast. A second segment is asked when the first one takes longer
//! than it, or a better second one, does nineteen times out of twenty. A third is asked much later, and the next one after any error.
//!
//! Dropping the future of a read cancels it. A [`PageReader`] may be shared by many tasks.

mod choose;
mod latency;
mod questions;
mod read;
mod slru;
mod stream;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use types::{Lsn, Membership, RelFork, SegmentMember};

use self::choose::Standing;
pub use self::read::PageError;
pub use self::slru::SlruRequest;
use self::stream::PageStream;
use crate::channel::NodeClient;
use crate::{Attachment, ConfigError, LatencyStats, Transport};

/// A request for blocks of one fork as of an LSN in `[not_modified_since, lsn]`.
#[derive(Clone, Copy, Debug)]
pub struct PageRequest<'a> {
    pub fork: RelFork,
    pub blocks: &'a [u32],
    pub lsn: Lsn,
    pub not_modified_since: Lsn,
    /// How long to keep asking one segment after the other.
    pub patience: Duration,
}

/// Asks which of the 128 blocks from `first_block` on have not been changed by any record that ends above `since`. The
/// answer must come from a log that reaches at least `lsn`.
#[derive(Clone, Copy, Debug)]
pub struct UnchangedRequest {
    pub fork: RelFork,
    pub first_block: u32,
    pub since: Lsn,
    pub lsn: Lsn,
    /// How long to keep asking one segment after the other.
    pub patience: Duration,
}

/// One page as storage has it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PageContent {
    /// Not known to storage, or never written: all zeros.
    Zeros,
    /// 8192 bytes.
    Bytes(Bytes),
}

/// The answer: a page for each block, in the same order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pages {
    pub pages: Vec<PageContent>,
    /// The pages are as of this LSN.
    pub lsn: Lsn,
}

/// One segment as the reader sees it.
#[derive(Clone, Debug)]
pub struct ReadStats {
    pub member: SegmentMember,
    /// Pages that the segment has returned.
    pub pages: u64,
    pub requests: u64,
    /// Requests that were refused, failed, or answered with an error for a page.
    pub failures: u64,
    /// Requests that were sent because another segment was slow.
    pub hedges: u64,
    pub latency: LatencyStats,
    /// The last failure. Empty if there was none.
    pub message: String,
}

/// Reads pages under one epoch, or under successive epochs of one writer.
pub struct PageReader {
    attachment: watch::Receiver<Arc<Attachment>>,
    transport: Transport,
    segments: Vec<Arc<ReadSegment>>,
}

struct ReadSegment {
    member: SegmentMember,
    place: Mutex<Arc<SegmentConnection>>,
    standing: Mutex<Standing>,
}

/// The connection to a segment at its current address.
struct SegmentConnection {
    node: NodeClient,
    stream: PageStream,
}

impl SegmentConnection {
    fn new(address: &str, transport: &Transport) -> Result<Arc<SegmentConnection>, ConfigError> {
        let node = NodeClient::new(address, transport)?;
        let stream = PageStream::new(node.clone());
        Ok(Arc::new(SegmentConnection { node, stream }))
    }
}

impl ReadSegment {
    fn place(&self) -> Arc<SegmentConnection> {
        Arc::clone(&self.place.lock())
    }
}

impl PageReader {
    /// Creates a reader. It connects at the first read. Must be called inside the tokio runtime that the reads run on.
    ///
    /// # Errors
    /// If a member's address is invalid.
    pub fn new(attachment: Attachment, transport: &Transport) -> Result<PageReader, ConfigError> {
        // Without a sender, the epoch never changes.
        let (_, attachment) = watch::channel(Arc::new(attachment));
        PageReader::following(attachment, transport)
    }

    /// Creates a reader whose requests always use the writer's current epoch.
    ///
    /// # Errors
    /// See [`PageReader::new`].
    pub fn following(
        attachment: watch::Receiver<Arc<Attachment>>,
        transport: &Transport,
    ) -> Result<PageReader, ConfigError> {
        let membership = attachment.borrow().membership.clone();
        let empty = PageReader {
            attachment,
            transport: transport.clone(),
            segments: Vec::new(),
        };
        empty.with_members(&membership)
    }

    /// Returns a reader that asks these members at these addresses. It shares connections and statistics with this one.
    /// Must be called inside the runtime that the reads run on.
    ///
    /// # Errors
    /// See [`PageReader::new`].
    pub fn with_members(&self, membership: &Membership) -> Result<PageReader, ConfigError> {
        let segment_of = |member: &SegmentMember| {
            let connect = || SegmentConnection::new(&member.address, &self.transport);
            let Some(known) = self
                .segments
                .iter()
                .find(|known| known.member.segment == member.segment)
            else {
                return Ok(Arc::new(ReadSegment {
                    member: member.clone(),
                    place: Mutex::new(connect()?),
                    standing: Mutex::new(Standing::new()),
                }));
            };
            if known.place().node.address != member.address {
                *known.place.lock() = connect()?;
            }
            Ok(known.clone())
        };
        Ok(PageReader {
            attachment: self.attachment.clone(),
            transport: self.transport.clone(),
            segments: membership
                .members
                .iter()
                .map(segment_of)
                .collect::<Result<_, ConfigError>>()?,
        })
    }

    /// Reads pages of one fork.
    ///
    /// # Errors
    /// See [`PageError`].
    pub async fn get_pages(&self, request: PageRequest<'_>) -> Result<Pages, PageError> {
        read::read(self, request).await
    }

    /// Finds out which blocks are unchanged. Bit `n` is set if block `first_block + n` is unchanged. It is clear if the
    /// block has changed or nothing is known about it.
    ///
    /// # Errors
    /// See [`PageReader::get_pages`].
    pub async fn get_unchanged(&self, request: UnchangedRequest) -> Result<u128, PageError> {
        read::read(self, request).await
    }

    /// Returns a snapshot for display, with one entry for each member.
    pub fn stats(&self) -> Vec<ReadStats> {
        self.segments
            .iter()
            .map(|segment| segment.standing.lock().stats(&segment.member))
            .collect()
    }

    fn attachment(&self) -> Arc<Attachment> {
        self.attachment.borrow().clone()
    }

    /// Returns the segments in the order in which this request should try them.
    fn order(&self, blocks: usize, now: Instant) -> Vec<usize> {
        choose::order(
            self.segments
                .iter()
                .map(|segment| segment.standing.lock().rank(blocks, now)),
            rand::random(),
        )
    }
}
