//! The planner, which chooses how a command, an `EXEC` or a native call executes.
//!
//! A plan is a pure function of the request, the routing table and the settings.

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::command::functions::libraries_of;
use kontiki_kv::command::keyspace::SwapDb;
use kontiki_kv::command::scripts::{self, ExecScripts};
use kontiki_kv::command::{Parsed, Read, Spread, Write};
use kontiki_types::{ClusterVersion, NodeId, Slot};

use super::coordinated::CoordinatedTxn;
use super::scatter_gather::ScatterGather;
use super::snapshot_read::SnapshotRead;
use crate::connection::args::{has_key_patterns, is_whole_keyspace};
use crate::connection::cluster::CROSS_SLOT;
use crate::connection::{error, legacy_v2};
use crate::routing_table::RoutingTable;
use crate::types::{FIRST_GROUP, Target};

/// An execution strategy.
#[derive(Debug)]
pub(crate) enum Plan {
    /// A reply that needs no request.
    Reply(Reply),
    /// One request to the group that owns all keys.
    SingleGroup(Parsed, Target),
    /// An atomic read of several groups that writes to no log.
    SnapshotRead(Box<SnapshotRead>),
    /// Independent requests, which are not atomic together.
    Scatter(Box<ScatterGather>),
    /// One write to a leader, which runs two-phase commit if it needs other groups.
    Coordinated(Box<CoordinatedTxn>),
}

/// Everything besides the request that a plan depends on.
pub(crate) struct Planner<'a> {
    pub(crate) routing: &'a RoutingTable,
    /// Whether the setting `cross-slot` allows atomic requests on several slots.
    pub(crate) may_span: bool,
    /// The gateway, if the client is a cluster client, which sees only the groups that it leads.
    pub(crate) node: Option<NodeId>,
    /// The maximum encoded size of a write.
    pub(crate) entry_bytes: usize,
}

impl Planner<'_> {
    /// Plans a command. `slot` is its [`Parsed::slot`].
    pub(crate) fn command(&self, command: Parsed, slot: Option<Slot>) -> Plan {
        let routing = self.routing;
        if !routing.is_sharded() {
            return Plan::SingleGroup(command, Target::Group(FIRST_GROUP));
        }
        if self.may_span && (has_key_patterns(&command) || self.writes_whole_store(&command)) {
            return self.coordinate(CoordinatedTxn::with_dynamic_keys(command, routing));
        }
        let spans = slot.is_none() && !command.keys().is_empty();
        if spans && !self.may_span {
            return self.scatter(command);
        }
        if matches!(&command, Parsed::Write(write) if libraries_of(write).is_some()) {
            return self.coordinate(CoordinatedTxn::from_command(command, routing));
        }
        if let Some(slot) = slot.or_else(|| command.data().and_then(scripts::home)) {
            return Plan::SingleGroup(command, Target::Slot(slot));
        }
        let fits = self.keys_fit_in_entry(&command);
        if !spans || !fits && matches!(command.spread(), Spread::BySlot { .. }) {
            return self.scatter(command);
        }
        let is_small_read = fits && matches!(command, Parsed::Read(_));
        match is_small_read.then(|| SnapshotRead::for_command(&command, routing)).flatten() {
            Some(snapshot) => Plan::SnapshotRead(Box::new(snapshot)),
            None => self.coordinate(CoordinatedTxn::from_command(command, routing).pipelined()),
        }
    }

    /// Plans an `EXEC`. Also returns the slot to which it is confined, if any.
    pub(crate) fn exec(
        &self,
        watched: Vec<(Bytes, u64)>,
        commands: Vec<Parsed>,
    ) -> (Plan, Option<Slot>) {
        let routing = self.routing;
        let constant = |command: &Parsed| match command {
            Parsed::Read(Read::Answer(reply)) => Some(reply.clone()),
            _ => None,
        };
        if watched.is_empty()
            && let Some(replies) = commands.iter().map(constant).collect()
        {
            return (Plan::Reply(Reply::Array(replies)), None);
        }
        let mut slots: Vec<Slot> = watched.iter().map(|(key, _)| Slot::of(key)).collect();
        for command in &commands {
            command.each_key(&mut |key| slots.push(Slot::of(key)));
        }
        slots.dedup();
        // The keys of these commands are known only when they run.
        let has_dynamic_keys = commands.iter().any(|command| {
            is_whole_keyspace(command)
                || routing.is_sharded() && self.may_span && has_key_patterns(command)
        });
        let spans = slots.len() > 1 || has_dynamic_keys;
        let slot = slots.first().copied().filter(|_| !spans);
        let txn = |write| CoordinatedTxn::from_write(write, routing);
        let plan = if let Some(to) = self.single_group((!spans).then(|| slot.unwrap_or_default())) {
            // Only the leader caches whole-keyspace reads, and can limit them by their actual work.
            // Before version 4, the effects of its execution would have to fit in one entry.
            let write =
                match has_dynamic_keys && routing.cluster_version() >= ClusterVersion::FOURTH {
                    true => ExecScripts { watched, commands }.into(),
                    false => scripts::exec(watched, commands),
                };
            // The sources of scripts may have to come from other groups.
            match routing.is_sharded() && scripts::needs_leader(&write) {
                true => self.coordinate(txn(write)),
                false => Plan::SingleGroup(Parsed::Write(write), to),
            }
        } else if !self.may_span {
            Plan::Reply(error(CROSS_SLOT))
        } else if has_dynamic_keys {
            self.coordinate(txn(ExecScripts { watched, commands }.into()))
        } else if let Some(snapshot) = SnapshotRead::for_exec(&commands, &watched, routing) {
            Plan::SnapshotRead(Box::new(snapshot))
        } else {
            self.coordinate(txn(scripts::exec(watched, commands)).pipelined())
        };
        (plan, slot)
    }

    /// Plans a native client's write, which is one request under the client's own request id.
    /// Returns its target, or `None` if the store's leaders cannot coordinate it.
    pub(crate) fn native(&self, write: &Write) -> Option<Target> {
        self.single_group(write.slot()).or_else(|| {
            match CoordinatedTxn::from_write(write.clone(), self.routing).legacy_v2 {
                // Every gateway must choose the same slot, since it stores the completion record.
                None => Some(Target::Slot(write.home_slot())),
                Some(gateway) => gateway.single_owner(self.routing),
            }
        })
    }

    /// Returns the target of a request if one group is sure to own all its keys. `slot` is the
    /// slot that they share, if any.
    pub(crate) fn single_group(&self, slot: Option<Slot>) -> Option<Target> {
        match self.routing.is_sharded() {
            true => slot.map(Target::Slot),
            false => Some(Target::Group(FIRST_GROUP)),
        }
    }

    fn coordinate(&self, txn: CoordinatedTxn) -> Plan {
        match txn.legacy_v2 {
            None => Plan::Coordinated(Box::new(txn)),
            Some(_) => legacy_v2::replan(self, txn),
        }
    }

    /// Splits a command by slot or by group, or rejects it if it must be atomic.
    pub(crate) fn scatter(&self, command: Parsed) -> Plan {
        let (database, command) = command.of_database();
        // A keyless command with a constant reply, such as `OBJECT HELP`.
        if let Parsed::Read(Read::Answer(reply)) = command {
            return Plan::Reply(reply);
        }
        let by_group = || ScatterGather::by_group(&command, self.routing, self.node);
        match ScatterGather::by_slot(&command).or_else(by_group) {
            Some(parts) => Plan::Scatter(Box::new(parts.in_database(database))),
            None => Plan::Reply(error(CROSS_SLOT)),
        }
    }

    fn writes_whole_store(&self, command: &Parsed) -> bool {
        // A cluster client flushes each node in turn, and means that node's groups.
        matches!(command, Parsed::Write(write) if write.covers_keyspace())
            && (self.node.is_none() || command.data::<SwapDb>().is_some())
    }

    /// Returns whether a command's keys leave room in an entry for its read set and locks.
    fn keys_fit_in_entry(&self, command: &Parsed) -> bool {
        const KEY_OVERHEAD_BYTES: usize = 16;
        let mut bytes = 0;
        command.each_key(&mut |key| bytes += key.len() + KEY_OVERHEAD_BYTES);
        bytes <= self.entry_bytes / 4
    }
}
