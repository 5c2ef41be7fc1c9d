//! Reads pages from one segment at a time, the fastest one that can answer.
//!
//! A read needs no quorum: a segment answers only under the reader's own epoch, so any answer is right. All that
//! remains is to ask the segment that answers soonest, which is the one with the lowest observed latency. Occasionally
//! another one is asked, in case it has become as fast. A second segment is asked when the first one takes longer
//! than it, or a better second one, does nineteen times out of twenty. A third is asked much later, and the next one after any error.
//!
//! With shares, a request is divided by share, and only the holders are asked.
//!
//! Dropping the future of a read cancels it. A [`PageReader`] may be shared by many tasks.

mod choose;
mod latency;
mod questions;
mod read;
mod slru;
mod stream;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use types::{Lsn, Membership, PageKey, RelFork, SegmentMember, Share};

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
    /// Its members are those of `segments`, in the same order.
    membership: Membership,
    shares: Vec<Share>,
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
            membership: Membership::first(Vec::new()),
            shares: Vec::new(),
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
            membership: membership.clone(),
            shares: membership.shares(),
            segments: membership
                .all_members()
                .map(segment_of)
                .collect::<Result<_, ConfigError>>()?,
        })
    }

    /// Reads pages of one fork.
    ///
    /// # Errors
    /// See [`PageError`].
    pub async fn get_pages(&self, request: PageRequest<'_>) -> Result<Pages, PageError> {
        let mut answer = self.get_pages_by_share(request).await;
        while let Some(renewed) = self.renewed_after(&answer) {
            answer = renewed.get_pages_by_share(request).await;
            if !renewed.is_outdated() {
                break;
            }
        }
        answer
    }

    async fn get_pages_by_share(&self, request: PageRequest<'_>) -> Result<Pages, PageError> {
        let share_of = |block: &u32| {
            self.share_of(&PageKey::Relation {
                rel: request.fork,
                block: *block,
            })
        };
        let first = request.blocks.first().and_then(share_of);
        if request.blocks.iter().all(|block| share_of(block) == first) {
            return read::read(self, request).await;
        }
        let mut parts: BTreeMap<Option<Share>, (Vec<usize>, Vec<u32>)> = BTreeMap::new();
        for (place, block) in request.blocks.iter().enumerate() {
            let (places, blocks) = parts.entry(share_of(block)).or_default();
            places.push(place);
            blocks.push(*block);
        }
        let reads = parts
            .values()
            .map(|(_, blocks)| read::read(self, PageRequest { blocks, ..request }));
        let answers = try_join_all(Vec::from_iter(reads)).await?;
        let lsn = answers
            .iter()
            .map(|answer| answer.lsn)
            .fold(request.lsn, Lsn::min);
        let places = parts.values().flat_map(|(places, _)| places);
        let mut pages = Vec::from_iter(places.zip(answers.into_iter().flat_map(|answer| answer.pages)));
        pages.sort_unstable_by_key(|(place, _)| **place);
        let pages = pages.into_iter().map(|(_, page)| page).collect();
        Ok(Pages { pages, lsn })
    }

    /// Returns the volume's share that has this page, or `None` if every member has it.
    fn share_of(&self, page: &PageKey) -> Option<Share> {
        let narrowest = Share::of(page).filter(|_| self.membership.has_shares())?;
        self.shares.iter().copied().find(|share| share.covers(narrowest))
    }

    /// Finds out which blocks are unchanged. Bit `n` is set if block `first_block + n` is unchanged. It is clear if the
    /// block has changed or nothing is known about it.
    ///
    /// # Errors
    /// See [`PageReader::get_pages`].
    pub async fn get_unchanged(&self, request: UnchangedRequest) -> Result<u128, PageError> {
        let mut answer = read::read(self, request).await;
        while let Some(renewed) = self.renewed_after(&answer) {
            answer = read::read(&renewed, request).await;
            if !renewed.is_outdated() {
                break;
            }
        }
        answer
    }

    /// Whether the holders may have changed since this reader was made. A read of a share then ends after its next failure.
    fn is_outdated(&self) -> bool {
        let current = &self.attachment.borrow().membership;
        current.has_shares() && current.rank() > self.membership.rank()
    }

    /// Returns a reader with the current members, if a read has failed with outdated ones.
    fn renewed_after<T>(&self, answer: &Result<T, PageError>) -> Option<PageReader> {
        let is_due = matches!(answer, Err(PageError::NoAnswer(_))) && self.is_outdated();
        is_due.then(|| self.with_members(&self.attachment().membership).ok())?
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

    /// Returns the indexes of the segments that have this share. What all members have is requested from the voters.
    fn holders(&self, share: Option<Share>) -> Vec<usize> {
        let Some(share) = share else {
            return (0..self.membership.members.len()).collect();
        };
        let members = (0..).zip(self.membership.all_members());
        members
            .filter(|(_, member)| member.share.covers(share))
            .map(|(index, _)| index)
            .collect()
    }

    /// Returns the indexes of the segments that may have held this share before a split. They keep it for readers at older positions than
    /// its new holders have.
    fn former_holders(&self, share: Share) -> Vec<usize> {
        let members = (0..).zip(self.membership.all_members());
        members
            .filter(|(_, member)| member.share.may_have_covered(share))
            .map(|(index, _)| index)
            .collect()
    }

    /// Returns these segments in the order in which a request should try them.
    fn order(&self, holders: &[usize], blocks: usize, now: Instant) -> VecDeque<usize> {
        let ranks = holders
            .iter()
            .map(|&index| self.segments[index].standing.lock().rank(blocks, now));
        let order = choose::order(ranks, rand::random());
        order.into_iter().map(|place| holders[place]).collect()
    }
}
