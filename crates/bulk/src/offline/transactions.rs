//! Offline two-phase commit recovery.
//!
//! A coordinator logs a commit only after all prepares are committed, and forgets it only after all
//! resolutions are. If each group has all its committed entries, a prepared transaction has thus
//! committed exactly if its commit record exists. Aborting takes no step: neither a prepare nor a
//! staged chunk changes a key.
//!
//! A group without a majority may lack any of these entries. The logs then serve as further
//! evidence, and the transactions that remain undecided are reported.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::txn::locks::LockSet;
use kontiki_commands::command::txn::protocol::{Control, InDoubt, Part, Payload, Step};
use kontiki_commands::command::{Read, Write};
use kontiki_commands::{Body, Proposal, TxnId};
use kontiki_kv::QueryAnswer;
use kontiki_raft::EntryData;
use kontiki_types::{CollectBTree, GroupId, Slot, split_key};
use kontiki_values::{Reply, Store};

use super::legacy_v2;
use super::replay::ReplayedGroup;

/// The result of the recovery.
#[derive(Debug, Default)]
pub(super) struct Resolution {
    /// The committed transactions that a participant had yet to apply.
    pub(super) completed: BTreeSet<TxnId>,
    /// A description of each part of a transaction that may be missing.
    pub(super) in_doubt: Vec<String>,
}

/// The transaction steps in the logs.
#[derive(Default)]
struct LoggedSteps {
    /// The locks of each prepare.
    locks: BTreeMap<(GroupId, TxnId), LockSet>,
    /// The decisions that each participant has applied.
    resolved: BTreeSet<(GroupId, TxnId)>,
    /// The transactions with a step that can only follow a commit.
    committed: BTreeSet<TxnId>,
}

/// Applies the prepared parts of all committed transactions. An error names the failing group.
pub(super) fn resolve<S: Store>(
    groups: &mut BTreeMap<GroupId, ReplayedGroup<S>>,
    owners: &BTreeMap<Slot, GroupId>,
) -> Result<Resolution, (GroupId, String)> {
    let (mut unfinished, mut steps) = (BTreeMap::new(), LoggedSteps::default());
    let mut version_2 = legacy_v2::Unfinished::default();
    for (&id, group) in groups.iter() {
        let query = |read| query(group, &read).map_err(|error| (id, error));
        let in_doubt = decode_field::<InDoubt>(&query(Read::InDoubt {})?);
        unfinished.insert(id, in_doubt.map_err(|error| (id, error.to_string()))?);
        version_2.add(id, &query(Read::Unresolved {})?).map_err(|error| (id, error.to_string()))?;
        steps.scan(id, group);
    }
    let records = || unfinished.values().flat_map(|it| &it.committed);
    steps.committed.extend(records().map(|record| record.txn.id));
    let complete: BTreeSet<GroupId> =
        groups.iter().filter(|(_, group)| group.has_majority).map(|(id, _)| *id).collect_btree();
    let is_complete = |slot: Slot| owners.get(&slot).is_some_and(|it| complete.contains(it));

    // Finish each participant's prepared transactions. Their locks are disjoint, so any order works.
    let mut resolution = Resolution::default();
    for (&id, group) in groups.iter_mut() {
        let prepared = unfinished[&id].prepared.iter().map(|(txn, _)| {
            let step = Step::Resolve { id: txn.id, is_committed: true };
            let keys = match steps.locks.get(&(id, txn.id)) {
                Some(LockSet::Keys(keys)) => list_keys(keys),
                _ => "any of its keys".to_owned(),
            };
            (
                txn.id,
                txn.coordinator_slot,
                keys,
                steps.committed.contains(&txn.id).then(|| step.into()),
            )
        });
        let held = version_2.prepared_in(id).map(|(txn, coordinator_slot, keys, commit)| {
            (txn, coordinator_slot, list_keys(keys), commit)
        });
        for (txn, coordinator_slot, keys, commit) in prepared.chain(held) {
            if let Some(commit) = commit {
                group.execute(&commit).map_err(|error| (id, error))?;
                steps.resolved.insert((id, txn));
                resolution.completed.insert(txn);
            } else if !group.has_majority || !is_complete(coordinator_slot) {
                let text = format!("group {id} rolls back a transaction that may have committed");
                resolution.in_doubt.push(format!("{text}, on {keys}"));
            }
        }
    }

    // Report the commits of which a participant has no trace.
    let may_lack =
        |id: GroupId, txn| !complete.contains(&id) && !steps.resolved.contains(&(id, txn));
    for record in records() {
        for id in record.participants.iter().filter(|id| may_lack(**id, record.txn.id)) {
            resolution.in_doubt.push(format!(
                "group {id} may lack its part of a transaction that committed in slot {}",
                record.txn.coordinator_slot.get()
            ));
        }
    }
    for (txn, written) in version_2.committed() {
        let is_missing =
            |key: &&Bytes| owners.get(&Slot::of(key)).is_none_or(|id| may_lack(*id, txn));
        let keys = list_keys(written.filter(is_missing));
        if !keys.is_empty() {
            resolution
                .in_doubt
                .push(format!("a committed transaction may lack its writes to {keys}"));
        }
    }
    Ok(resolution)
}

/// Returns the encoded reply to a query for unfinished transactions.
fn query<S: Store>(group: &ReplayedGroup<S>, read: &Read) -> Result<Bytes, String> {
    match group.machine.query(read, group.machine.log_time()) {
        Ok(QueryAnswer::Reply(Reply::Bulk(bytes))) => Ok(bytes),
        other => Err(format!("cannot list the transactions: {other:?}")),
    }
}

impl LoggedSteps {
    fn scan<S>(&mut self, id: GroupId, group: &ReplayedGroup<S>) {
        let writes = group.log.entries.iter().filter_map(|entry| {
            let EntryData::Command(payload) = &entry.data else { return None };
            let Body::Write(request) = Proposal::decode(payload).ok()?.body else { return None };
            Write::decode(&request.command).ok()
        });
        for write in writes {
            match write {
                Write::Txn { step } => match *step {
                    Step::Stage { .. } => {}
                    Step::Prepare { txn, locks, part, .. }
                    | Step::Execute { txn, locks, part, .. } => {
                        drop(self.locks.insert((id, txn.id), with_names(locks, &part)))
                    }
                    Step::Resolve { id: txn, is_committed } => {
                        self.locks.remove(&(id, txn));
                        self.resolved.insert((id, txn));
                        self.committed.extend(is_committed.then_some(txn));
                    }
                },
                write => match Control::of(&write) {
                    Some(Control::Forget { id: txn, .. }) => self.committed.extend([txn]),
                    _ => self.resolved.extend(legacy_v2::resolved_by(&write).map(|txn| (id, txn))),
                },
            }
        }
    }
}

/// Replaces hashed locks by the keys that the part names, unless it is staged.
fn with_names(locks: LockSet, part: &Payload) -> LockSet {
    let is_readable = matches!(locks, LockSet::Hashes(_)) && part.staged == 0;
    let Some(Ok(Part { writes, .. })) = is_readable.then(|| decode_field(&part.tail)) else {
        return locks;
    };
    let mut keys = LockSet::default();
    writes.iter().for_each(|(_, write)| write.each_key(&mut |key| keys.insert(key)));
    keys
}

fn list_keys<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> String {
    let names = keys.into_iter().map(|key| match split_key(key) {
        (0, name) => format!("\"{}\"", name.escape_ascii()),
        (database, name) => format!("\"{}\" (database {database})", name.escape_ascii()),
    });
    names.collect::<Vec<_>>().join(", ")
}
