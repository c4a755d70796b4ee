//! A bounded search for the fully connected sets of nodes.

use kontiki_types::NodeId;

/// The most cliques returned. Each broken link can double their number.
const CLIQUES_MAX: usize = 64;

/// Returns cliques that include all maximal ones, up to a limit. Those without the worst connected
/// nodes come first.
pub(super) fn cliques(
    nodes: Vec<NodeId>,
    are_linked: impl Fn(NodeId, NodeId) -> bool,
) -> Vec<Vec<NodeId>> {
    let (mut found, mut stack) = (Vec::new(), vec![nodes]);
    while found.len() < CLIQUES_MAX
        && let Some(nodes) = stack.pop()
    {
        let broken_links = |node| nodes.iter().filter(|other| !are_linked(node, **other)).count();
        let Some((1.., worst)) = nodes.iter().map(|&node| (broken_links(node), node)).max() else {
            found.push(nodes);
            continue;
        };
        // A clique lacks either this node, or all that it cannot reach.
        stack.push(nodes.iter().copied().filter(|node| are_linked(worst, *node)).collect());
        stack.push(nodes.into_iter().filter(|node| *node != worst).collect());
    }
    found
}
