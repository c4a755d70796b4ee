//! Command routing: redirects a command, or hands it to the [planner](super::txn::plan).

use bytes::Bytes;
use kontiki_kv::command::functions::mark_broadcast;
use kontiki_kv::command::{Parsed, scripts};
use kontiki_types::{Slot, key_in};

use super::cluster::CROSS_SLOT;
use super::pipeline::order::OrderScope;
use super::txn::plan::{Plan, Planner};
use super::txn::scatter_gather::ScatterGather;
use super::{Connection, HeldCommand, Step, error};
use crate::host::{CrossSlot, Host};
use crate::routing_table::RoutingTable;
use crate::types::Target;

impl Connection {
    /// Routes a data command.
    pub(crate) fn route(&mut self, command: Parsed, host: &dyn Host) -> Step {
        let routing = host.routing_table();
        let command = match routing.adapt_to_cluster_version(command) {
            Ok(command) => command,
            Err(refusal) => return Step::Reply(refusal),
        };
        let planner = self.planner(&routing, host);
        let command = if planner.node.is_some() { mark_broadcast(command) } else { command };
        let (slot, is_read) = (command.slot(), matches!(command, Parsed::Read(_)));
        if self.forms_runs() && self.may_join_run((&command, slot), &routing, host) {
            let moved = self.redirect(slot, is_read, &routing, host);
            return moved.unwrap_or(Step::Hold(HeldCommand::Pipelined(command, slot)));
        }
        let scope = OrderScope::in_slot(&command, slot);
        if let Some(moved) = self.redirect(scope.slot(), is_read, &routing, host) {
            return moved;
        }
        self.follow(planner.command(command, slot), scope, &routing)
    }

    /// Routes an `EXEC`.
    pub(crate) fn route_exec(&mut self, commands: Vec<Parsed>, host: &dyn Host) -> Step {
        let routing = host.routing_table();
        let is_read = commands.iter().all(|command| matches!(command, Parsed::Read(_)));
        let watched = self.multi.take_watched();
        // Later commands must not take effect before the messages that the gateway publishes.
        let publishes = self.last_deferred == Some(self.queue.next_ticket());
        let pipelined = (self.forms_runs() && watched.is_empty() && !publishes)
            .then(|| Parsed::Write(scripts::exec(Vec::new(), commands.clone())));
        let (plan, slot) = self.planner(&routing, host).exec(watched, commands);
        if let Some(moved) = self.redirect(slot, is_read, &routing, host) {
            return moved;
        }
        match pipelined.filter(|exec| self.may_join_run((exec, slot), &routing, host)) {
            Some(exec) => Step::Hold(HeldCommand::Pipelined(exec, slot)),
            None => self.follow_exec(plan, slot, &routing),
        }
    }

    /// Like [`Connection::follow`], for an `EXEC`.
    pub(crate) fn follow_exec(
        &mut self,
        plan: Plan,
        slot: Option<Slot>,
        routing: &RoutingTable,
    ) -> Step {
        match plan {
            Plan::SingleGroup(Parsed::Write(write), to) => {
                slot.into_iter().for_each(|slot| self.cluster.record_write(routing, slot));
                Step::Hold(HeldCommand::Exec(write, to))
            }
            plan => self.follow(plan, OrderScope::Wide, routing),
        }
    }

    /// Routes a `WATCH`.
    pub(crate) fn route_watch(&mut self, keys: &[Bytes], host: &dyn Host) -> Step {
        if let Err(refusal) = keys.iter().try_for_each(|key| kontiki_kv::check_client_key(key)) {
            return Step::Reply(refusal);
        }
        let keys: Vec<Bytes> =
            keys.iter().map(|key| key_in(self.client.database(), key).into()).collect();
        let routing = host.routing_table();
        let mut slots = keys.iter().map(|key| Slot::of(key));
        let slot = slots.next().filter(|first| slots.all(|slot| slot == *first));
        if let Some(moved) = self.redirect(slot, false, &routing, host) {
            return moved;
        }
        let planner = self.planner(&routing, host);
        match planner.single_group(slot) {
            None if !planner.may_span => Step::Reply(error(CROSS_SLOT)),
            to => Step::Hold(HeldCommand::ScatterGather(Box::new(ScatterGather::watch(keys, to)))),
        }
    }

    pub(crate) fn planner<'a>(&self, routing: &'a RoutingTable, host: &dyn Host) -> Planner<'a> {
        Planner {
            routing,
            may_span: host.cross_slot() == CrossSlot::Allow,
            node: routing.is_sharded().then(|| self.cluster.visible_node(host)).flatten(),
            entry_bytes: self.limits.entry_bytes,
        }
    }

    /// Returns `MOVED` if the client should send its request on `slot` elsewhere. Consumes `ASKING`.
    fn redirect(
        &mut self,
        slot: Option<Slot>,
        is_read: bool,
        routing: &RoutingTable,
        host: &dyn Host,
    ) -> Option<Step> {
        if self.cluster.take_asking() {
            return None;
        }
        self.cluster.redirect(slot?, is_read, routing, host).map(Step::Reply)
    }

    /// Converts a plan into the command to submit, and records the groups that it writes for `WAIT`.
    pub(crate) fn follow(&mut self, plan: Plan, scope: OrderScope, routing: &RoutingTable) -> Step {
        Step::Hold(match plan {
            Plan::Reply(reply) => return Step::Reply(reply),
            Plan::SingleGroup(command, to) => {
                if let (Parsed::Write(_), Target::Slot(slot)) = (&command, to) {
                    self.cluster.record_write(routing, slot);
                }
                HeldCommand::Data(command, scope, to)
            }
            Plan::SnapshotRead(snapshot) => HeldCommand::SnapshotRead(snapshot),
            Plan::Scatter(parts) => {
                if parts.is_write() {
                    self.cluster.record_writes(routing.owners());
                }
                HeldCommand::ScatterGather(parts)
            }
            Plan::Coordinated(txn) if txn.is_pipelined => {
                self.cluster.record_groups_of(&txn.write, routing);
                // Join the connection's chain if that has the same coordinator.
                let is_shared =
                    |chain: &Slot| routing.owner(*chain) == routing.owner(txn.record_slot);
                let slot = self.in_flight.chain_slot().filter(is_shared).unwrap_or(txn.record_slot);
                HeldCommand::Data(Parsed::Write(txn.write), scope, Target::Slot(slot))
            }
            Plan::Coordinated(txn) => HeldCommand::Txn(txn),
        })
    }
}
