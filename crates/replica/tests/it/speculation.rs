//! Speculative execution on a node that has a replica of every group.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kontiki_commands::command::Parsed;
use kontiki_commands::command::numbers::IncrBy;
use kontiki_commands::command::scripts::Eval;
use kontiki_commands::command::txn::fetch::{Fetch, Fetched};
use kontiki_commands::{Access, Base, Execution, Groups, Interpreter, Speculation, execute_batch};
use kontiki_kv::Machine;
use kontiki_routing::RoutingTable;
use kontiki_types::{GroupId, Index, LogTime, Slot};
use kontiki_values::{MemStore, Reply};

type Machines = BTreeMap<GroupId, Machine<MemStore>>;

/// Executes a batch of `group` against the node's machines.
pub fn execute(
    machines: &mut Machines,
    routing: RoutingTable,
    group: GroupId,
    now: LogTime,
    writes: &[Bytes],
) -> Execution {
    let borrowed = Mutex::new(std::mem::take(machines));
    let base = LocalBase(Arc::new(LocalGroups { machines: borrowed, routing, own: group, now }));
    let execution = execute_batch(&base, &mut IncrementKeys, now, 1 << 20, writes);
    *machines = std::mem::take(&mut base.0.machines.lock().unwrap());
    execution
}

struct LocalGroups {
    machines: Mutex<Machines>,
    routing: RoutingTable,
    own: GroupId,
    now: LogTime,
}

impl LocalGroups {
    fn look(&self, group: GroupId, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        self.machines.lock().unwrap()[&group].inspect_at(self.now, look).is_ok()
    }
}

impl Groups for LocalGroups {
    fn own(&self) -> GroupId {
        self.own
    }

    fn is_sharded(&self) -> bool {
        self.routing.is_sharded()
    }

    fn may_span(&self) -> bool {
        self.is_sharded()
    }

    fn owner(&self, slot: Slot) -> Option<GroupId> {
        self.routing.owner(slot)
    }

    fn all(&self) -> Vec<GroupId> {
        self.routing.owners()
    }

    fn is_remote(&self, _: GroupId) -> bool {
        false
    }

    fn fetch(&self, group: GroupId, fetch: &Fetch) -> Option<Fetched> {
        let mut fetched = None;
        self.look(group, &mut |state, _| fetched = Some(fetch.execute(state)));
        fetched
    }
}

struct LocalBase(Arc<LocalGroups>);

impl Base for LocalBase {
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        self.0.look(self.0.own, look)
    }

    fn groups(&self) -> Option<Arc<dyn Groups>> {
        Some(self.0.clone())
    }
}

/// An interpreter for which every script increments its keys.
struct IncrementKeys;

impl Interpreter for IncrementKeys {
    fn run(&mut self, script: &Eval, speculation: &mut Speculation<'_>) -> Reply {
        let increment = |key: &Bytes| Parsed::Write(IncrBy { key: key.clone(), by: 1 }.into());
        let replies = script.keys.iter().map(|key| speculation.execute_command(&increment(key)));
        Reply::Array(replies.collect())
    }
}
