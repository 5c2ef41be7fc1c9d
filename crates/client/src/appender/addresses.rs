//! Keeps track of where the members are.
//!
//! Members are looked up at the configured addresses when these change and whenever a stream is lost. A member that
//! still answers at its known address stays there, so a node with two names does not cause moves. The addresses found
//! are sent to every reachable member, because the segments use them to reach each other.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use types::{AzName, Membership, SegmentId};

use super::{LaneState, Shared};
use crate::channel::NodeClient;
use crate::probe::{WaitFor, probe_nodes};
use crate::{ConfigError, Transport, join};

/// How often to check whether members must be looked up or sent new addresses.
const INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Addresses {
    transport: Transport,
    configured: watch::Sender<Vec<String>>,
    places: Mutex<Places>,
}

struct Places {
    membership: Membership,
    /// In the order of `membership`.
    nodes: Vec<NodeClient>,
}

impl Addresses {
    pub fn new(membership: Membership, transport: Transport) -> Result<Addresses, ConfigError> {
        let nodes = membership
            .members
            .iter()
            .map(|member| NodeClient::new(&member.address, &transport))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(Addresses {
            transport,
            configured: watch::Sender::default(),
            places: Mutex::new(Places { membership, nodes }),
        })
    }

    pub fn node(&self, index: usize) -> NodeClient {
        self.places.lock().nodes[index].clone()
    }

    pub fn membership(&self) -> Membership {
        self.places.lock().membership.clone()
    }

    /// Sets the addresses at which to look for members from now on.
    pub fn configure(&self, addresses: Vec<String>) {
        self.configured.send_if_modified(|configured| {
            let is_news = *configured != addresses;
            *configured = addresses;
            is_news
        });
    }

    /// Takes over new addresses. Open streams stay as they are; the next stream to a member uses its new address.
    fn renew(&self, membership: Membership) {
        let mut places = self.places.lock();
        for (index, member) in membership.members.iter().enumerate() {
            if places.nodes[index].address == member.address {
                continue;
            }
            // An address reported by a member may be invalid. In that case, keep using the previous one.
            if let Ok(node) = NodeClient::new(&member.address, &self.transport) {
                places.nodes[index] = node;
            }
        }
        places.membership = membership;
    }
}

/// Looks up members and sends them each other's addresses until the task is aborted.
pub(super) async fn keep(shared: Arc<Shared>) {
    let mut configured = shared.addresses.configured.subscribe();
    let mut sessions_then = shared.sessions();
    let mut told = vec![None; sessions_then.len()];
    loop {
        let change = tokio::time::timeout(INTERVAL, configured.changed()).await;
        let sessions = shared.sessions();
        if change.is_ok() || sessions != sessions_then {
            sessions_then = sessions;
            shared.find_members().await;
        }
        shared.send_addresses(&mut told).await;
    }
}

/// The stream and the address revision with which a member last received the addresses.
type Told = Option<(u64, u64)>;

impl Shared {
    fn sessions(&self) -> Vec<u64> {
        self.lanes.iter().map(|lane| lane.lock().session).collect()
    }

    async fn find_members(&self) {
        let addresses = self.addresses.configured.borrow().clone();
        let transport = &self.addresses.transport;
        let nodes: Vec<NodeClient> = addresses
            .iter()
            .filter_map(|address| NodeClient::new(address, transport).ok())
            .collect();
        let reports = probe_nodes(
            &nodes,
            Some(self.attachment.volume),
            &transport.timeouts,
            WaitFor::Most,
        )
        .await;
        let members = reports
            .iter()
            .flat_map(|report| report.segments().iter().map(move |status| (report, status)));
        let answers: Vec<Answer<'_>> = members
            .map(|(report, status)| Answer {
                address: &report.address,
                segment: status.segment,
                az: &status.az,
            })
            .collect();
        let known = self.addresses.membership();
        let mut found = located(&known, &answers);
        if found != known {
            found.address_revision = found.address_revision.saturating_add(1);
            self.addresses.renew(found);
        }
    }

    /// Sends the members' addresses to each member that does not have them yet.
    async fn send_addresses(&self, told: &mut [Told]) {
        let membership = self.addresses.membership();
        let revision = membership.address_revision;
        let answers = self.lanes.iter().enumerate().map(|(index, lane)| {
            let (session, state) = {
                let lane = lane.lock();
                (lane.session, lane.state)
            };
            let is_due = state != LaneState::Connecting && told[index] != Some((session, revision));
            let membership = &membership;
            async move {
                if !is_due {
                    return None;
                }
                let node = self.addresses.node(index);
                let context = self.attachment.context(self.member(index).segment);
                let known = join::change_membership(&node, context, membership, &self.timeouts).await;
                // Without an answer, the member is sent the addresses again.
                Some((index, session, known.ok()?))
            }
        });
        let answers = join_all(answers).await;
        let mut renewed = membership.clone();
        for (index, session, known) in answers.into_iter().flatten() {
            told[index] = Some((session, revision));
            renewed = renewed.reconciled(&known, |segment| self.has_stream(segment));
        }
        if renewed != membership {
            self.addresses.renew(renewed);
        }
    }

    fn has_stream(&self, segment: SegmentId) -> bool {
        self.members_with_lanes()
            .any(|(member, lane)| member.segment == segment && lane.lock().is_greeted)
    }
}

/// A member's answer, and the address that it came from.
struct Answer<'a> {
    address: &'a str,
    segment: SegmentId,
    az: &'a AzName,
}

/// Returns the members at the addresses where they answered. A member that is silent, or still answers at its known
/// address, stays there.
fn located(known: &Membership, answers: &[Answer<'_>]) -> Membership {
    let mut located = known.clone();
    for member in &known.members {
        let of_member = || answers.iter().filter(|answer| answer.segment == member.segment);
        let in_place = of_member().find(|answer| answer.address == member.address);
        if let Some(answer) = in_place.or(of_member().next()) {
            located.found(member.segment, answer.az, answer.address);
        }
    }
    located
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{NodeName, SegmentMember, Way};
    use uuid::Uuid;

    fn segment(index: u128) -> SegmentId {
        SegmentId(Uuid::from_u128(index))
    }

    fn membership(addresses: [&str; 3]) -> Membership {
        let member = |(index, address): (u128, &str)| SegmentMember {
            segment: segment(index),
            node: NodeName(format!("node-{index}")),
            az: AzName("az1".into()),
            address: address.into(),
            way: Way::Stays,
        };
        Membership::first((0..).zip(addresses).map(member).collect())
    }

    /// A node with two names would move back and forth, and every move would be announced to all members.
    #[test]
    fn a_member_moves_only_if_it_does_not_answer_where_it_was() {
        let az = AzName("az1".into());
        let answer = |address, index| Answer {
            address,
            segment: segment(index),
            az: &az,
        };
        let known = membership(["a:1", "b:1", "c:1"]);
        // The first member has two names. The second and the third have swapped addresses.
        let answers = [
            answer("alias:1", 0),
            answer("a:1", 0),
            answer("b:1", 2),
            answer("c:1", 1),
        ];
        let found = located(&known, &answers);
        assert_eq!(found, membership(["a:1", "c:1", "b:1"]));
        assert_eq!(located(&found, &answers), found);
        assert_eq!(
            located(&found, &[answer("alias:1", 0)]),
            membership(["alias:1", "c:1", "b:1"])
        );
    }
}
