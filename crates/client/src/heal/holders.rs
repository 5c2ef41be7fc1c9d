//! Carries out the planner's decisions for the holders of shares.

use quorum::writer::heal::{Cause, HolderDecision, Planner, VolumeView, with_page_members};
use types::{AzName, SegmentId, SegmentMember, Share};

use super::nodes::candidates_for_shares;
use super::task::Task;

impl Task {
    /// Returns the activity, or the problem.
    pub(super) async fn carry_out_for_holders(&mut self, decision: HolderDecision) -> Result<String, String> {
        match decision {
            HolderDecision::Healthy => Ok(String::new()),
            HolderDecision::Wait(waiting) => self.wait(waiting),
            HolderDecision::Replace(due) => self.replace_page_members(due).await,
            HolderDecision::Add(share, zones) => self.add_page_members(share, zones).await,
            HolderDecision::Propose(next, step) => {
                self.note_setbacks(&next);
                self.propose(next, &step)
            }
        }
    }

    /// Tells each member whose store is wider than its share whether it may narrow.
    pub(super) fn permit_narrowing(&self, planner: &Planner, view: &VolumeView) {
        if view.membership.has_shares() {
            self.shared
                .permit_narrowing(view.membership.version, |member, store| {
                    store != member.share && planner.may_narrow(view, store)
                });
        }
    }

    async fn replace_page_members(&mut self, due: Vec<(SegmentId, Cause)>) -> Result<String, String> {
        let (replacements, step) = self.place_all(due).await?;
        let new = replacements.into_iter().map(|(old, new)| (Some(old), new));
        let next = with_page_members(&self.shared.attachment().membership, new.collect());
        self.note_setbacks(&next);
        self.propose(next, &step)
    }

    async fn add_page_members(&mut self, share: Share, zones: Vec<AzName>) -> Result<String, String> {
        let reports = self.nodes.survey(self.split_addresses.clone()).await;
        let current = self.shared.attachment().membership;
        let mut free = candidates_for_shares(&reports);
        free.retain(|candidate| current.all_members().all(|member| member.node != candidate.node));
        let (mut added, mut problems) = (Vec::<SegmentMember>::new(), Vec::new());
        for az in zones {
            let ranked = Vec::from_iter(free.iter().filter(|candidate| candidate.az == az).cloned());
            let placed = match ranked.is_empty() {
                true => Err(format!(
                    "there is no spare node in zone {az}; start one, and add it to the list of nodes"
                )),
                false => self.place(ranked, share, &reports).await,
            };
            match placed {
                Ok(member) => added.push(member),
                Err(problem) => problems.push(format!("cannot add a holder of share {share}: {problem}")),
            }
        }
        if added.is_empty() {
            return Err(problems.join("; "));
        }
        let nodes = Vec::from_iter(added.iter().map(|member| member.node.0.as_str())).join(", ");
        let new = added.into_iter().map(|member| (None, member));
        let next = with_page_members(&self.shared.attachment().membership, new.collect());
        self.propose(next, &format!("copying share {share} to {nodes}"))
    }
}
