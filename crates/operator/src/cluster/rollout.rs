//! Decides which storage node to replace next.
//!
//! Invariant: a node that works is stopped only while all nodes but absent spares vote, for every volume, and every share has its three zones.

/// A storage node and its pod.
#[derive(Clone, Debug)]
pub struct Node {
    pub name: String,
    /// Whether it has a pod of an earlier template that is not being deleted.
    pub is_outdated: bool,
    /// Whether both the kubelet and the operator find that it does not work.
    pub is_down: bool,
    /// Whether the persistent volume of its claim no longer exists.
    pub is_claim_lost: bool,
    /// Whether it does not answer, and no volume has a member on it.
    pub is_absent_spare: bool,
    /// The reason why it does not fully vote.
    pub problem: Option<String>,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Step<'a> {
    Done,
    Wait {
        node: &'a str,
        problem: &'a str,
    },
    /// Replace a working pod, if the disruption budget permits it.
    Evict(&'a str),
    /// Replace a pod that does not work.
    Delete(&'a str),
    /// Start a node again on an empty volume.
    DeleteClaim(&'a str),
}

/// How many nodes may be missing from a write quorum.
pub const MAX_MISSING: usize = 2;

pub fn next_step(nodes: &[Node]) -> Step<'_> {
    let counted = || {
        nodes
            .iter()
            .filter(|node| !node.is_absent_spare || node.is_outdated)
    };
    let troubled = Vec::from_iter(counted().filter(|node| node.problem.is_some()));
    // Without a quorum nothing would heal, and an administrator may be binding the volumes again.
    if troubled.len() <= MAX_MISSING
        && let Some(node) = nodes.iter().find(|node| node.is_down && node.is_claim_lost)
    {
        return Step::DeleteClaim(&node.name);
    }
    // This undoes a template that does not start. If an updated node is down, the new template may be the bad one.
    let down = Vec::from_iter(counted().filter(|node| node.is_down));
    if let Some(node) = down.first()
        && down.iter().all(|node| node.is_outdated)
    {
        return Step::Delete(&node.name);
    }
    for node in down.into_iter().chain(troubled) {
        if let Some(problem) = &node.problem {
            return Step::Wait {
                node: &node.name,
                problem,
            };
        }
    }
    nodes
        .iter()
        .find(|node| node.is_outdated)
        .map_or(Step::Done, |node| Step::Evict(&node.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for each node: it votes, is behind, is down, has lost its claim, or is an absent spare. Capitals are up to date.
    fn nodes(letters: &str) -> Vec<Node> {
        let node = |(index, letter): (usize, char)| Node {
            name: index.to_string(),
            is_outdated: letter.is_lowercase(),
            is_down: "dDlLsS".contains(letter),
            is_absent_spare: "sS".contains(letter),
            is_claim_lost: "lL".contains(letter),
            problem: (!"vV".contains(letter)).then(String::new),
        };
        letters.char_indices().map(node).collect()
    }

    fn wait(node: &str) -> Step<'_> {
        Step::Wait { node, problem: "" }
    }

    #[test]
    fn a_working_node_is_replaced_only_while_all_vote() {
        assert_eq!(next_step(&nodes("vvvvvv")), Step::Evict("0"));
        assert_eq!(next_step(&nodes("Dvvvvv")), wait("0"));
        assert_eq!(next_step(&nodes("Bvvvvv")), wait("0"));
        assert_eq!(next_step(&nodes("Vvvvbv")), wait("4"));
        assert_eq!(next_step(&nodes("Vvvvvv")), Step::Evict("1"));
        assert_eq!(next_step(&nodes("VVVVVB")), wait("5"));
        assert_eq!(next_step(&nodes("VVVVVV")), Step::Done);
        assert_eq!(next_step(&nodes("VvvvvvSSS")), Step::Evict("1"));
        assert_eq!(next_step(&nodes("VVVVVVSSs")), Step::Delete("8"));
    }

    #[test]
    fn a_bad_template_reaches_one_node_and_can_be_undone() {
        assert_eq!(next_step(&nodes("Dddddd")), wait("0"));
        assert_eq!(next_step(&nodes("dVVVVV")), Step::Delete("0"));
        assert_eq!(next_step(&nodes("Bddddd")), Step::Delete("1"));
    }

    #[test]
    fn a_lost_claim_is_replaced_only_if_the_others_can_heal_it() {
        assert_eq!(next_step(&nodes("VVLDVV")), Step::DeleteClaim("2"));
        assert_eq!(next_step(&nodes("VVLLLV")), wait("2"));
    }
}
