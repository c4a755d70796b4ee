//! The planner, which chooses how a run, a command, an `EXEC` or a native call executes.
//!
//! A plan is a pure function of the request, the routing table and the settings.

mod coordinator;
pub(crate) mod run;

use bytes::Bytes;
use kontiki_commands::command::functions::libraries_of;
use kontiki_commands::command::keyspace::SwapDb;
use kontiki_commands::command::keyspace_read::KeyspaceQuery;
use kontiki_commands::command::scripts::{self, ExecScripts};
use kontiki_commands::command::{Parsed, Read, Write};
use kontiki_routing::{FIRST_GROUP, RoutingTable, Target};
use kontiki_types::{NodeId, Slot};
use kontiki_values::Reply;

use crate::connection::args::{has_key_patterns, is_whole_keyspace};
use crate::connection::cluster::CROSS_SLOT;
use crate::connection::operation::coordinated::CoordinatedTxn;
use crate::connection::operation::scatter_gather::ScatterGather;
use crate::connection::operation::snapshot_read::SnapshotRead;
use crate::connection::operation::{
    GATEWAY, Operation, OperationContext, Progress, has_atomic_keyspace_reads,
};
use crate::connection::reply::errors::error;
use coordinator::Participants;
pub(crate) use coordinator::PreferredCoordinator;

/// An execution strategy.
#[derive(Debug)]
pub(crate) enum Plan {
    /// A reply that needs no request.
    Reply(Reply),
    /// A request to one group, whose leader coordinates the others if the command spans groups.
    SingleGroup(Parsed, Target),
    /// An atomic read of several groups that writes to no log.
    SnapshotRead(Box<SnapshotRead>),
    /// Independent requests, which are not atomic together.
    Scatter(Box<ScatterGather>),
    /// A write to a coordinator, which may need scripts or libraries from the gateway.
    Coordinated(Box<CoordinatedTxn>),
}

impl Plan {
    /// Starts the operation, whose requests use the tickets from `ticket` on.
    pub(crate) fn start(self, ticket: u64, context: &mut OperationContext<'_>) -> Progress {
        match self {
            Self::Reply(reply) => Progress::Done(reply),
            Self::SingleGroup(command, to) => match context.send(command, to, ticket) {
                Ok(seq) => Progress::Running(Operation::Single(seq)),
                Err(refusal) => Progress::Done(refusal),
            },
            Self::SnapshotRead(read) => read.start_round(ticket, context),
            Self::Scatter(parts) => parts.advance(ticket, context),
            Self::Coordinated(txn) => txn.start(ticket, context),
        }
    }
}

/// Everything besides the request that a plan depends on.
pub(crate) struct RequestPlanner<'a> {
    pub(crate) routing: &'a RoutingTable,
    /// Whether the setting `cross-slot` allows atomic requests on several slots.
    pub(crate) may_span: bool,
    /// The gateway, if the client is a cluster client, which sees only the groups that it leads.
    pub(crate) node: Option<NodeId>,
    /// The maximum encoded size of a write.
    pub(crate) entry_bytes: usize,
    /// The maximum size of a reply.
    pub(crate) reply_bytes: usize,
    /// The coordinator of a write, if not the lowest of its groups.
    pub(crate) coordinator: Option<PreferredCoordinator>,
}

impl RequestPlanner<'_> {
    /// Plans a command or an `EXEC` that is sent alone. `slot` is the slot that its keys share.
    pub(crate) fn alone(&self, command: Parsed, slot: Option<Slot>) -> Plan {
        if let Some(ExecScripts { watched, commands }) = command.data() {
            return self.exec(watched.clone(), commands.clone());
        }
        match command {
            Parsed::Write(Write::Exec { watched, commands }) => self.exec(watched, commands),
            command => self.command(command, slot),
        }
    }

    fn command(&self, command: Parsed, slot: Option<Slot>) -> Plan {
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
        if let Some(slot) = slot.or_else(|| command.data().and_then(scripts::keyless_slot)) {
            return match command {
                // The script's source may have to come from another group.
                Parsed::Write(write) if scripts::needs_leader(&write) => {
                    let mut txn = CoordinatedTxn::from_write(write, routing);
                    txn.pinned_slot = Some(slot);
                    Plan::Coordinated(Box::new(txn))
                }
                command => Plan::SingleGroup(command, Target::Slot(slot)),
            };
        }
        if !spans {
            return self.without_keys(command);
        }
        let is_read = matches!(command, Parsed::Read(_));
        match is_read.then(|| SnapshotRead::for_command(&command, routing)).flatten() {
            Some(snapshot) => Plan::SnapshotRead(Box::new(snapshot)),
            None => self.coordinate(CoordinatedTxn::from_command(command, routing)),
        }
    }

    /// Plans a command that names no key, in a sharded store.
    fn without_keys(&self, command: Parsed) -> Plan {
        let query = match &command {
            Parsed::Read(read) if self.node.is_none() => KeyspaceQuery::of(read),
            _ => None,
        };
        match query {
            Some(_) if self.may_span && !has_atomic_keyspace_reads(self.routing) => {
                self.coordinate(CoordinatedTxn::with_dynamic_keys(command, self.routing))
            }
            Some(query) if !query.is_sample() && has_atomic_keyspace_reads(self.routing) => {
                ask_gateway(command)
            }
            _ => self.scatter(command),
        }
    }

    fn exec(&self, watched: Vec<(Bytes, u64)>, commands: Vec<Parsed>) -> Plan {
        let routing = self.routing;
        let constant = |command: &Parsed| match command {
            Parsed::Read(Read::Answer(reply)) => Some(reply.clone()),
            _ => None,
        };
        if watched.is_empty()
            && let Some(replies) = commands.iter().map(constant).collect()
        {
            return Plan::Reply(Reply::Array(replies));
        }
        let has_dynamic_keys = self.has_dynamic_keys(&commands);
        let is_keyless = || {
            watched.is_empty()
                && !has_dynamic_keys
                && commands.iter().all(|it| it.keys().is_empty())
        };
        let slot = self.exec_slot(&watched, &commands).or_else(|| is_keyless().then(Slot::default));
        let txn = |write| CoordinatedTxn::from_write(write, routing);
        if let Some(to) = self.single_group(slot) {
            // Only the leader caches whole-keyspace reads, and can limit them by their actual work.
            let write = match has_dynamic_keys {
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
            self.coordinate(txn(scripts::exec(watched, commands)))
        }
    }

    /// Returns the slot to which an `EXEC` is confined, if any.
    pub(crate) fn exec_slot(&self, watched: &[(Bytes, u64)], commands: &[Parsed]) -> Option<Slot> {
        let mut slots: Vec<Slot> = watched.iter().map(|(key, _)| Slot::of(key)).collect();
        for command in commands {
            command.each_key(&mut |key| slots.push(Slot::of(key)));
        }
        slots.dedup();
        slots.pop().filter(|_| slots.is_empty() && !self.has_dynamic_keys(commands))
    }

    /// Returns whether the keys of these commands are known only when they run.
    fn has_dynamic_keys(&self, commands: &[Parsed]) -> bool {
        let may_span = self.routing.is_sharded() && self.may_span;
        commands
            .iter()
            .any(|command| is_whole_keyspace(command) || may_span && has_key_patterns(command))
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
        if !txn.is_one_request() {
            return Plan::Coordinated(Box::new(txn));
        }
        let mut participants = Participants::default();
        if self.coordinator.is_some() {
            txn.write.each_key(&mut |key| participants.add(Slot::of(key), self.routing));
        }
        let slot = participants
            .coordinator_slot(self.coordinator, self.routing)
            .unwrap_or(txn.record_slot);
        Plan::SingleGroup(Parsed::Write(txn.write), Target::Slot(slot))
    }

    /// Splits a command by slot or by group, or rejects it if it must be atomic.
    fn scatter(&self, command: Parsed) -> Plan {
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
}

/// Returns the plan of a read that the gateway answers itself.
pub(crate) fn ask_gateway(read: Parsed) -> Plan {
    Plan::SingleGroup(read, GATEWAY)
}
