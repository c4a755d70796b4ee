//! Command routing: the target of a command, and its execution strategy if it spans slots.

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::command::functions::{libraries_of, mark_broadcast};
use kontiki_kv::command::keyspace::SwapDb;
use kontiki_kv::command::scripts::{self, ExecScripts};
use kontiki_kv::command::sort::finds_other_slots;
use kontiki_kv::command::{Parsed, Read, Spread, Write};
use kontiki_types::{Slot, key_in};

use super::args::is_whole_keyspace;
use super::cluster::CROSS_SLOT;
use super::pipeline::order::OrderScope;
use super::txn::scatter_gather::ScatterGather;
use super::txn::snapshot_read::SnapshotRead;
use super::txn::two_phase_commit::CrossGroupTxn;
use super::{Connection, HeldCommand, Step, error};
use crate::host::{CrossSlot, Host};
use crate::routing_table::RoutingTable;
use crate::types::{FIRST_GROUP, Target};

impl Connection {
    /// Routes a data command.
    pub(crate) fn route(&mut self, command: Parsed, host: &dyn Host) -> Step {
        let routing = host.routing_table();
        let command = match routing.adapt_to_cluster_version(command) {
            Ok(command) => command,
            Err(refusal) => return Step::Reply(refusal),
        };
        let command = match routing.is_sharded() && self.cluster.visible_node(host).is_some() {
            true => mark_broadcast(command),
            false => command,
        };
        let is_asking = self.cluster.take_asking();
        let slot = command.slot();
        let scope = OrderScope::in_slot(&command, slot);
        if let Some(slot) = scope.slot().filter(|_| !is_asking) {
            let is_read = matches!(command, Parsed::Read(_));
            if let Some(moved) = self.cluster.redirect(slot, is_read, &routing, host) {
                return Step::Reply(moved);
            }
        }
        if !routing.is_sharded() {
            return Step::Hold(HeldCommand::Data(command, scope, Target::Group(FIRST_GROUP)));
        }
        if let Parsed::Write(write) = &command
            && libraries_of(write).is_some()
        {
            let spans = slot.is_none() && !command.keys().is_empty();
            if spans && host.cross_slot() == CrossSlot::Refuse {
                return Step::Reply(error(CROSS_SLOT));
            }
            return Step::Hold(HeldCommand::Txn(Box::new(CrossGroupTxn::from_command(command))));
        }
        if finds_other_slots(&command) && host.cross_slot() == CrossSlot::Allow {
            return Step::Hold(HeldCommand::Txn(Box::new(CrossGroupTxn::with_dynamic_keys(
                command,
            ))));
        }
        let has_coordinators = routing.has_coordinators() && host.cross_slot() == CrossSlot::Allow;
        // A cluster client flushes each node in turn, and means that node's groups.
        let is_per_node =
            command.data::<SwapDb>().is_none() && self.cluster.visible_node(host).is_some();
        if matches!(&command, Parsed::Write(write) if write.covers_keyspace())
            && has_coordinators
            && !is_per_node
        {
            return Step::Hold(HeldCommand::Txn(Box::new(CrossGroupTxn::with_dynamic_keys(
                command,
            ))));
        }
        if command.data::<SwapDb>().is_some() && host.cross_slot() == CrossSlot::Allow {
            return Step::Hold(HeldCommand::Txn(Box::new(CrossGroupTxn::from_command(command))));
        }
        let is_write = matches!(command, Parsed::Write(_));
        if let Some(slot) = slot {
            if is_write {
                self.cluster.record_write(&routing, slot);
            }
            return Step::Hold(HeldCommand::Data(command, scope, Target::Slot(slot)));
        }
        if let Parsed::Write(write) = &command
            && has_coordinators
            && !command.keys().is_empty()
            && self.fits_in_entry(&command)
        {
            return self.route_to_coordinator(write.clone(), &routing);
        }
        if let Some(script_slot) = command.data().and_then(scripts::home) {
            return Step::Hold(HeldCommand::Data(command, scope, Target::Slot(script_slot)));
        }
        // The command spans slots. Prefer a snapshot read or a transaction, which are atomic, to
        // scatter-gather.
        if self.can_be_atomic(&command, &routing, host) {
            let snapshot = SnapshotRead::for_command(&command, &routing);
            let is_splittable = matches!(command.spread(), Spread::BySlot { .. });
            if let Some(snapshot) = snapshot {
                return Step::Hold(HeldCommand::SnapshotRead(Box::new(snapshot)));
            } else if is_splittable {
                return Step::Hold(HeldCommand::Txn(Box::new(CrossGroupTxn::from_command(
                    command,
                ))));
            }
        }
        let node = self.cluster.visible_node(host);
        let (database, command) = command.of_database();
        let parts = match command.clone() {
            // A keyless command with a constant reply, such as `OBJECT HELP`.
            Parsed::Read(Read::Answer(reply)) => return Step::Reply(reply),
            command => ScatterGather::by_slot(&command)
                .or_else(|| ScatterGather::by_group(&command, &routing, node)),
        };
        match parts.map(|parts| parts.in_database(database)) {
            Some(parts) => {
                if parts.is_write() {
                    self.cluster.record_writes(
                        routing.configuration.iter().flat_map(|configuration| {
                            configuration.groups().map(|(group, _)| group)
                        }),
                    );
                }
                Step::Hold(HeldCommand::ScatterGather(Box::new(parts)))
            }
            None if command.keys().is_empty() || host.cross_slot() == CrossSlot::Refuse => {
                Step::Reply(error(CROSS_SLOT))
            }
            None => Step::Hold(HeldCommand::Txn(Box::new(CrossGroupTxn::from_command(command)))),
        }
    }

    /// Routes a multi-slot write. It joins the connection's chain if that has the same coordinator.
    fn route_to_coordinator(&mut self, write: Write, routing: &RoutingTable) -> Step {
        self.cluster.record_groups_of(&write, routing);
        let slot = routing.coordinator_slot(&write);
        let chain = self.in_flight.chain_slot();
        let slot =
            chain.filter(|chain| routing.owner(*chain) == routing.owner(slot)).unwrap_or(slot);
        let command = Parsed::Write(write);
        let scope = OrderScope::of(&command);
        Step::Hold(HeldCommand::Data(command, scope, Target::Slot(slot)))
    }

    /// Returns whether a command must be atomic, or its keys leave room in an entry.
    fn fits_in_entry(&self, command: &Parsed) -> bool {
        const KEY_OVERHEAD_BYTES: usize = 16;
        let mut bytes = 0;
        command.each_key(&mut |key| bytes += key.len() + KEY_OVERHEAD_BYTES);
        bytes <= self.limits.entry_bytes / 4 || !matches!(command.spread(), Spread::BySlot { .. })
    }

    /// Returns whether a multi-slot command can run atomically. It must be split by slot if some
    /// node runs an older release, or its keys would take up too much of an entry.
    fn can_be_atomic(&self, command: &Parsed, routing: &RoutingTable, host: &dyn Host) -> bool {
        const KEY_OVERHEAD_BYTES: usize = 16;
        let mut bytes = 0;
        command.each_key(&mut |key| bytes += key.len() + KEY_OVERHEAD_BYTES);
        host.cross_slot() == CrossSlot::Allow
            && bytes <= self.limits.entry_bytes / 4
            && routing.adapt_to_cluster_version(Parsed::Read(Read::Unsettled {})).is_ok()
    }

    /// Routes an `EXEC`.
    pub(crate) fn route_exec(&mut self, commands: Vec<Parsed>, host: &dyn Host) -> Step {
        let routing = host.routing_table();
        let is_asking = self.cluster.take_asking();
        let mut slots = self.multi.watched_keys().map(|key| Slot::of(key)).collect::<Vec<_>>();
        for command in &commands {
            command.each_key(&mut |key| slots.push(Slot::of(key)));
        }
        slots.sort_unstable();
        slots.dedup();
        let is_sharded = routing.is_sharded();
        let has_coordinators = routing.has_coordinators() && host.cross_slot() == CrossSlot::Allow;
        // The keys of these commands are known only when they run.
        let has_dynamic_keys = commands.iter().any(|command| {
            is_whole_keyspace(command) || has_coordinators && finds_other_slots(command)
        });
        let spans = slots.len() > 1 || has_dynamic_keys;
        if is_sharded && spans {
            let watched = self.multi.take_watched();
            if has_dynamic_keys && !has_coordinators || host.cross_slot() == CrossSlot::Refuse {
                return Step::Reply(error(CROSS_SLOT));
            }
            if let Some(snapshot) = SnapshotRead::for_exec(&commands, &watched, &routing) {
                return Step::Hold(HeldCommand::SnapshotRead(Box::new(snapshot)));
            }
            let writes = commands.iter().any(|command| matches!(command, Parsed::Write(_)));
            let write = match has_dynamic_keys {
                true => ExecScripts { watched, commands }.into(),
                false => scripts::exec(watched, commands),
            };
            if has_coordinators && writes && !has_dynamic_keys && libraries_of(&write).is_none() {
                return self.route_to_coordinator(write, &routing);
            }
            return Step::Hold(HeldCommand::Txn(Box::new(CrossGroupTxn::from_write(write))));
        }
        let slot = slots.first().copied().filter(|_| !spans);
        if let Some(slot) = slot.filter(|_| !is_asking) {
            let is_read = commands.iter().all(|command| matches!(command, Parsed::Read(_)));
            if let Some(moved) = self.cluster.redirect(slot, is_read, &routing, host) {
                self.multi.unwatch();
                return Step::Reply(moved);
            }
        }
        let is_answered = |command| matches!(command, &Parsed::Read(Read::Answer(_)));
        let needs_state = !slots.is_empty() || !commands.iter().all(is_answered);
        let to = match slot {
            _ if !is_sharded && needs_state => Target::Group(FIRST_GROUP),
            Some(slot) => {
                self.cluster.record_write(&routing, slot);
                Target::Slot(slot)
            }
            None if needs_state => Target::Slot(
                commands
                    .iter()
                    .find_map(|command| scripts::home(command.data()?))
                    .unwrap_or_default(),
            ),
            // The transaction touches no keys.
            None => {
                let replies = commands.into_iter().filter_map(|command| match command {
                    Parsed::Read(Read::Answer(reply)) => Some(reply),
                    _ => None,
                });
                return Step::Reply(Reply::Array(replies.collect()));
            }
        };
        Step::Hold(HeldCommand::Exec(commands, to))
    }

    /// Routes a `WATCH`.
    pub(crate) fn route_watch(&mut self, keys: &[Bytes], host: &dyn Host) -> Step {
        if let Err(refusal) = keys.iter().try_for_each(|key| kontiki_kv::check_client_key(key)) {
            return Step::Reply(refusal);
        }
        let keys: Vec<Bytes> =
            keys.iter().map(|key| key_in(self.client.database(), key).into()).collect();
        let routing = host.routing_table();
        let is_asking = self.cluster.take_asking();
        let mut slots = keys.iter().map(|key| Slot::of(key));
        let first = slots.next().unwrap_or_default();
        let is_single_slot = slots.all(|slot| slot == first);
        if is_single_slot
            && !is_asking
            && let Some(moved) = self.cluster.redirect(first, false, &routing, host)
        {
            return Step::Reply(moved);
        }
        let to = match (routing.is_sharded(), is_single_slot) {
            (false, _) => Target::Group(FIRST_GROUP),
            (true, true) => Target::Slot(first),
            (true, false) if host.cross_slot() == CrossSlot::Refuse => {
                return Step::Reply(error(CROSS_SLOT));
            }
            (true, false) => {
                return Step::Hold(HeldCommand::ScatterGather(Box::new(ScatterGather::watch(
                    keys,
                ))));
            }
        };
        Step::Hold(HeldCommand::Watch(keys, to))
    }
}
