//! The requests of native clients, which retry unanswered requests, possibly on other nodes.

use bytes::Bytes;
use kontiki_commands::command::scripts::ExecScripts;
use kontiki_commands::command::table::{self, Group};
use kontiki_commands::command::{Parsed, Read, Write};
use kontiki_routing::{Request, Response};
use kontiki_types::{ClientId, ClusterVersion};
use kontiki_values::Reply;

use super::args::{has_key_patterns, is_whole_keyspace, parse_with_seed};
use super::operation::request_ids::RequestIds;
use super::operation::{Operation, OperationContext, Progress};
use super::plan::RequestPlanner;
use super::reply::errors::error;
use crate::host::{CrossSlot, Host};

/// A native client's command, by the way in which it executes.
#[derive(Debug)]
pub enum NativeCommand {
    /// A command on the keys that it names, or any command of an unsharded store.
    Direct(Parsed),
    /// A read that may involve any group, for a [`KeyspaceRead`].
    KeyspaceRead(Read),
    /// A transaction around one write that may involve any group. It is a single request, so the
    /// client's request id makes its retries safe.
    KeyspaceWrite(Write),
}

/// Parses a native client's command. `seed` seeds randomised commands, and must be the same for
/// every retry.
///
/// # Errors
/// Returns the error reply for an invalid command, a script, or a command that does not operate on
/// keys.
pub fn native_command(seed: u64, args: &[Bytes], host: &dyn Host) -> Result<NativeCommand, Reply> {
    let entry = table::resolve(args)?;
    // An import loads the function libraries of its source.
    if entry.is_local() || (entry.group == Group::Scripting && entry.name != "function|load") {
        return Err(error(
            "ERR only Redis clients can use this command; native clients are limited to commands on keys",
        ));
    }
    let mut command = parse_with_seed(seed, 0, args, host)?;
    if host.routing_table().cluster_version() < ClusterVersion::SEVENTH {
        command = command.for_version_6()?;
    }
    let may_span = host.cross_slot() == CrossSlot::Allow;
    let may_use_any_group = is_whole_keyspace(&command) || may_span && has_key_patterns(&command);
    match command {
        _ if !may_use_any_group || !host.routing_table().is_sharded() => {
            Ok(NativeCommand::Direct(command))
        }
        Parsed::Read(read) => Ok(NativeCommand::KeyspaceRead(read)),
        Parsed::Write(_) if may_span => Ok(NativeCommand::KeyspaceWrite(
            ExecScripts { watched: Vec::new(), commands: vec![command] }.into(),
        )),
        Parsed::Write(_) => {
            Err(error("CROSSSLOT the command spans all groups, and cross-slot is set to refuse"))
        }
    }
}

/// A native client's read that may involve any group. It executes as a plain Redis client's does.
#[derive(Debug)]
pub struct KeyspaceRead {
    /// The ids of any entries that the read logs. Those have no effect, so a retry may use others.
    ids: RequestIds,
    /// `None` once the read has its reply.
    operation: Option<Operation>,
}

impl KeyspaceRead {
    /// Creates a read that logs its entries, if it needs any, as the fresh `client`.
    pub fn new(client: ClientId, entry_bytes_max: usize, reply_bytes_max: usize) -> Self {
        let mut ids = RequestIds::new(client, entry_bytes_max);
        ids.reply_bytes_max = reply_bytes_max;
        Self { ids, operation: None }
    }

    /// Appends the first requests of `read` to `requests`. Returns the reply if it needs none.
    pub fn start(
        &mut self,
        read: Read,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> Option<Reply> {
        let (routing, slot) = (host.routing_table(), read.slot());
        let planner = RequestPlanner {
            routing: &routing,
            may_span: host.cross_slot() == CrossSlot::Allow,
            node: None,
            entry_bytes: self.ids.limit().bytes,
            reply_bytes: self.ids.reply_bytes_max,
            coordinator: None,
        };
        let plan = planner.alone(Parsed::Read(read), slot);
        self.step(host, requests, |context| plan.start(0, context))
    }

    /// Handles the answer to a request, and appends any further ones. Returns the reply once it is
    /// complete.
    pub fn on_answer(
        &mut self,
        ticket: u64,
        answer: Response,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> Option<Reply> {
        let operation = self.operation.take()?;
        self.step(host, requests, |context| operation.on_answer(0, ticket, answer, context))
    }

    fn step(
        &mut self,
        host: &dyn Host,
        requests: &mut Vec<Request>,
        step: impl FnOnce(&mut OperationContext<'_>) -> Progress,
    ) -> Option<Reply> {
        let (now, reply_bytes_max) = (host.now(), self.ids.reply_bytes_max);
        match step(&mut OperationContext {
            ids: &mut self.ids,
            host,
            now,
            reply_bytes_max,
            requests,
        }) {
            Progress::Running(operation) => {
                self.operation = Some(operation);
                None
            }
            Progress::Done(reply) => Some(reply),
        }
    }
}
