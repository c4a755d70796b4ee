//! The check for blocked clients, which Redis serves between two commands of a pipeline.
//!
//! A run that pushes to a key and then uses it would overtake them. Ending every run there would cost
//! `LPUSH` and `LTRIM` a consensus round per pair, so the gateway first asks the key's leader. A client
//! that blocks after the answer is concurrent with the run.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::command::dump::Restore;
use kontiki_commands::command::run::AwaitedKeys;
use kontiki_commands::command::{Parsed, QueueUse, Write, scripts};
use kontiki_routing::{RequestBody, Response, RoutingTable, Target};
use kontiki_types::{GroupId, Slot};
use kontiki_values::Reply;

use crate::connection::data_command::{DataCommand, transaction};

/// A check in flight.
#[derive(Debug)]
pub(crate) struct WaiterCheck {
    /// For each key of each request, the position of the first command that uses it after a push.
    positions: Vec<Vec<usize>>,
    end: Option<usize>,
}

/// A run's use of a key so far.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum KeyUse {
    /// A script may have pushed to it.
    MaybePushed,
    Pushed,
    /// Already part of the check.
    Checked,
}

impl WaiterCheck {
    /// Returns the check of a run with its requests, or `None` if the run needs none.
    pub(crate) fn new<'a>(
        commands: impl Iterator<Item = &'a DataCommand>,
        routing: &RoutingTable,
    ) -> Option<(Self, Vec<(Target, RequestBody)>)> {
        let mut uses: BTreeMap<&Bytes, KeyUse> = BTreeMap::new();
        let mut checked: BTreeMap<GroupId, (Vec<Bytes>, Vec<usize>)> = BTreeMap::new();
        let mut has_script = false;
        let may_push =
            |it: &DataCommand| matches!(&it.command, Parsed::Write(write) if write.may_push());
        let commands = commands.enumerate().skip_while(|(_, waiting)| !may_push(waiting));
        for (position, DataCommand { command, .. }) in commands {
            // Scripts on one key are usually all producers, and must keep their batching.
            let is_script = matches!(command, Parsed::Write(write) if scripts::needs_leader(write));
            if let (Parsed::Write(write), true) = (command, has_script && !is_script) {
                // A script may also push to keys that it has not declared.
                write.each_queue_use(&mut |key, queue_use| {
                    if queue_use == QueueUse::Take {
                        uses.entry(key).or_insert(KeyUse::MaybePushed);
                    }
                });
            }
            has_script |= is_script;
            if !uses.is_empty() {
                each_taken_key(command, &mut |key| {
                    if let Some(key_use) = uses.get_mut(key)
                        && (*key_use == KeyUse::Pushed
                            || *key_use == KeyUse::MaybePushed && !is_script)
                        && let Some(group) = routing.owner(Slot::of(key))
                    {
                        *key_use = KeyUse::Checked;
                        let (keys, positions) = checked.entry(group).or_default();
                        keys.push(key.clone());
                        positions.push(position);
                    }
                });
            }
            each_pushed_key(command, &mut |key, key_use| {
                uses.entry(key).and_modify(|known| *known = key_use.max(*known)).or_insert(key_use);
            });
        }
        let requests = checked.into_iter().map(|(group, (keys, positions))| {
            (positions, (Target::Group(group), RequestBody::Read(AwaitedKeys { keys }.into())))
        });
        let (positions, bodies): (Vec<_>, Vec<_>) = requests.unzip();
        (!bodies.is_empty()).then_some((Self { positions, end: None }, bodies))
    }

    /// Records the answer to a request. Without a leader, there is no wait queue.
    pub(crate) fn accept(&mut self, index: usize, answer: &Response) {
        let Response::Reply(Reply::Array(awaited)) = answer else { return };
        let keys = self.positions[index].iter().zip(awaited);
        let ends =
            keys.filter(|(_, it)| **it == Reply::Boolean(true)).map(|(position, _)| *position);
        self.end = ends.chain(self.end).min();
    }

    /// Returns the position before which the run must end, if any.
    pub(crate) fn end(&self) -> Option<usize> {
        self.end
    }
}

fn each_taken_key<'a>(command: &'a Parsed, visit: &mut dyn FnMut(&'a Bytes)) {
    let Parsed::Write(write) = command else { return command.each_key(visit) };
    write.each_queue_use(&mut |key, queue_use| {
        if queue_use != QueueUse::Push {
            visit(key);
        }
    });
}

fn each_pushed_key<'a>(command: &'a Parsed, visit: &mut dyn FnMut(&'a Bytes, KeyUse)) {
    let Parsed::Write(write) = command else { return };
    if let Some(commands) = transaction(write) {
        return commands.iter().for_each(|command| each_pushed_key(command, visit));
    }
    if scripts::needs_leader(write) {
        return write.each_key(&mut |key| visit(key, KeyUse::MaybePushed));
    }
    // Unlike `SET`, these can put a whole collection in place.
    let stores =
        matches!(write, Write::Data(it) if it.is_long()) || write.data::<Restore>().is_some();
    write.each_queue_use(&mut |key, queue_use| {
        if queue_use == QueueUse::Push || queue_use == QueueUse::Replace && stores {
            visit(key, KeyUse::Pushed);
        }
    });
}
