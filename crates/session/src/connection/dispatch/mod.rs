//! Command dispatch: validation, and the choice between local execution and a backlog.

mod barrier;
mod plain;
mod route;

use bytes::Bytes;
use kontiki_commands::command::{
    self, Blocking, Parsed, scripts, unknown, unknown_subcommand, wrong_arity,
};
use kontiki_commands::table::{self, Entry, Flag};
use kontiki_resp::is_http_request;
use kontiki_routing::Request;
use kontiki_values::Reply;

use crate::connection::Connection;
use crate::connection::args::parse_resolved;
use crate::connection::cluster::slot_map;
use crate::connection::data_command::DataCommand;
use crate::connection::operation::OPERATION_TICKETS;
use crate::connection::queue::item::CommandState;
use crate::connection::redis::cluster::is_reconfiguration;
use crate::connection::redis::monitor::accesses_keys;
use crate::connection::reply::errors::error;
use crate::connection::rights::Permit;
use crate::connection::step::DispatchStep;
use crate::host::Host;

impl Connection {
    /// Dispatches a newly read command, unless it must wait for a pause to end.
    pub(crate) fn on_command(
        &mut self,
        args: &[Bytes],
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        assert!(self.accepts(), "command received while the connection accepts none");
        if args.is_empty() {
            return;
        }
        match self.pause_deadline(args, host) {
            Some(until) => self.pause_command(args, until, host, requests),
            None => self.dispatch(args, host, requests),
        }
    }

    /// Executes a command, or queues it behind earlier ones.
    pub(crate) fn dispatch(
        &mut self,
        args: &[Bytes],
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        self.accounting.begin(args);
        if let Some(entry) = self.plain_entry(args, host) {
            if let Some(step) = self.pipeline_plain(entry, args, host) {
                self.take_step(step, args, 0, host, requests);
            }
        } else if !(self.is_local_barrier(args, host) && self.park_until_drained(args)) {
            let queued_bytes = self.client.description().queued_bytes;
            let step = self.interpret(args, host);
            self.take_step(step, args, queued_bytes, host, requests);
        }
    }

    /// Reports an interpreted command, and queues it. `queued_bytes` is the size of the transaction
    /// that was open before it.
    fn take_step(
        &mut self,
        step: DispatchStep,
        args: &[Bytes],
        queued_bytes: usize,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        if self.broadcast.is_parked() || self.barrier.is_some() {
            return;
        }
        if host.is_monitored() {
            self.feed_monitors(args, &step, host);
        }
        self.audit(args, &step, host);
        self.account_queued(&step, args);
        if !self.multi.is_open() {
            self.tracking.finish_command(&args[0]);
        }
        if !matches!(
            step,
            DispatchStep::Data { .. } | DispatchStep::Request(..) | DispatchStep::Blocking(_)
        ) {
            self.accounting.end_local(host);
        }
        let silent = self.queue.reply_mode_mut().finish_command();
        match self.log_message_behind_write(step, args, host) {
            DispatchStep::Silent => {
                let record = self.accounting.take();
                self.report(&record, None, host);
            }
            DispatchStep::Reply(reply) => self.enqueue(CommandState::Ready(reply), 1, silent),
            DispatchStep::Deferred(action) => {
                self.last_deferred = Some(self.queue.next_ticket());
                self.enqueue(CommandState::Deferred(action), 1, silent);
            }
            DispatchStep::SlotMap(kind) => {
                let bytes = slot_map::encode_cached(
                    kind,
                    &host.routing_table(),
                    host.node_id(),
                    self.cluster.port(),
                    self.client.protocol(),
                );
                self.enqueue(CommandState::Encoded(bytes), 1, silent);
            }
            DispatchStep::Data { command, slot, may_join_run, mut permit } => {
                if self.client.user().is_some() && permit.is_none() {
                    permit = Permit::of_command(&self.client, args);
                }
                let bytes = queued_bytes + args.iter().map(Bytes::len).sum::<usize>();
                let (ticket, weight) = (self.queue.next_ticket(), command::run::weight(&command));
                let follows_all = self.may_publish_early(&command);
                self.add_to_backlog(
                    DataCommand { command, slot, ticket, bytes, weight, may_join_run, permit },
                    follows_all,
                    silent,
                    host,
                );
            }
            DispatchStep::Request(plan, then) => {
                let ticket = self.queue.next_ticket();
                self.request_ids.rights = self.client.stamp();
                let progress = plan.start(ticket, &mut self.context(host, requests));
                let state = self.continue_local(ticket, progress, then, host, requests);
                self.enqueue(state, OPERATION_TICKETS, silent);
            }
            DispatchStep::Blocking(mut blocked) => {
                blocked.permit = Permit::of_command(&self.client, args);
                self.tracking.track_keys(self.client.id(), self.queue.next_ticket(), host);
                let (state, tickets) = self.begin_blocking(blocked, host, requests);
                self.enqueue(state, tickets, silent);
            }
        }
        self.flush(Some(host));
    }

    #[inline(always)]
    fn add_to_backlog(
        &mut self,
        command: DataCommand,
        follows_all: bool,
        silent: bool,
        host: &dyn Host,
    ) {
        // Reserve the tickets that the command needs if it is sent alone.
        let is_script =
            matches!(&command.command, Parsed::Write(write) if scripts::needs_leader(write));
        let is_one_request = command.may_join_run && command.slot.is_some() && !is_script;
        self.tracking.track_keys(self.client.id(), command.ticket, host);
        self.backlogs.push(command, follows_all);
        self.enqueue(
            CommandState::Waiting,
            if is_one_request { 1 } else { OPERATION_TICKETS },
            silent,
        );
    }

    /// Validates a command, and either executes it locally or decides how to submit it.
    #[inline(never)]
    fn interpret(&mut self, args: &[Bytes], host: &dyn Host) -> DispatchStep {
        let Some(entry) = self.accounting.command() else {
            if is_http_request(args) {
                host.record_http_request(self.client.id());
                self.client.close();
                return DispatchStep::Silent;
            }
            return self.reject(unknown(args));
        };
        let name = entry.command();
        // The lookup resolved to the container command, so the subcommand is unknown.
        if args.len() > 1 && !entry.subcommands.is_empty() && !is_reconfiguration(name, &args[1]) {
            self.accounting.mark_unknown();
            return self.reject(unknown_subcommand(name, &args[1]));
        }
        if !entry.accepts(args.len()) {
            if name == "exec" {
                return self.abort_exec(&wrong_arity(name));
            }
            return self.reject(wrong_arity(entry.name));
        }
        self.client.description_mut().last_command = entry.name;
        if !self.client.is_authenticated() && !entry.is(Flag::NoAuth) {
            return self.reject(error("NOAUTH Authentication required."));
        }
        if let Some(refusal) = self.subscriber.check_command(entry, self.client.protocol()) {
            return self.reject(refusal);
        }
        if self.client.description().is_monitor && accesses_keys(entry) {
            return self.reject(error("ERR Replica can't interact with the keyspace"));
        }
        if let Err(refusal) = table::check_local_limits(entry, args) {
            return self.reject(refusal);
        }
        if let Some(refusal) = self.client.check_acl(entry, args, self.multi.acl_context(), host) {
            return self.reject(refusal);
        }
        if let Some(failure) = self.topology_timeout(entry, host) {
            return DispatchStep::Reply(failure);
        }
        if entry.is_local()
            && let Some(step) = self.broadcast_first(name, args, host)
        {
            return step;
        }
        if self.multi.is_open() {
            if entry.is(Flag::NoMulti) {
                return self.reject(error("ERR Command not allowed inside a transaction"));
            }
            return self.interpret_in_multi(name, args, host);
        }
        match name {
            "multi" => {
                self.multi.begin();
                self.client.description_mut().queued = 0;
                DispatchStep::Reply(Reply::Ok)
            }
            "exec" => DispatchStep::Reply(error("ERR EXEC without MULTI")),
            "discard" => DispatchStep::Reply(error("ERR DISCARD without MULTI")),
            "watch" => self.route_watch(&args[1..], host),
            "unwatch" => {
                self.multi.unwatch();
                DispatchStep::Reply(Reply::Ok)
            }
            "ping" => self.ping(args, host),
            _ if entry.is_local() => self.execute_local(name, args, host),
            _ => match parse_resolved(entry, self.client.database(), args, host) {
                Ok(command) => {
                    let mut command =
                        self.client.attach_rules(command).with_no_touch(self.client.is_no_touch());
                    self.tracking.collect_keys(std::slice::from_mut(&mut command));
                    self.route_parsed(entry, command, args, host)
                }
                Err(reply) => DispatchStep::Reply(reply),
            },
        }
    }

    fn route_parsed(
        &mut self,
        entry: &Entry,
        command: Parsed,
        args: &[Bytes],
        host: &dyn Host,
    ) -> DispatchStep {
        if !entry.is(Flag::Blocking) {
            return self.route(command, host);
        }
        match command::blocking(
            &table::with_stored_keys(self.client.database(), entry, args),
            host.random(),
        ) {
            Ok(Some(_)) if self.park_until_drained(args) => {
                self.tracking.take_keys();
                DispatchStep::Silent
            }
            Ok(Some(Blocking { attempts, whole, timeout_ms })) => {
                let mark = |attempt: Parsed| attempt.with_no_touch(command.is_no_touch());
                let (attempts, whole) = (attempts.into_iter().map(mark).collect(), whole.map(mark));
                self.route_blocking(Blocking { attempts, whole, timeout_ms }, host)
            }
            Ok(None) => self.route(command, host),
            Err(reply) => DispatchStep::Reply(reply),
        }
    }

    /// Rejects an invalid command. Inside `MULTI`, this also makes `EXEC` fail.
    pub(crate) fn reject(&mut self, reply: Reply) -> DispatchStep {
        self.accounting.mark_rejected();
        if self.multi.is_open() {
            if self.accounting.is_exec() {
                return self.abort_exec(&reply);
            }
            self.multi.abort();
        }
        DispatchStep::Reply(reply)
    }

    /// Tracks the commands queued by `MULTI`, which are counted only when they execute.
    fn account_queued(&mut self, step: &DispatchStep, args: &[Bytes]) {
        let description = self.client.description_mut();
        if self.multi.is_open() {
            if matches!(step, DispatchStep::Reply(Reply::Simple("QUEUED"))) {
                self.accounting.defer_to_exec();
                description.queued_bytes += args.iter().map(Bytes::len).sum::<usize>();
            }
        } else if description.queued_bytes > 0 {
            description.queued_bytes = 0;
            self.accounting.end_transaction();
        }
    }
}
