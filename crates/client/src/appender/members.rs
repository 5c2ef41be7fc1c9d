//! The members to which the appender sends. When the membership changes, the streams of those that stay go on.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quorum::writer::heal::{Condition, MemberView, VolumeView};
use quorum::{QuorumSet, RequestContext};
use tokio::task::AbortHandle;
use types::{Membership, SegmentId, SegmentMember};

use super::lane::Lane;
use super::session::Session;
use super::{LaneState, Shared};
use crate::channel::NodeClient;
use crate::{Attachment, ConfigError, join};

/// How often to check whether a member must be sent the membership again.
const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Members {
    /// With the membership under which the writer counts, and the addresses at which it has found the members.
    pub attachment: Attachment,
    pub quorum: QuorumSet,
    /// In the order of the membership.
    pub links: Vec<Arc<Link>>,
}

/// The connection to one member, and the state of its stream.
pub(super) struct Link {
    pub context: RequestContext,
    pub lane: Mutex<Lane>,
    pub node: Mutex<NodeClient>,
    task: OnceLock<AbortHandle>,
}

impl Members {
    pub fn without_links(attachment: Attachment) -> Members {
        Members {
            quorum: attachment.quorum(),
            attachment,
            links: Vec::new(),
        }
    }

    pub fn link(&self, segment: SegmentId) -> Option<&Arc<Link>> {
        self.links.iter().find(|link| link.segment() == segment)
    }

    pub fn lane(&self, member: SegmentId) -> MutexGuard<'_, Lane> {
        self.link(member).expect("each member has a link").lane.lock()
    }
}

impl Link {
    pub fn segment(&self) -> SegmentId {
        self.context.segment
    }

    pub fn node(&self) -> NodeClient {
        self.node.lock().clone()
    }

    pub fn end(&self) {
        if let Some(task) = self.task.get() {
            task.abort();
        }
        self.lane.lock().close(LaneState::Connecting, "closed".to_owned());
    }
}

impl Shared {
    /// Returns the attachment with the current membership.
    pub fn attachment(&self) -> Attachment {
        self.members.borrow().attachment.clone()
    }

    /// Returns the connection to a member's node.
    pub fn node_of(&self, member: SegmentId) -> Option<NodeClient> {
        self.members.borrow().link(member).map(|link| link.node())
    }

    /// Counts under `membership` from now on, and then proposes it to its members.
    ///
    /// # Errors
    /// A new member's address is invalid. Nothing has changed.
    pub fn count_under(self: &Arc<Shared>, membership: Membership) -> Result<(), ConfigError> {
        let links = self.links_for(&membership)?;
        self.members.send_modify(|members| {
            members.quorum = QuorumSet::of(&membership);
            members.attachment.membership = membership;
            let moved = self.watermarks.lock().set_quorum(members.quorum.clone());
            self.publish_vdl(moved);
            for link in std::mem::replace(&mut members.links, links.clone()) {
                if members.link(link.segment()).is_none() {
                    link.end();
                }
            }
        });
        for link in links {
            link.task.get_or_init(|| {
                let session = Session::new(self.clone(), link.clone());
                let proposing = propose(self.clone(), link.clone());
                let runtime = match self.members.borrow().quorum.contains(link.segment()) {
                    true => tokio::runtime::Handle::current(),
                    false => (self.senders)(),
                };
                runtime
                    .spawn(async {
                        // A task of its own, so that replies do not poll it. It ends with this one.
                        let mut beside = tokio::task::JoinSet::new();
                        beside.spawn(proposing);
                        session.run().await;
                    })
                    .abort_handle()
            });
        }
        Ok(())
    }

    fn links_for(&self, membership: &Membership) -> Result<Vec<Arc<Link>>, ConfigError> {
        let known = self.members.borrow();
        let links = membership
            .all_members()
            .map(|member| match known.link(member.segment) {
                Some(link) => Ok(link.clone()),
                None => Ok(Arc::new(Link {
                    context: known.attachment.context(member.segment),
                    lane: Mutex::new(Lane::new()),
                    node: Mutex::new(NodeClient::new(&member.address, &self.transport)?),
                    task: OnceLock::new(),
                })),
            });
        links.collect()
    }

    /// Returns the members as their streams show them. The reason for a refusal is not known here.
    pub fn view(&self) -> VolumeView {
        let members = self.members.borrow();
        let watermarks = self.watermarks.lock();
        let membership = members.attachment.membership.clone();
        let now = Instant::now();
        let view_of = |(member, link): (&SegmentMember, &Arc<Link>)| {
            let lane = link.lane.lock();
            let condition = match lane.condition(now).0 {
                LaneState::Streaming => Condition::Voting,
                LaneState::Joining | LaneState::CatchingUp => Condition::CatchingUp(lane.scl),
                LaneState::Refusing => Condition::Damaged,
                LaneState::Connecting | LaneState::Stalled | LaneState::Fenced => Condition::Unavailable,
            };
            let view = MemberView {
                condition,
                scl: watermarks.scl(link.segment()),
                indexed: lane.indexed_for(member.share),
                has_membership: lane.membership_version == membership.version,
            };
            (link.segment(), view)
        };
        VolumeView {
            members: membership
                .all_members()
                .zip(&members.links)
                .map(view_of)
                .collect(),
            vdl: watermarks.vdl().max(members.attachment.vdl),
            membership,
        }
    }
}

/// Sends a member the membership when it or its addresses have changed, and after each new stream.
async fn propose(shared: Arc<Shared>, link: Arc<Link>) {
    let mut changes = shared.members.subscribe();
    let mut sent = None;
    loop {
        let _ = tokio::time::timeout(INTERVAL, changes.changed()).await;
        let membership = changes.borrow_and_update().attachment.membership.clone();
        let (session, state) = {
            let lane = link.lane.lock();
            (lane.session, lane.state)
        };
        let due = Some((session, membership.version, membership.address_revision));
        if state == LaneState::Connecting || sent == due {
            continue;
        }
        let timeouts = &shared.transport.timeouts;
        // The member's stream reports failures.
        if let Ok(known) = join::change_membership(&link.node(), link.context, &membership, timeouts).await {
            sent = due;
            link.lane.lock().on_membership(membership.version);
            shared.reconcile_addresses(&known);
        }
    }
}
