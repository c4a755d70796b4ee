//! Breadth-first state space exploration.

use std::collections::{HashMap, VecDeque};

/// A transition system. Each value is one state.
pub(super) trait System: Clone {
    type Label: Copy;
    /// Describes a transition out of this state.
    fn describe(&self, label: Self::Label) -> String;
    /// Returns the state's fingerprint.
    fn hash(&self) -> u64;
    /// Returns the enabled transitions and their successor states.
    fn next(&self) -> Vec<(Self::Label, Self)>;
    /// Returns a description of the violated invariant, if any.
    fn violation(&self) -> Option<String>;
    /// Returns whether this is a final state, with no work in flight.
    fn is_finished(&self) -> bool;
}

/// The result of an exploration.
#[derive(Debug)]
pub(super) struct Explored {
    pub(super) states: usize,
    pub(super) transitions: usize,
    pub(super) finished: usize,
    /// The violation and its shortest counterexample trace.
    pub(super) violation: Option<(String, Vec<String>)>,
}

/// Explores the states reachable from `initial`, stopping at the first violation. Panics beyond
/// `states_max` states.
pub(super) fn explore<S: System>(initial: &S, states_max: usize) -> Explored {
    let mut ids = HashMap::from([(initial.hash(), 0)]);
    let mut parents: Vec<usize> = vec![0];
    let mut steps: Vec<(u32, u32)> = Vec::new();
    let mut finished: Vec<usize> = Vec::new();
    let mut queue = VecDeque::from([(0, initial.clone())]);
    let mut explored = Explored { states: 0, transitions: 0, finished: 0, violation: None };
    while let Some((id, state)) = queue.pop_front() {
        if let Some(description) = state.violation() {
            explored.violation = Some((description, trace_to(initial, &parents, id)));
            break;
        }
        if state.is_finished() {
            finished.push(id);
        }
        for (_, next) in state.next() {
            let new = ids.len();
            let to = *ids.entry(next.hash()).or_insert(new);
            if to == new {
                assert!(new < states_max, "more than {states_max} states");
                parents.push(id);
                queue.push_back((new, next));
            }
            steps.push((id as u32, to as u32));
        }
    }
    explored.states = ids.len();
    explored.transitions = steps.len();
    explored.finished = finished.len();
    if explored.violation.is_none()
        && let Some(stuck) = first_stuck(ids.len(), &steps, finished)
    {
        let description = "no final state is reachable".to_string();
        explored.violation = Some((description, trace_to(initial, &parents, stuck)));
    }
    explored
}

/// Returns the first state from which no final state is reachable.
fn first_stuck(states: usize, steps: &[(u32, u32)], finished: Vec<usize>) -> Option<usize> {
    let mut predecessors: Vec<Vec<u32>> = vec![Vec::new(); states];
    steps.iter().for_each(|(from, to)| predecessors[*to as usize].push(*from));
    let mut can_finish = vec![false; states];
    finished.iter().for_each(|id| can_finish[*id] = true);
    let mut stack = finished;
    while let Some(id) = stack.pop() {
        for from in predecessors[id].iter().map(|from| *from as usize) {
            if !std::mem::replace(&mut can_finish[from], true) {
                stack.push(from);
            }
        }
    }
    can_finish.iter().position(|can_finish| !can_finish)
}

/// Reconstructs the trace to state `id` from the parent pointers.
fn trace_to<S: System>(initial: &S, parents: &[usize], id: usize) -> Vec<String> {
    let mut ids = vec![id];
    while let Some(id) = ids.last().copied().filter(|id| *id != 0) {
        ids.push(parents[id]);
    }
    ids.reverse();
    // State ids are assigned in exploration order, so a second search reproduces them.
    let mut known = HashMap::from([(initial.hash(), 0)]);
    let mut queue = VecDeque::from([(0, initial.clone())]);
    let mut trace = Vec::new();
    let mut depth = 0;
    while let Some((id, state)) = queue.pop_front() {
        let is_on_path = ids.get(depth) == Some(&id);
        for (label, next) in state.next() {
            let new = known.len();
            let to = *known.entry(next.hash()).or_insert(new);
            if is_on_path && ids.get(depth + 1) == Some(&to) && trace.len() == depth {
                trace.push(state.describe(label));
            }
            if to == new {
                queue.push_back((new, next));
            }
        }
        if is_on_path {
            depth += 1;
            if depth + 1 == ids.len() {
                break;
            }
        }
    }
    trace
}
