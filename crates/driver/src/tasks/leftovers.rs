//! The resolution of the transactions that a store has left unfinished at cluster version 2, when
//! gateways coordinated them.
//!
//! The leader of a group with a commit record delivers the decision to all participants, and then
//! deletes the record. The leader of a group with locks queries their coordinator, which fences any
//! later commit, and unlocks them unless they have a record.
//!
//! A leader's scans repeat until nothing is left, so a step that fails is simply dropped.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::command::Write;
use kontiki_commands::command::txn::legacy_v2::{Change, Decided, TxnStep, Unresolved};
use kontiki_commands::{TxnId, WITHDRAWN};
use kontiki_routing::{Response, Target};
use kontiki_types::{GroupId, Slot};
use kontiki_values::Reply;

use crate::context::{Context, Requester};

/// The request in flight for each leftover of the led groups, by ticket.
#[derive(Default)]
pub(crate) struct Leftovers(BTreeMap<u64, Resolution>);

/// The work on one transaction in one group.
struct Resolution {
    group: GroupId,
    id: TxnId,
    /// Whether the request in flight is the query, rather than a step that replies `OK`.
    is_query: bool,
    /// The steps that follow if it succeeds, the last one first.
    steps: Vec<(GroupId, TxnStep)>,
}

impl Leftovers {
    /// Starts to resolve those of a group's leftovers that are not in progress.
    pub(crate) fn resolve(&mut self, context: &mut Context, group: GroupId, found: Unresolved) {
        let decided =
            found.decided.into_iter().map(|(id, it)| (id, delivery(context, group, id, it)));
        let held = found.held.into_iter().map(|(id, lock)| {
            let keys = lock.keys.into_iter().map(|key| (key, None)).collect();
            let unlock = TxnStep::Release { id, keys, record: None };
            let query = TxnStep::Withdraw {
                id,
                coordinator_slot: lock.coordinator_slot,
                deadline: lock.deadline,
            };
            (id, owner(context, lock.coordinator_slot).map(|to| vec![(group, unlock), (to, query)]))
        });
        for (id, steps) in decided.chain(held).collect::<Vec<_>>() {
            let is_new = self.0.values().all(|it| (it.group, it.id) != (group, id));
            if let Some(steps) = steps.filter(|_| is_new) {
                self.send_next(context, Resolution { group, id, is_query: false, steps });
            }
        }
    }

    pub(crate) fn on_answer(&mut self, context: &mut Context, ticket: u64, answer: Response) {
        let (Some(resolution), Response::Reply(reply)) = (self.0.remove(&ticket), answer) else {
            return;
        };
        let has_succeeded =
            if resolution.is_query { rules_out_commit(&reply) } else { reply == Reply::Ok };
        if has_succeeded {
            self.send_next(context, resolution);
        }
    }

    fn send_next(&mut self, context: &mut Context, mut resolution: Resolution) {
        let Some((to, step)) = resolution.steps.pop() else { return };
        resolution.is_query = matches!(step, TxnStep::Withdraw { .. });
        let (write, ticket) = (Write::from(step), context.next_number());
        let request = context.write_once(&write, write.home_slot());
        self.0.insert(ticket, resolution);
        context.request((Requester::Leftovers, ticket), Target::Group(to), request);
    }
}

/// Returns the steps that deliver a commit decision, the last one first. A participant applies its
/// writes as it unlocks their keys.
fn delivery(
    context: &Context,
    coordinator: GroupId,
    id: TxnId,
    Decided { coordinator_slot, keys, mut record }: Decided,
) -> Option<Vec<(GroupId, TxnStep)>> {
    let mut participants: BTreeMap<GroupId, Vec<(Bytes, Change)>> = BTreeMap::new();
    for (key, change) in keys {
        participants.entry(owner(context, Slot::of(&key))?).or_default().push((key, change));
    }
    let mut steps = vec![(coordinator, TxnStep::Forget { id, coordinator_slot })];
    for (participant, keys) in participants {
        // The completion record goes to the participant that owns its slot.
        let owns = |slot| keys.iter().any(|(key, _)| Slot::of(key) == slot);
        let record = record.take_if(|(request_id, _)| owns(request_id.slot));
        steps.push((participant, TxnStep::Release { id, keys, record }));
    }
    Some(steps)
}

fn owner(context: &Context, slot: Slot) -> Option<GroupId> {
    context.routing.configuration.as_ref()?.owner(slot)
}

/// Returns whether the coordinator's reply guarantees that no commit decision will be delivered.
fn rules_out_commit(reply: &Reply) -> bool {
    match reply {
        Reply::Array(parts) => parts.first() == Some(&Reply::Integer(0)),
        reply => *reply == Reply::Integer(WITHDRAWN),
    }
}
