//! The dependency graph of a list-append history. An edge leads from a transaction to one that must
//! follow it in every serial order.

use super::graph::find_cycle;
use super::transaction::{Element, Status, Transaction, key_name};
use crate::invariants::{Checked, Violation};

type List = Vec<Option<Element>>;
type Edges = Vec<(u32, u32)>;

pub(super) fn check(transactions: &[Transaction], lists: &[List]) -> Checked {
    let mut edges = Edges::new();
    // The appends that took effect after their list was last read, or never did.
    let mut unobserved = vec![Vec::new(); lists.len()];
    for transaction in transactions {
        for list in check_transaction(transaction, lists)? {
            unobserved[list as usize].push(transaction.id);
        }
    }
    for (list, later) in lists.iter().zip(&unobserved) {
        edges.extend(writers(list).zip(writers(list).skip(1)));
        edges.extend(later.iter().filter_map(|id| Some((writers(list).next_back()?, *id))));
    }
    for Transaction { id, accesses, .. } in transactions {
        for read in accesses.iter().filter(|access| !access.is_append) {
            let Some(length) = read.seen else { continue };
            let (seen, unseen) = lists[read.list as usize].split_at(length as usize);
            edges.extend(writers(seen).next_back().map(|writer| (writer, *id)));
            match writers(unseen).next() {
                Some(writer) => edges.push((*id, writer)),
                None => edges.extend(unobserved[read.list as usize].iter().map(|it| (*id, *it))),
            }
        }
    }
    edges.retain(|(from, to)| from != to);
    add_real_time(transactions, &mut edges);
    let Some(cycle) = find_cycle(edges, transactions.len() as u32) else { return Ok(()) };
    let lines: Vec<_> = cycle.iter().map(|id| transactions[*id as usize].to_string()).collect();
    let message = format!(
        "each of these must precede the next, and the last one the first\n  {}",
        lines.join("\n  ")
    );
    Err(Violation::new("Strict serializability", message))
}

fn writers(elements: &[Option<Element>]) -> impl DoubleEndedIterator<Item = u32> {
    elements.iter().flatten().map(|element| element.transaction)
}

/// Checks a transaction by itself. If it is known to have committed, returns the lists in which its
/// append must follow all known elements.
fn check_transaction(transaction: &Transaction, lists: &[List]) -> Result<Vec<u32>, Violation> {
    let violation = |property, list| {
        Err(Violation::new(property, format!("see {}\n  {transaction}", key_name(list))))
    };
    let (mut lengths, mut unobserved) = (Vec::new(), Vec::new());
    for (element, access) in transaction.steps() {
        let list = &lists[access.list as usize];
        let mut positions = (0..).zip(list).filter(|(_, it)| **it == Some(element));
        let Some(length) = positions.next().map(|(position, _)| position).or(access.seen) else {
            // A gap could be this element.
            unobserved.extend((access.is_append && !list.contains(&None)).then_some(access.list));
            continue;
        };
        if positions.next().is_some() {
            return violation("A write takes effect once", access.list);
        }
        if matches!(transaction.status, Status::Refused { .. }) {
            return violation("A refused write has no effect", access.list);
        }
        let previous = lengths.iter().rfind(|(list, _)| *list == access.list);
        if previous.is_some_and(|(_, left)| *left != length) || unobserved.contains(&access.list) {
            return violation("A transaction is isolated", access.list);
        }
        lengths.push((access.list, length + u32::from(access.is_append)));
    }
    Ok(if lengths.is_empty() { Vec::new() } else { unobserved })
}

/// Orders each transaction after all that were acknowledged before it was sent. A chain of auxiliary
/// nodes, one per acknowledgement, keeps the number of edges linear.
fn add_real_time(transactions: &[Transaction], edges: &mut Edges) {
    let acknowledgement = |transaction: &Transaction| match transaction.status {
        Status::Committed { returned } => Some((returned, transaction.id)),
        Status::Unknown | Status::Refused { .. } => None,
    };
    let mut acknowledgements: Vec<_> = transactions.iter().filter_map(acknowledgement).collect();
    acknowledgements.sort_unstable();
    // Node `first + n` follows the first `n` acknowledgements.
    let first = transactions.len() as u32;
    for (node, (_, id)) in (first + 1..).zip(&acknowledgements) {
        edges.extend([(*id, node), (node - 1, node)]);
    }
    for Transaction { id, invoked, .. } in transactions {
        let earlier = acknowledgements.partition_point(|(returned, _)| returned < invoked);
        edges.push((first + earlier as u32, *id));
    }
}
