//! Resolves a node name or ID prefix.

use crate::error::{ApiError, clipped, codes};
use crate::node::{NodeRef, NodeState, NodeView};

/// Finds a node by name, or else by ID prefix. Alive and suspect nodes take precedence over those that have left or are
/// dead.
pub fn choose_node(text: &str, nodes: &[NodeView]) -> Result<NodeRef, ApiError> {
    let is_reachable =
        |node: &&NodeView| matches!(node.state, NodeState::Alive | NodeState::Suspect);
    let reachable = nodes.iter().filter(is_reachable).map(NodeView::reference);
    match resolve_node(text, reachable) {
        Err(error) if error.code == codes::NOT_FOUND => {
            resolve_node(text, nodes.iter().map(NodeView::reference))
        }
        found => found,
    }
}

/// Finds a node in `known` by name, or else by ID prefix.
pub fn resolve_node(
    text: &str,
    known: impl IntoIterator<Item = NodeRef>,
) -> Result<NodeRef, ApiError> {
    let lower = text.to_ascii_lowercase();
    let known: Vec<NodeRef> = known.into_iter().collect();
    let mut found: Vec<&NodeRef> = known.iter().filter(|node| node.name == text).collect();
    if found.is_empty() && !text.is_empty() {
        found = known
            .iter()
            .filter(|node| node.id.starts_with(&lower))
            .collect();
    }
    match found[..] {
        [] => {
            Err(ApiError::not_found("node", text).with_remedy("list nodes with `starling nodes`"))
        }
        [node] => Ok(node.clone()),
        _ => Err(ambiguous(
            &format!("{} nodes match `{}`", found.len(), clipped(text)),
            "use a unique ID prefix",
            found.iter().map(|node| node.id.clone()),
        )),
    }
}

pub fn ambiguous(message: &str, remedy: &str, found: impl Iterator<Item = String>) -> ApiError {
    let error = ApiError::new(codes::AMBIGUOUS, message).with_remedy(remedy);
    found
        .take(5)
        .fold(error, |error, id| error.with_detail(None, id))
}
