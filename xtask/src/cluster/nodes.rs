//! The output of `quorumctl --json node status` for each node.

use std::collections::BTreeSet;

use serde::Deserialize;

/// One row: a segment, a node without one, or an error if the node does not answer.
#[derive(Deserialize, Debug)]
pub struct NodeState {
    address: String,
    error: Option<String>,
    state: Option<String>,
    volume: Option<String>,
}

/// Returns the volume `own` if a node reports it, or else the first one.
pub fn volume_of(nodes: &[NodeState], own: Option<&str>) -> Option<String> {
    let members = nodes
        .iter()
        .filter(|node| node.state.as_deref() != Some("unassigned"));
    let volumes = members.filter_map(|node| node.volume.as_deref());
    volumes
        .min_by_key(|volume| Some(*volume) != own)
        .map(str::to_owned)
}

/// Returns the number of nodes that answer.
pub fn answering(nodes: &[NodeState]) -> usize {
    let rows = nodes.iter().filter(|node| node.error.is_none());
    rows.map(|node| &node.address).collect::<BTreeSet<_>>().len()
}

/// Returns a line with the reason for each node that does not answer.
pub fn missing(nodes: &[NodeState]) -> Vec<String> {
    let line = |node: &NodeState| Some(format!("{}: {}", node.address, node.error.as_ref()?));
    nodes.iter().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_a_problem_still_names_its_volume() {
        let nodes: Vec<NodeState> = serde_json::from_str(
            r#"[{"address":"a:1","is_well":true,"node":"a","volume":null},
                {"address":"b:1","is_well":false,"node":"b","volume":"v1","message":"1 pages cannot be built"},
                {"address":"c:1","is_well":false,"error":"refused"}]"#,
        )
        .unwrap();
        assert_eq!(volume_of(&nodes, None).as_deref(), Some("v1"));
        assert_eq!(missing(&nodes), ["c:1: refused"]);
    }
}
