//! Command routing: redirects a command, or prepares it for a backlog.

use bytes::Bytes;
use kontiki_commands::command::functions::{accesses_system_key, mark_broadcast};
use kontiki_commands::command::{Parsed, scripts};
use kontiki_routing::RoutingTable;
use kontiki_types::{Slot, key_in};
use kontiki_values::Reply;

use crate::connection::Connection;
use crate::connection::cluster::CROSS_SLOT;
use crate::connection::operation::scatter_gather::ScatterGather;
use crate::connection::plan::{Plan, RequestPlanner};
use crate::connection::reply::errors::error;
use crate::connection::step::{Continuation, DispatchStep};
use crate::host::{Host, PipelineOrder};

impl Connection {
    /// Routes a data command.
    pub(crate) fn route(&mut self, command: Parsed, host: &dyn Host) -> DispatchStep {
        let routing = host.routing_table();
        let command = routing.adapt_to_cluster_version(command);
        let planner = self.planner(&routing, host);
        let command = if planner.node.is_some() { mark_broadcast(command) } else { command };
        let (slot, is_read) = (command.slot(), matches!(command, Parsed::Read(_)));
        // Any node serves the system keys.
        let redirected = slot.filter(|_| !accesses_system_key(&command));
        self.redirect(redirected, is_read, &routing, host)
            .unwrap_or_else(|| self.admit(command, slot, true, &planner, host))
    }

    /// Routes an `EXEC`.
    pub(crate) fn route_exec(&mut self, commands: Vec<Parsed>, host: &dyn Host) -> DispatchStep {
        let routing = host.routing_table();
        let planner = self.planner(&routing, host);
        let is_read = commands.iter().all(|command| matches!(command, Parsed::Read(_)));
        let watched = self.multi.take_watched();
        let slot = planner.exec_slot(&watched, &commands);
        // Later commands must not take effect before the messages that the gateway publishes.
        let may_join_run =
            watched.is_empty() && self.last_deferred != Some(self.queue.next_ticket());
        let exec = Parsed::Write(scripts::exec(watched, commands));
        self.redirect(slot, is_read, &routing, host)
            .unwrap_or_else(|| self.admit(exec, slot, may_join_run, &planner, host))
    }

    fn admit(
        &mut self,
        command: Parsed,
        slot: Option<Slot>,
        may_join_run: bool,
        planner: &RequestPlanner<'_>,
        host: &dyn Host,
    ) -> DispatchStep {
        // Monitors and the audit log must not see a command that is refused.
        if slot.is_none()
            && !planner.may_span
            && planner.routing.is_sharded()
            && let Plan::Reply(refusal @ Reply::Error(_)) = planner.alone(command.clone(), slot)
        {
            return DispatchStep::Reply(refusal);
        }
        self.choose_order(planner.routing, host);
        let may_join_run = may_join_run && planner.admits(&command, slot);
        DispatchStep::Data { command, slot, may_join_run, permit: None }
    }

    /// Chooses between connection order and order per slot for the next commands.
    pub(super) fn choose_order(&mut self, routing: &RoutingTable, host: &dyn Host) {
        let is_per_slot = || {
            host.pipeline_order() == PipelineOrder::Slot
                || self.cluster.visible_node(host).is_some()
        };
        self.backlogs.slot_map = routing.configuration.as_ref().filter(|_| is_per_slot()).cloned();
    }

    /// Routes a `WATCH`.
    pub(crate) fn route_watch(&mut self, keys: &[Bytes], host: &dyn Host) -> DispatchStep {
        if let Err(refusal) =
            keys.iter().try_for_each(|key| kontiki_commands::check_client_key(key))
        {
            return DispatchStep::Reply(refusal);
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
            None if !planner.may_span => DispatchStep::Reply(error(CROSS_SLOT)),
            to => {
                let plan = Plan::Scatter(Box::new(ScatterGather::watch(keys.clone(), to)));
                DispatchStep::Request(plan, Some(Box::new(Continuation::Watch(keys))))
            }
        }
    }

    /// Returns `MOVED` if the client should send its request on `slot` elsewhere. Consumes `ASKING`.
    pub(super) fn redirect(
        &mut self,
        slot: Option<Slot>,
        is_read: bool,
        routing: &RoutingTable,
        host: &dyn Host,
    ) -> Option<DispatchStep> {
        if self.cluster.take_asking() {
            return None;
        }
        self.cluster.redirect(slot?, is_read, routing, host).map(DispatchStep::Reply)
    }
}
