//! Keeps track of where the members are.
//!
//! Members are looked up at the configured addresses when these change and whenever a stream is lost. A member that
//! still answers at its known address stays there, so a node with two names does not cause moves. The addresses found
//! are sent to every reachable member, because the segments use them to reach each other.

use std::sync::Arc;
use std::time::Duration;

use types::{AzName, Membership, SegmentId};

use super::Shared;
use crate::channel::NodeClient;
use crate::probe::{WaitFor, probe_nodes};

/// How often to check whether members must be looked up.
const INTERVAL: Duration = Duration::from_secs(2);

/// Looks up members until the task is aborted.
pub(super) async fn keep(shared: Arc<Shared>) {
    let mut configured = shared.configured.subscribe();
    let mut sessions_then = shared.sessions();
    loop {
        let change = tokio::time::timeout(INTERVAL, configured.changed()).await;
        let sessions = shared.sessions();
        if change.is_ok() || sessions != sessions_then {
            sessions_then = sessions;
            shared.find_members().await;
        }
    }
}

impl Shared {
    fn sessions(&self) -> Vec<u64> {
        let members = self.members.borrow();
        members
            .links
            .iter()
            .map(|link| link.lane.lock().session)
            .collect()
    }

    async fn find_members(&self) {
        let addresses = self.configured.borrow().clone();
        let transport = &self.transport;
        let nodes: Vec<NodeClient> = addresses
            .iter()
            .filter_map(|address| NodeClient::new(address, transport).ok())
            .collect();
        let reports = probe_nodes(
            &nodes,
            Some(self.attachment().volume),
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
        let known = self.attachment().membership;
        let mut found = located(&known, &answers);
        if found != known {
            found.address_revision = found.address_revision.saturating_add(1);
            self.renew_addresses(&found);
        }
    }

    /// Takes the newer addresses that a segment knows, except for members that have a stream.
    pub(super) fn reconcile_addresses(&self, known: &Membership) {
        let reconciled = {
            let members = self.members.borrow();
            let own = &members.attachment.membership;
            own.reconciled(known, |segment| members.lane(segment).is_greeted)
        };
        self.renew_addresses(&reconciled);
    }

    /// Takes over new addresses. Open streams stay as they are; the next stream to a member uses its new address.
    fn renew_addresses(&self, renewed: &Membership) {
        self.members.send_if_modified(|members| {
            if !members.attachment.membership.learn_addresses(renewed) {
                return false;
            }
            for (member, link) in renewed.all_members().zip(&members.links) {
                // An address reported by a member may be invalid. In that case, keep using the previous one.
                if link.node().address != member.address
                    && let Ok(node) = NodeClient::new(&member.address, &self.transport)
                {
                    *link.node.lock() = node;
                }
            }
            true
        });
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
    for member in known.all_members() {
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
            share: types::Share::WHOLE,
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
