//! `MULTI`, `EXEC`, `DISCARD` and `WATCH`.
//!
//! An `EXEC` is one log entry that carries the watched versions, which are validated at apply time
//! (rule "key versions"). A transaction must therefore fit in an entry, and a command that would
//! exceed the limit is rejected when it is queued. All transactions and watched keys of a node also
//! share a memory [budget](crate::connection::QueueBudget).

pub(crate) mod acl_check;
pub(crate) mod queue_budget;

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::command::{CommandList, Parsed, Read};
use kontiki_kv::table::{self, Flag};

use super::multi::acl_check::QueuedRequests;
use crate::connection::cluster::slot_map;
use crate::connection::pause::may_write;
use crate::connection::pipeline::reply_mode::Switch;
use crate::connection::pubsub::subscriber::DeferredAction;
use crate::connection::redis::monitor::MonitorLine;
use crate::connection::{Connection, HeldCommand, Item, Step, error, parse_bounded};
use crate::host::Host;
use crate::types::Failure;

/// Maximum number of commands in a transaction.
const COMMANDS_MAX: usize = 1 << 20;

/// Memory overhead of each watched key, local command and argument.
const OVERHEAD_BYTES: usize = 96;

/// The commands queued between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    /// All queued commands. Local commands are represented by placeholders.
    commands: CommandList,
    locals: Vec<Local>,
    /// Total bytes and number of the arguments in `locals`.
    local_bytes: usize,
    local_args: usize,
    /// The requests of a user other than `default`, for the ACL check at `EXEC`.
    requests: QueuedRequests,
    /// The buffered `MONITOR` lines.
    pub(crate) seen: Vec<MonitorLine>,
    spoiled: bool,
    /// Whether `CLIENT PAUSE WRITE` applies to the `EXEC`.
    pub(crate) may_write: bool,
    /// The database that was selected before the first queued `SELECT`.
    database_before: Option<u8>,
}

/// A queued command that the connection executes locally at `EXEC`.
#[derive(Debug)]
struct Local {
    place: usize,
    name: &'static str,
    args: Vec<Bytes>,
}

impl Transaction {
    /// Marks the transaction as failed after a queueing error, so that `EXEC` aborts.
    pub(crate) fn spoil(&mut self) {
        let database_before = self.database_before;
        *self = Self { spoiled: true, database_before, ..Self::default() };
    }

    fn push_local(&mut self, name: &'static str, args: &[Bytes]) {
        self.local_bytes += args.iter().map(Bytes::len).sum::<usize>();
        self.local_args += args.len();
        // Copy, since slices would keep the whole socket buffer alive.
        let args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        self.locals.push(Local { place: self.commands.len(), name, args });
        self.commands.push(&Parsed::Read(Read::Answer(Reply::Ok)));
    }

    /// Returns the size of the log entry, as far as it is known before `EXEC`.
    fn entry_bytes(&self) -> usize {
        self.commands.encoded_bytes() + self.local_bytes
    }

    fn memory_bytes(&self) -> usize {
        let overhead = (self.locals.len() + self.local_args) * OVERHEAD_BYTES;
        let seen = self.seen.iter().map(|one| one.words.len() + OVERHEAD_BYTES).sum::<usize>();
        self.commands.memory_bytes()
            + self.requests.memory_bytes()
            + self.local_bytes
            + overhead
            + seen
    }
}

/// The watched keys and their versions.
#[derive(Debug, Default)]
pub(crate) struct Watched {
    versions: BTreeMap<Bytes, u64>,
    bytes: usize,
}

impl Watched {
    pub(crate) fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.versions.keys()
    }

    /// Removes and returns all watched keys, for `EXEC`.
    pub(crate) fn take(&mut self) -> Vec<(Bytes, u64)> {
        std::mem::take(self).versions.into_iter().collect()
    }

    /// Watches a key. If it is already watched, the older version is kept.
    fn insert(&mut self, key: &Bytes, version: u64) {
        if !self.versions.contains_key(key) {
            self.bytes += key.len();
            self.versions.insert(Bytes::copy_from_slice(key), version);
        }
    }

    fn memory_bytes(&self) -> usize {
        self.bytes + self.versions.len() * OVERHEAD_BYTES
    }
}

impl Connection {
    /// Handles a command inside `MULTI`.
    pub(crate) fn in_transaction(
        &mut self,
        name: &'static str,
        args: &[Bytes],
        host: &dyn Host,
    ) -> Step {
        match name {
            "exec" => self.exec(host),
            "discard" => {
                self.forget_transaction();
                Step::Reply(Reply::Ok)
            }
            "multi" => Step::Reply(error("ERR MULTI calls can not be nested")),
            "watch" => Step::Reply(error("ERR WATCH inside MULTI is not allowed")),
            // As in Redis, these execute immediately, since they affect only the connection.
            "quit" | "reset" => self.local(name, args, host),
            _ => self.queue(name, args, host),
        }
    }

    /// Queues a command. As in Redis, only its name and arity are checked here; an invalid argument
    /// fails that one command at `EXEC`.
    fn queue(&mut self, name: &'static str, args: &[Bytes], host: &dyn Host) -> Step {
        let entry = match table::resolve(args) {
            Ok(entry) => entry,
            Err(reply) => return self.reject(reply),
        };
        // The `EXEC` reply would have more elements than commands, with pushes among them.
        if name.ends_with("subscribe") {
            return self.reject(error("ERR Command not allowed inside a transaction"));
        }
        if entry.is(Flag::Denyoom) && host.is_out_of_memory() {
            return self.reject(error(Failure::OutOfMemory.line()));
        }
        let command = match entry.is_local() {
            true => None,
            false => {
                let answer = |reply| Parsed::Read(Read::Answer(reply));
                let command = parse_bounded(self.database, args, host).unwrap_or_else(answer);
                let command = self.as_user(command);
                match host.routing_table().admit(command) {
                    Ok(command) => Some(command),
                    Err(refusal) => return self.reject(refusal),
                }
            }
        };
        let slot =
            command.as_ref().and_then(Parsed::slot).filter(|_| !self.cluster_state.is_asking);
        let elsewhere =
            slot.and_then(|slot| self.redirection(slot, false, &host.routing_table(), host));
        if let Some(elsewhere) = elsewhere {
            return self.reject(elsewhere);
        }
        if name == "select" {
            // The transaction's later commands are parsed for that database.
            let before = self.database;
            self.select(&args[1]);
            if let Some(transaction) = &mut self.transaction {
                transaction.database_before.get_or_insert(before);
            }
        }
        let user = self.user().cloned();
        if let Some(transaction) = self.transaction.as_mut().filter(|one| !one.spoiled) {
            if let Some(user) = user {
                transaction.requests.push(user, args);
            }
            match command {
                Some(command) => transaction.commands.push(&command),
                None => transaction.push_local(name, args),
            }
            transaction.may_write |= may_write(entry, args);
            self.description.queued += 1;
        }
        match self.check_limits() {
            Some(refusal) => self.reject(refusal),
            None => Step::Reply(Reply::Simple("QUEUED")),
        }
    }

    /// Checks the transaction and the watched keys against the limits. Returns the error if one is
    /// exceeded.
    fn check_limits(&mut self) -> Option<Reply> {
        let entry_bytes_max = self.limits.entry_bytes;
        let transaction = self.transaction.as_ref();
        if transaction.is_some_and(|transaction| transaction.commands.len() > COMMANDS_MAX) {
            return Some(error(&format!(
                "ERR a transaction has at most {COMMANDS_MAX} commands; nothing was written"
            )));
        }
        let entry_bytes = transaction.map_or(0, Transaction::entry_bytes) + self.watched.bytes;
        if entry_bytes > entry_bytes_max {
            return Some(error(&format!(
                "ERR the transaction needs {entry_bytes} bytes in the log, more than entry-bytes-max \
                 {entry_bytes_max}; nothing was written"
            )));
        }
        let fits = self.reserve_memory();
        (!fits).then(|| {
            error(&format!(
                "TRYAGAIN the transactions of all clients of this node need more than {} bytes, their \
                 share of the setting memory; nothing was written, try again later",
                self.share.max()
            ))
        })
    }

    /// Charges the current memory use to the node's budget. Returns whether it fits.
    fn reserve_memory(&mut self) -> bool {
        let transaction = self.transaction.as_ref().map_or(0, Transaction::memory_bytes);
        self.share.set(transaction + self.watched.memory_bytes())
    }

    /// Returns memory that is no longer used to the node's budget.
    pub(crate) fn release_memory(&mut self) {
        if self.share.is_used() {
            self.reserve_memory();
        }
    }

    fn exec(&mut self, host: &dyn Host) -> Step {
        // Check while the transaction is still open, so that the ACL log records the context
        // `multi`.
        let requests = self.transaction.as_mut().map(|one| std::mem::take(&mut one.requests));
        let verdict = match self.recheck(requests.unwrap_or_default(), host) {
            Ok(verdict) => verdict,
            Err(refusal) => return self.abort_exec(&refusal),
        };
        let Some(transaction) = self.transaction.take() else { return Step::Reply(Reply::Nil) };
        self.description.queued = -1;
        self.database_before = transaction.database_before;
        self.seen = transaction.seen;
        if transaction.spoiled {
            self.watched = Watched::default();
            let line = "EXECABORT Transaction discarded because of previous errors.";
            return Step::Reply(error(line));
        }
        if transaction.commands.is_empty() && self.watched.is_empty() {
            return Step::Reply(Reply::Array(Vec::new()));
        }
        let Ok(mut commands) = transaction.commands.into_commands() else {
            return Step::Reply(error("ERR Command not allowed inside a transaction"));
        };
        if let Err(refusal) = verdict.enforce(&mut commands, self.limits.entry_bytes) {
            self.watched = Watched::default();
            return Step::Reply(refusal);
        }
        let mut bytes = 0;
        // Execute the local commands now, and embed their replies in the entry.
        for Local { place, name, args } in transaction.locals {
            if verdict.denies(place) {
                continue;
            }
            let reply = match Switch::of(&args).filter(|_| name == "client") {
                // Deferred, because a changed watched key may still abort the transaction.
                Some(switch) => {
                    self.reply_state.switch_at(place, switch);
                    Reply::Ok
                }
                None => self.local_in_exec(place, name, &args, host),
            };
            let mut encoded = Vec::new();
            reply.encode(&mut encoded);
            bytes += encoded.len();
            if bytes > self.limits.entry_bytes {
                self.watched = Watched::default();
                return Step::Reply(error(&format!(
                    "ERR the replies of the transaction need more than entry-bytes-max {} bytes in the \
                     log; no key was written",
                    self.limits.entry_bytes
                )));
            }
            if let Some(command) = commands.get_mut(place) {
                *command = Parsed::Read(Read::Answer(reply));
            }
        }
        self.collect_tracked_keys(commands.iter());
        self.route_exec(commands, host)
    }

    /// Executes a local command of a transaction, and returns its reply.
    fn local_in_exec(
        &mut self,
        place: usize,
        name: &'static str,
        args: &[Bytes],
        host: &dyn Host,
    ) -> Reply {
        if name == "unwatch" {
            // `EXEC` itself unwatches all keys.
            return Reply::Ok;
        }
        if name == "monitor" {
            return error("ERR MONITOR isn't allowed for DENY BLOCKING client");
        }
        match self.local(name, args, host) {
            Step::Reply(reply) => reply,
            Step::Map(map) => {
                slot_map::reply(map, &host.routing_table(), (host.node_id(), self.port))
            }
            Step::Hold(HeldCommand::Wait(replicas)) => Reply::Integer(replicas),
            Step::Turn(DeferredAction::Publish(message)) => {
                self.messages.push((place, message));
                Reply::Integer(0)
            }
            Step::Turn(_) | Step::Hold(HeldCommand::Parts(_) | HeldCommand::Users(_)) => {
                error("ERR Command not allowed inside a transaction")
            }
            Step::Hold(_) | Step::Silent => Reply::Ok,
        }
    }

    /// Rejects an `EXEC` with the error `why`. Like any reply to `EXEC`, this ends the transaction.
    pub(crate) fn abort_exec(&mut self, why: &Reply) -> Step {
        self.account.reject();
        self.forget_transaction();
        let why = match why {
            Reply::Error(line) => line.strip_prefix(b"ERR ").unwrap_or(line),
            _ => &[],
        };
        let line = [b"EXECABORT Transaction discarded because of: ", why].concat();
        Step::Reply(Reply::Error(line.into()))
    }

    pub(crate) fn forget_transaction(&mut self) {
        let before = self.transaction.take().and_then(|one| one.database_before);
        self.database = before.unwrap_or(self.database);
        self.description.database = self.database;
        self.description.queued = -1;
        self.watched = Watched::default();
    }

    /// Stores the versions read by a `WATCH`, and returns its reply.
    pub(crate) fn watch_answered(&mut self, keys: &[Bytes], reply: Reply) -> Reply {
        let Reply::Array(versions) = reply else { return reply };
        for (key, version) in keys.iter().zip(versions) {
            let Reply::Integer(version) = version else { continue };
            self.watched.insert(key, version.cast_unsigned());
        }
        let refusal = self.check_limits();
        if refusal.is_some() {
            // Watching only some of the keys would not protect the transaction.
            self.watched = Watched::default();
        }
        self.description.watched = self.watched.versions.len();
        refusal.unwrap_or(Reply::Ok)
    }
}
