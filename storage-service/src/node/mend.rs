//! The task that copies pages from a peer if this node cannot build them.
//!
//! A peer serves such a page as it would serve a server: only under the epoch that both nodes have started, and
//! therefore under one history, and as of an LSN that is durable in the quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::v1;
use proto::v1::pages_client::PagesClient;
use quorum::RequestContext;
use types::{Epoch, Lsn, PageKey, RelFork, SegmentMember, SlruKind};
use wal::Page;

use crate::derived::{Derived, UnbuildablePage};
use crate::segment::Segment;
use crate::segment::catch_up::peer_channel;

/// How often to check whether there are pages to mend.
const INTERVAL: Duration = Duration::from_secs(2);
/// How many pages to mend in one round.
const PAGES_PER_ROUND: usize = 256;
const PATIENCE: Duration = Duration::from_secs(5);

/// Runs until the task is aborted.
pub async fn run(segment: Arc<Segment>, derived: Arc<Derived>) {
    loop {
        segment.clock().tick(INTERVAL).await;
        let pages = derived.unbuildable_pages(PAGES_PER_ROUND);
        if pages.is_empty() {
            continue;
        }
        segment.clock().note_activity();
        for (place, pages) in by_place(&pages) {
            mend_place(&segment, &derived, place, pages).await;
        }
    }
}

/// The fork or SLRU whose pages are numbered.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum PageSpace {
    Fork(RelFork),
    Slru(SlruKind),
}

impl PageSpace {
    fn key(self, number: u32) -> PageKey {
        match self {
            PageSpace::Fork(rel) => PageKey::Relation { rel, block: number },
            PageSpace::Slru(kind) => PageKey::Slru { kind, page: number },
        }
    }
}

/// Groups the numbers of pages by place, each with the LSN that a copy must have reached.
fn by_place(pages: &[UnbuildablePage]) -> BTreeMap<PageSpace, Vec<(u32, Lsn)>> {
    let mut places: BTreeMap<PageSpace, Vec<(u32, Lsn)>> = BTreeMap::new();
    for page in pages {
        let (place, number) = match page.key {
            PageKey::Relation { rel, block } => (PageSpace::Fork(rel), block),
            PageKey::Slru { kind, page } => (PageSpace::Slru(kind), page),
        };
        places.entry(place).or_default().push((number, page.changed));
    }
    places
}

/// Asks one peer after another, until every page is mended or no peer is left.
async fn mend_place(
    segment: &Arc<Segment>,
    derived: &Arc<Derived>,
    place: PageSpace,
    mut pages: Vec<(u32, Lsn)>,
) {
    let Some(membership) = segment.membership() else {
        return;
    };
    for peer in quorum::shares::peers(&membership, segment.id()) {
        let is_held = |(number, _): &(u32, Lsn)| peer.share.holds(&place.key(*number));
        let wanted = Vec::from_iter(pages.iter().copied().filter(is_held));
        let Some((at, copies)) = ask(segment, peer, place, &wanted).await else {
            continue;
        };
        let taking = Arc::clone(derived);
        pages.retain(|page| !is_held(page));
        let take = move || take_copies(&taking, place, &wanted, copies, at);
        match tokio::task::spawn_blocking(take).await {
            Ok(left) => pages.extend(left),
            Err(error) => return crate::tasks::resume_panic(error),
        }
        if pages.is_empty() {
            return;
        }
    }
    tracing::warn!(node = %segment.settings().node, ?place, pages = pages.len(), "no peer has a good copy of these pages now");
}

/// Requests pages from a peer. Returns them with the LSN that they are as of. A page is `None` if the peer cannot build
/// it or does not have it.
async fn ask(
    segment: &Segment,
    peer: &SegmentMember,
    place: PageSpace,
    pages: &[(u32, Lsn)],
) -> Option<(Lsn, Vec<Option<Page>>)> {
    let view = *segment.subscribe().borrow();
    let durable = view.vdl.min(view.scl);
    let changed = pages.iter().map(|(_, changed)| *changed).max()?;
    if !view.started.is_some() || changed > durable {
        return None;
    }
    let context = context(segment, peer, view.started)?;
    let (fork, slru) = match place {
        PageSpace::Fork(fork) => (Some(fork.into()), None),
        PageSpace::Slru(kind) => (None, Some(kind as u32)),
    };
    let request = v1::GetPagesRequest {
        context: Some(context.into()),
        lsn: durable.0,
        not_modified_since: changed.0,
        fork,
        blocks: pages.iter().map(|(number, _)| *number).collect(),
        slru,
        accepts_compressed: false,
    };
    let mut client = PagesClient::new(peer_channel(&peer.address, segment.settings().tls.as_ref())?);
    let answer = tokio::time::timeout(PATIENCE, client.get_pages(request)).await;
    let reply = answer.ok()?.ok()?.into_inner();
    if reply.refused.is_some() || reply.pages.len() != pages.len() {
        return None;
    }
    let copy = |page: v1::Page| {
        Page::try_from(&page.page[..])
            .ok()
            .filter(|_| page.error.is_empty())
    };
    Some((Lsn(reply.lsn), reply.pages.into_iter().map(copy).collect()))
}

/// Returns the context of a request to a peer, or `None` if this segment belongs to no volume.
pub(super) fn context(segment: &Segment, peer: &SegmentMember, epoch: Epoch) -> Option<RequestContext> {
    segment.with_machine(|machine| {
        let assignment = machine.meta().assignment.as_ref()?;
        Some(RequestContext {
            volume: assignment.volume,
            epoch,
            membership_version: assignment.membership.version,
            segment: peer.segment,
        })
    })
}

/// Stores the copies. Returns the pages that are still to be mended.
fn take_copies(
    derived: &Derived,
    place: PageSpace,
    wanted: &[(u32, Lsn)],
    copies: Vec<Option<Page>>,
    at: Lsn,
) -> Vec<(u32, Lsn)> {
    let mut left = Vec::new();
    for ((number, changed), copy) in wanted.iter().zip(copies) {
        let key = place.key(*number);
        let taken = copy.map(|copy| derived.take_copy(key, &copy, at));
        match taken {
            Some(Ok(_)) => {}
            Some(Err(error)) => {
                tracing::info!(%key, %at, "cannot use a peer's copy now: {error}");
                left.push((*number, *changed));
            }
            None => left.push((*number, *changed)),
        }
    }
    left
}
