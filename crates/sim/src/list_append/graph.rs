//! Cycle detection in a large directed graph, without recursion.

use std::collections::VecDeque;

/// Returns a short cycle, if there is any. Nodes from `auxiliary` upwards add nothing to its
/// length and are left out. They must form no cycle by themselves.
pub(super) fn find_cycle(mut edges: Vec<(u32, u32)>, auxiliary: u32) -> Option<Vec<u32>> {
    let nodes = edges.iter().map(|(from, to)| from.max(to) + 1).max()?;
    edges.sort_unstable();
    let successors = |node: u32| {
        let first = edges.partition_point(|(from, _)| *from < node);
        edges[first..].iter().take_while(move |(from, _)| *from == node).map(|(_, to)| *to)
    };

    // A topological sort leaves only the nodes on or behind a cycle.
    let mut in_degree = vec![0u32; nodes as usize];
    edges.iter().for_each(|(_, to)| in_degree[*to as usize] += 1);
    let mut ready: Vec<_> = (0..nodes).filter(|node| in_degree[*node as usize] == 0).collect();
    while let Some(node) = ready.pop() {
        for next in successors(node) {
            in_degree[next as usize] -= 1;
            ready.extend((in_degree[next as usize] == 0).then_some(next));
        }
    }
    let remains = |node: u32| in_degree[node as usize] > 0;
    let mut start = (0..nodes).find(|node| remains(*node))?;

    // Each of them has a predecessor among them, so a long walk backwards ends on a cycle.
    let mut predecessors = vec![0; nodes as usize];
    for (from, to) in edges.iter().filter(|(from, _)| remains(*from)) {
        predecessors[*to as usize] = *from;
    }
    (0..nodes).for_each(|_| start = predecessors[start as usize]);

    // A breadth-first search finds the shortest cycle through that node.
    let mut parents = vec![None; nodes as usize];
    let mut queue = VecDeque::from([start]);
    while let Some(node) = queue.pop_front().filter(|_| parents[start as usize].is_none()) {
        for next in successors(node) {
            if parents[next as usize].is_none() {
                parents[next as usize] = Some(node);
                if next < auxiliary { queue.push_back(next) } else { queue.push_front(next) }
            }
        }
    }
    let parent = |node: &u32| parents[*node as usize].filter(|parent| *parent != start);
    let mut cycle: Vec<_> = std::iter::successors(Some(start), parent).collect();
    cycle.retain(|node| *node < auxiliary);
    cycle.reverse();
    Some(cycle)
}
