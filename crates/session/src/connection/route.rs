//! Command routing and `MOVED` redirects.
//!
//! Any node serves any slot, by forwarding to the leader if necessary, so a client that is not
//! cluster-aware is never redirected. A connection that has requested the slot map gets `MOVED`
//! when its map is stale.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::command::functions::{is_of_system, libraries_of, sent_to_each_node};
use kontiki_kv::command::keyspace::SwapDb;
use kontiki_kv::command::sort::finds_other_slots;
use kontiki_kv::command::{Parsed, Read, Spread, scripts};
use kontiki_types::{GroupId, NodeId, SLOTS, Slot, key_in};

use super::txn::scatter_gather::Parts;
use crate::connection::cluster::slot_map;
use crate::connection::multi::Watched;
use crate::connection::txn::snapshot_read::SnapshotRead;
use crate::connection::txn::two_phase_commit::CrossGroupTxn;
use crate::connection::{Connection, HeldCommand, Step, error};
use crate::host::{CrossSlot, Host, Redirect, RedisMode};
use crate::routing_table::RoutingTable;
use crate::types::{FIRST_GROUP, Target};

/// A connection's Redis Cluster state, which determines its redirects.
#[derive(Debug, Default)]
pub(crate) struct ClusterState {
    /// Whether this connection has requested the slot map.
    pub(crate) has_asked: bool,
    /// Whether `READONLY` allows a replica to serve its reads.
    pub(crate) is_readonly: bool,
    /// Whether `ASKING` exempts the next command from redirects.
    pub(crate) is_asking: bool,
    /// Slots for which a read has been redirected.
    told: BTreeSet<Slot>,
}

/// Maximum number of redirected slots remembered. All are forgotten when it is reached.
const REDIRECTED_MAX: usize = 1024;

pub(crate) const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

impl Connection {
    /// Routes a data command.
    pub(crate) fn route(&mut self, command: Parsed, host: &dyn Host) -> Step {
        let routing = host.routing_table();
        let command = match routing.admit(command) {
            Ok(command) => command,
            Err(refusal) => return Step::Reply(refusal),
        };
        let command = match routing.is_sharded() && self.sees_only(host).is_some() {
            true => sent_to_each_node(command),
            false => command,
        };
        let is_asking = std::mem::take(&mut self.cluster_state.is_asking);
        let slot = command.slot();
        if let Some(slot) = slot.filter(|_| !is_asking && !is_of_system(&command)) {
            let is_read = matches!(command, Parsed::Read(_));
            if let Some(elsewhere) = self.redirection(slot, is_read, &routing, host) {
                return Step::Reply(elsewhere);
            }
        }
        if !routing.is_sharded() {
            return Step::Hold(HeldCommand::Data(command, Target::Group(FIRST_GROUP)));
        }
        if let Parsed::Write(write) = &command
            && libraries_of(write).is_some()
        {
            let spans = slot.is_none() && !command.keys().is_empty();
            if spans && host.cross_slot() == CrossSlot::Refuse {
                return Step::Reply(error(CROSS_SLOT));
            }
            return Step::Hold(HeldCommand::Joint(Box::new(CrossGroupTxn::of_command(command))));
        }
        if finds_other_slots(&command) && host.cross_slot() == CrossSlot::Allow {
            return Step::Hold(HeldCommand::Joint(Box::new(CrossGroupTxn::of_search(command))));
        }
        if command.data::<SwapDb>().is_some() && host.cross_slot() == CrossSlot::Allow {
            return Step::Hold(HeldCommand::Joint(Box::new(CrossGroupTxn::of_command(command))));
        }
        let is_write = matches!(command, Parsed::Write(_));
        if let Some(slot) = slot {
            if is_write {
                self.writes_to(&routing, slot);
            }
            return Step::Hold(HeldCommand::Data(command, Target::Slot(slot)));
        }
        if let Some(home) = command.data().and_then(scripts::home) {
            return Step::Hold(HeldCommand::Data(command, Target::Slot(home)));
        }
        // The command spans slots. Prefer a snapshot read or a transaction, which are atomic, to
        // scatter-gather.
        if self.can_be_atomic(&command, &routing, host) {
            let snapshot = SnapshotRead::of_command(&command, &routing);
            let is_cut = matches!(command.spread(), Spread::BySlot { .. });
            if let Some(snapshot) = snapshot {
                return Step::Hold(HeldCommand::Moment(Box::new(snapshot)));
            } else if is_cut {
                return Step::Hold(HeldCommand::Joint(Box::new(CrossGroupTxn::of_command(
                    command,
                ))));
            }
        }
        let only = self.sees_only(host);
        let (database, command) = command.of_database();
        let parts = match command.clone() {
            // A keyless command with a constant reply, such as `OBJECT HELP`.
            Parsed::Read(Read::Answer(reply)) => return Step::Reply(reply),
            command => {
                Parts::by_slot(&command).or_else(|| Parts::of_everything(&command, &routing, only))
            }
        };
        match parts.map(|parts| parts.in_database(database)) {
            Some(parts) => {
                if parts.is_write() {
                    self.written.extend(
                        routing
                            .configuration
                            .iter()
                            .flat_map(|known| known.groups().map(|(group, _)| group)),
                    );
                }
                Step::Hold(HeldCommand::Parts(Box::new(parts)))
            }
            None if command.keys().is_empty() || host.cross_slot() == CrossSlot::Refuse => {
                Step::Reply(error(CROSS_SLOT))
            }
            None => Step::Hold(HeldCommand::Joint(Box::new(CrossGroupTxn::of_command(command)))),
        }
    }

    /// Returns whether a multi-slot command can run atomically. It must be split by slot if some
    /// node runs an older release, or its keys would take up too much of an entry.
    fn can_be_atomic(&self, command: &Parsed, routing: &RoutingTable, host: &dyn Host) -> bool {
        const KEY_OVERHEAD_BYTES: usize = 16;
        let mut bytes = 0;
        command.each_key(&mut |key| bytes += key.len() + KEY_OVERHEAD_BYTES);
        host.cross_slot() == CrossSlot::Allow
            && bytes <= self.limits.entry_bytes / 4
            && routing.admit(Parsed::Read(Read::Unsettled {})).is_ok()
    }

    /// Routes an `EXEC`.
    pub(crate) fn route_exec(&mut self, commands: Vec<Parsed>, host: &dyn Host) -> Step {
        let routing = host.routing_table();
        let is_asking = std::mem::take(&mut self.cluster_state.is_asking);
        let mut slots = self.watched.keys().map(|key| Slot::of(key)).collect::<Vec<_>>();
        for command in &commands {
            command.each_key(&mut |key| slots.push(Slot::of(key)));
        }
        slots.sort_unstable();
        slots.dedup();
        let is_sharded = routing.is_sharded();
        let spans = slots.len() > 1 || commands.iter().any(is_whole_keyspace);
        if is_sharded && spans {
            let watched = self.watched.take();
            if commands.iter().any(is_whole_keyspace) || host.cross_slot() == CrossSlot::Refuse {
                return Step::Reply(error(CROSS_SLOT));
            }
            if let Some(snapshot) = SnapshotRead::of_exec(&commands, &watched, &routing) {
                return Step::Hold(HeldCommand::Moment(Box::new(snapshot)));
            }
            return Step::Hold(HeldCommand::Joint(Box::new(CrossGroupTxn::of_write(
                scripts::exec(watched, commands),
            ))));
        }
        let slot = slots.first().copied().filter(|_| !spans);
        if let Some(slot) = slot.filter(|_| !is_asking) {
            let is_read = commands.iter().all(|command| matches!(command, Parsed::Read(_)));
            if let Some(elsewhere) = self.redirection(slot, is_read, &routing, host) {
                self.watched = Watched::default();
                return Step::Reply(elsewhere);
            }
        }
        let is_answered = |command| matches!(command, &Parsed::Read(Read::Answer(_)));
        let needs_state = !slots.is_empty() || !commands.iter().all(is_answered);
        let to = match slot {
            _ if !is_sharded && needs_state => Target::Group(FIRST_GROUP),
            Some(slot) => {
                self.writes_to(&routing, slot);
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
        let keys: Vec<Bytes> = keys.iter().map(|key| key_in(self.database, key).into()).collect();
        let routing = host.routing_table();
        let is_asking = std::mem::take(&mut self.cluster_state.is_asking);
        let mut slots = keys.iter().map(|key| Slot::of(key));
        let first = slots.next().unwrap_or_default();
        let is_one = slots.all(|slot| slot == first);
        if is_one
            && !is_asking
            && let Some(elsewhere) = self.redirection(first, false, &routing, host)
        {
            return Step::Reply(elsewhere);
        }
        let to = match (routing.is_sharded(), is_one) {
            (false, _) => Target::Group(FIRST_GROUP),
            (true, true) => Target::Slot(first),
            (true, false) if host.cross_slot() == CrossSlot::Refuse => {
                return Step::Reply(error(CROSS_SLOT));
            }
            (true, false) => return Step::Hold(HeldCommand::Parts(Box::new(Parts::watch(keys)))),
        };
        Step::Hold(HeldCommand::Watch(keys, to))
    }

    /// Returns the `MOVED` error for a command on `slot`, or `None` if it should be served here.
    ///
    /// A read is redirected only once per slot. Some libraries (ioredis) send reads to replicas,
    /// but send `READONLY` only to nodes that are not a master of anything, and would loop. A
    /// library whose map was merely stale does not come back.
    pub(crate) fn redirection(
        &mut self,
        slot: Slot,
        is_read: bool,
        routing: &RoutingTable,
        host: &dyn Host,
    ) -> Option<Reply> {
        let is_told = match (host.redis_mode(), host.redirect()) {
            (RedisMode::Standalone, _) | (_, Redirect::Never) => false,
            (_, Redirect::Always) => true,
            (RedisMode::Cluster, Redirect::Auto) => routing.is_sharded(),
            (RedisMode::Auto, Redirect::Auto) => {
                self.cluster_state.has_asked && routing.is_sharded()
            }
        };
        if !is_told {
            return None;
        }
        // An unowned slot will get an owner, so the command waits here.
        let group = routing.owner(slot)?;
        let me = host.node_id();
        let place = routing.groups.get(&group);
        let serves = is_read
            && self.cluster_state.is_readonly
            && place.is_some_and(|place| place.nodes.contains(&me));
        // If the leader is unknown or unresponsive, the command waits here for the next one. Some
        // libraries fail when they are redirected to a dead node, or back and forth.
        let leader = routing.leader(group).filter(|leader| *leader != me && !serves)?;
        // Forward the command if the leader has no port of the kind that this client uses.
        let may = |(node, is_alive): &&(_, bool)| *is_alive && self.port.is_there(node);
        let (node, _) = routing.nodes.get(&leader).filter(may)?;
        if is_read {
            if self.cluster_state.told.len() >= REDIRECTED_MAX {
                self.cluster_state.told.clear();
            }
            if !self.cluster_state.told.insert(slot) {
                return None;
            }
        }
        let (address, port) = slot_map::endpoint(node, self.port);
        Some(error(&format!("MOVED {slot} {address}:{port}")))
    }

    /// Records the group that this connection writes to, for `WAIT`.
    fn writes_to(&mut self, routing: &RoutingTable, slot: Slot) {
        if let Some(group) = routing.owner(slot).filter(|group| self.last_written != Some(*group)) {
            self.last_written = Some(group);
            self.written.insert(group);
        }
    }

    /// Returns the number of followers guaranteed to hold every write of this connection: the
    /// minimum over the groups that it has written to.
    pub(crate) fn replicas(&self, host: &dyn Host) -> usize {
        let routing = host.routing_table();
        let Some(known) = &routing.configuration else { return host.replicas_in_quorum() };
        let of = |group: &GroupId| routing.groups.get(group).map(|place| place.nodes.len() / 2);
        let least = if self.written.is_empty() {
            known.groups().filter_map(|(group, _)| of(&group)).min()
        } else {
            self.written.iter().filter_map(of).min()
        };
        least.unwrap_or_else(|| host.replicas_in_quorum())
    }
}

/// Returns whether a command operates on the whole keyspace.
pub(crate) fn is_whole_keyspace(command: &Parsed) -> bool {
    matches!(command.spread(), Spread::Everywhere | Spread::EachGroup)
        || command.data::<SwapDb>().is_some()
}

/// Returns the first slot at or after `from` whose group is led by `node`.
pub(crate) fn first_led(routing: &RoutingTable, node: NodeId, from: Slot) -> Option<Slot> {
    let mut slots = (from.get()..SLOTS).filter_map(Slot::new);
    slots.find(|slot| routing.owner(*slot).and_then(|group| routing.leader(group)) == Some(node))
}
