//! The commands inside a transaction: queueing, `EXEC` and `DISCARD`.

use bytes::Bytes;
use kontiki_commands::command::{Parsed, Read};
use kontiki_commands::table::{self, Flag};
use kontiki_routing::Failure;
use kontiki_values::Reply;

use super::config::{config, is_config_set};
use crate::connection::Connection;
use crate::connection::args::parse_command;
use crate::connection::cluster::slot_map;
use crate::connection::pubsub::subscriber::encode_confirmations;
use crate::connection::queue::mode::ReplySwitch;
use crate::connection::reply::errors::error;
use crate::connection::rights::{Permit, exec_abort};
use crate::connection::side_effects::{DeferredAction, LocalCommand};
use crate::connection::step::DispatchStep;
use crate::host::Host;
use crate::request_limit::RequestLimit;

/// The most bytes of local replies that an `EXEC` carries through the log. Every replica decodes
/// them, which takes seconds for a million small elements, so the connection keeps the rest.
const EMBEDDED_REPLY_BYTES_MAX: usize = 16 << 10;

impl Connection {
    /// Handles a command inside `MULTI`.
    pub(crate) fn interpret_in_multi(
        &mut self,
        name: &'static str,
        args: &[Bytes],
        host: &dyn Host,
    ) -> DispatchStep {
        match name {
            "exec" => self.exec(host),
            "discard" => {
                self.discard_transaction();
                DispatchStep::Reply(Reply::Ok)
            }
            "multi" => DispatchStep::Reply(error("ERR MULTI calls can not be nested")),
            "watch" => DispatchStep::Reply(error("ERR WATCH inside MULTI is not allowed")),
            // As in Redis, these execute immediately, since they affect only the connection.
            "quit" | "reset" => self.execute_local(name, args, host),
            _ => self.queue_command(name, args, host),
        }
    }

    /// Queues a command. As in Redis, only its name and arity are checked here; an invalid argument
    /// fails that one command at `EXEC`.
    fn queue_command(
        &mut self,
        name: &'static str,
        args: &[Bytes],
        host: &dyn Host,
    ) -> DispatchStep {
        let entry = match table::resolve(args) {
            Ok(entry) => entry,
            Err(reply) => return self.reject(reply),
        };
        if entry.is(Flag::Denyoom) && host.is_out_of_memory() {
            return self.reject(error(Failure::OutOfMemory.line()));
        }
        let command = match entry.is_local() {
            true => None,
            false => {
                let answer = |reply| Parsed::Read(Read::Answer(reply));
                let command =
                    parse_command(self.client.database(), args, host).unwrap_or_else(answer);
                let command =
                    self.client.attach_rules(command).with_no_touch(self.client.is_no_touch());
                Some(host.routing_table().adapt_to_cluster_version(command))
            }
        };
        let slot = command.as_ref().and_then(Parsed::slot).filter(|_| !self.cluster.is_asking());
        let moved =
            slot.and_then(|slot| self.cluster.redirect(slot, false, &host.routing_table(), host));
        if let Some(moved) = moved {
            return self.reject(moved);
        }
        if name == "select" {
            // The transaction's later commands are parsed for that database.
            self.multi.save_database(self.client.database());
            self.client.select(&args[1]);
        }
        if self.multi.push(entry, args, command, self.client.user()) {
            self.client.description_mut().queued += 1;
        }
        match self.multi.check_limits(self.request_ids.limit()) {
            Some(refusal) => self.reject(refusal),
            None => DispatchStep::Reply(Reply::Simple("QUEUED")),
        }
    }

    fn exec(&mut self, host: &dyn Host) -> DispatchStep {
        let requests = self.multi.take_requests();
        let verdict = match requests.recheck(&self.client, host) {
            Ok(verdict) => verdict,
            Err(refusal) => return self.abort_exec(&refusal),
        };
        let Some(transaction) = self.multi.close() else { return DispatchStep::Reply(Reply::Nil) };
        self.client.description_mut().queued = -1;
        self.client.set_rollback_database(transaction.rollback_database);
        if transaction.is_aborted {
            self.multi.unwatch();
            let line = "EXECABORT Transaction discarded because of previous errors.";
            return DispatchStep::Reply(error(line));
        }
        if transaction.commands.is_empty() && self.multi.watched_count() == 0 {
            return DispatchStep::Reply(Reply::Array(Vec::new()));
        }
        let Ok(mut commands) = transaction.commands.into_commands() else {
            return DispatchStep::Reply(error("ERR Command not allowed inside a transaction"));
        };
        if let Err(refusal) = verdict.enforce(&mut commands, self.request_ids.limit()) {
            self.multi.unwatch();
            return DispatchStep::Reply(refusal);
        }
        let mut bytes = 0;
        let mut locals = transaction.locals;
        locals.retain(|local| !verdict.denies(local.index));
        for LocalCommand { index, name, args } in self.defer_to_commit(locals, &commands) {
            let reply = match ReplySwitch::from_command(&args).filter(|_| name == "client") {
                // Deferred, because a changed watched key may still abort the transaction.
                Some(switch) => {
                    self.queue.reply_mode_mut().defer_switch(index, switch);
                    Reply::Ok
                }
                None => self.execute_local_in_exec(index, name, &args, host),
            };
            let mut encoded = Vec::new();
            reply.encode(&mut encoded);
            bytes += encoded.len();
            if bytes > self.limits.entry_bytes {
                self.multi.unwatch();
                return DispatchStep::Reply(error(&format!(
                    "ERR the replies of the transaction need more than entry-bytes-max {} bytes; \
                     no key was written",
                    self.limits.entry_bytes
                )));
            }
            if bytes > EMBEDDED_REPLY_BYTES_MAX {
                self.multi.keep_reply(index, reply);
            } else if let Some(command) = commands.get_mut(index) {
                *command = Parsed::Read(Read::Answer(reply));
            }
        }
        self.plan_messages(&mut commands, host);
        self.tracking.collect_keys(&mut commands);
        let mut step = self.route_exec(commands, host);
        if let DispatchStep::Data { permit, .. } = &mut step {
            *permit = Permit::of_exec(&self.client, requests);
        }
        step
    }

    /// Executes a local command of a transaction, and returns its reply.
    pub(crate) fn execute_local_in_exec(
        &mut self,
        index: usize,
        name: &'static str,
        args: &[Bytes],
        host: &dyn Host,
    ) -> Reply {
        if name == "unwatch" {
            // `EXEC` itself unwatches all keys.
            return Reply::Ok;
        }
        if is_config_set(name, args) {
            // Its cluster-wide part has been written after the commit.
            return config(args, host);
        }
        if name == "monitor" {
            return error("ERR MONITOR isn't allowed for DENY BLOCKING client");
        }
        if name == "ssubscribe" {
            return error("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client");
        }
        match self.execute_local(name, args, host) {
            // This runs after the commit, so the `EXEC` is at the front of the queue.
            DispatchStep::Deferred(DeferredAction::Change(changes)) => {
                if let Some(front) = self.queue.front_mut() {
                    let effects = front.effects.get_or_insert_default();
                    effects
                        .confirmations
                        .push((index, encode_confirmations(&changes, self.client.protocol())));
                    effects.subscription_changes.extend(changes);
                }
                Reply::Ok
            }
            DispatchStep::Reply(reply) => reply,
            DispatchStep::SlotMap(map) => {
                slot_map::reply(map, &host.routing_table(), host.node_id(), self.cluster.port())
            }
            DispatchStep::Deferred(DeferredAction::Publish(message)) => {
                self.multi.defer_message(index, message);
                Reply::Integer(0)
            }
            DispatchStep::Deferred(_)
            | DispatchStep::Request(..)
            | DispatchStep::Data { .. }
            | DispatchStep::Blocking(_) => error("ERR Command not allowed inside a transaction"),
            DispatchStep::Silent => Reply::Ok,
        }
    }

    /// Rejects an `EXEC` with the error `reason`. Like any reply to `EXEC`, this ends the
    /// transaction.
    pub(crate) fn abort_exec(&mut self, reason: &Reply) -> DispatchStep {
        self.accounting.mark_rejected();
        self.discard_transaction();
        DispatchStep::Reply(exec_abort(reason))
    }

    pub(crate) fn discard_transaction(&mut self) {
        if let Some(database) = self.multi.discard() {
            self.client.set_database(database);
        }
        self.client.description_mut().queued = -1;
    }

    /// Stores the versions read by a `WATCH`, and returns its reply. The keys must fit into one entry.
    pub(crate) fn on_watch_reply(&mut self, keys: &[Bytes], reply: Reply) -> Reply {
        let Reply::Array(versions) = reply else { return reply };
        let limit = RequestLimit::of_entry(self.limits.entry_bytes);
        self.multi.watch(keys, versions, limit).unwrap_or(Reply::Ok)
    }
}
