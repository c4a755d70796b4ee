//! The queued commands and watched keys of `MULTI` and `WATCH`.
//!
//! An `EXEC` is one log entry that carries the watched versions, which are validated at apply time
//! (rule "key versions"). A transaction must therefore fit in an entry, and a command that would
//! exceed the limit is rejected when it is queued. All transactions and watched keys of a node also
//! share a memory [budget](crate::connection::QueueBudget).

pub(crate) mod acl_check;
pub(crate) mod queue_budget;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::command::txn::publish::Publish;
use kontiki_commands::command::users::User;
use kontiki_commands::command::{CommandList, Parsed, Read};
use kontiki_commands::table::Entry;
use kontiki_routing::{Message, Topic};
use kontiki_values::Reply;

use super::args::may_write;
use super::client::auth::AclContext;
use super::reply::errors::error;
use super::side_effects::{ExecMessage, LocalCommand, MonitorLine, PostCommit, SideEffects};
use crate::RequestLimit;
use acl_check::QueuedRequests;
use queue_budget::{QueueBudget, QueueReservation};

/// Maximum number of commands in a transaction.
const COMMANDS_MAX: usize = 1 << 20;

/// Memory overhead of each watched key, local command and argument.
const OVERHEAD_BYTES: usize = 96;

/// The size above which a buffer's spare capacity consists of whole pages.
const LARGE_BUFFER_BYTES: usize = 1 << 20;

/// A connection's open transaction and watched keys.
#[derive(Debug)]
pub(crate) struct MultiState {
    transaction: Option<Transaction>,
    watched: Watched,
    /// The node-wide memory reserved for `transaction` and `watched`.
    reservation: QueueReservation,
    /// The effects of an `EXEC` that is not in the reply queue yet.
    effects: Option<Box<SideEffects>>,
}

/// A transaction that `EXEC` has closed.
pub(crate) struct ClosedTransaction {
    pub(crate) commands: CommandList,
    pub(crate) locals: Vec<LocalCommand>,
    pub(crate) is_aborted: bool,
    pub(crate) rollback_database: Option<u8>,
}

impl MultiState {
    pub(crate) fn new(budget: QueueBudget) -> Self {
        Self {
            transaction: None,
            watched: Watched::default(),
            reservation: QueueReservation::new(budget),
            effects: None,
        }
    }

    pub(crate) fn set_budget(&mut self, budget: QueueBudget) {
        self.reservation = QueueReservation::new(budget);
    }

    /// Returns whether the client is between `MULTI` and `EXEC`.
    pub(crate) fn is_open(&self) -> bool {
        self.transaction.is_some()
    }

    pub(crate) fn acl_context(&self) -> AclContext {
        if self.is_open() { AclContext::Multi } else { AclContext::TopLevel }
    }

    /// Returns whether `CLIENT PAUSE WRITE` applies to the `EXEC`.
    pub(crate) fn may_write(&self) -> bool {
        self.transaction.as_ref().is_some_and(|transaction| transaction.may_write)
    }

    /// Returns the queued commands that `EXEC` will execute locally.
    pub(crate) fn local_commands(&self) -> &[LocalCommand] {
        self.transaction.as_ref().map_or(&[], |transaction| &transaction.locals)
    }

    pub(crate) fn begin(&mut self) {
        self.transaction = Some(Transaction::default());
    }

    /// Queues a command, which is local if `parsed` is `None`. Returns `false` if the transaction
    /// is aborted, and so keeps no commands.
    pub(crate) fn push(
        &mut self,
        entry: &Entry,
        args: &[Bytes],
        parsed: Option<Parsed>,
        user: Option<&Arc<User>>,
    ) -> bool {
        let Some(transaction) = self.transaction.as_mut().filter(|txn| !txn.is_aborted) else {
            return false;
        };
        if let Some(user) = user {
            transaction.requests.push(Arc::clone(user), args);
        }
        match parsed {
            Some(command) => transaction.commands.push(&command),
            None => transaction.push_local(entry.command(), args),
        }
        transaction.may_write |= may_write(entry, args);
        true
    }

    /// Remembers the database that was selected before the transaction's first `SELECT`.
    pub(crate) fn save_database(&mut self, database: u8) {
        if let Some(transaction) = &mut self.transaction {
            transaction.rollback_database.get_or_insert(database);
        }
    }

    /// Drops the queued commands after a queueing error, so that `EXEC` fails.
    pub(crate) fn abort(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            let rollback_database = transaction.rollback_database;
            *transaction =
                Transaction { is_aborted: true, rollback_database, ..Transaction::default() };
        }
    }

    /// Drops the transaction and the watched keys. Returns the database to restore, if any.
    pub(crate) fn discard(&mut self) -> Option<u8> {
        self.unwatch();
        self.transaction.take()?.rollback_database
    }

    /// Takes the queued requests, for the ACL check at `EXEC`.
    pub(crate) fn take_requests(&mut self) -> QueuedRequests {
        self.transaction.as_mut().map(|txn| std::mem::take(&mut txn.requests)).unwrap_or_default()
    }

    /// Closes the transaction for `EXEC`. The keys stay watched.
    pub(crate) fn close(&mut self) -> Option<ClosedTransaction> {
        let Transaction { commands, locals, is_aborted, rollback_database, monitor_lines, .. } =
            self.transaction.take()?;
        self.effects.get_or_insert_default().monitor_lines = monitor_lines;
        Some(ClosedTransaction { commands, locals, is_aborted, rollback_database })
    }

    /// Buffers the `MONITOR` line of a queued command or of `EXEC`. Returns the line of any other
    /// command, which is sent at once.
    pub(crate) fn buffer_monitor_line(
        &mut self,
        entry: &Entry,
        line: MonitorLine,
    ) -> Option<MonitorLine> {
        match &mut self.transaction {
            Some(transaction) if entry.name != "multi" => transaction.monitor_lines.push(line),
            _ if entry.name == "exec" => {
                self.effects.get_or_insert_default().monitor_lines.push(line)
            }
            _ => return Some(line),
        }
        None
    }

    /// Drops the `MONITOR` lines of a rejected `EXEC`.
    pub(crate) fn clear_monitor_lines(&mut self) {
        self.effects.get_or_insert_default().monitor_lines.clear();
    }

    /// Defers the `PUBLISH` at position `index` until its `EXEC` has succeeded.
    pub(crate) fn defer_message(&mut self, index: usize, message: Message) {
        self.effects.get_or_insert_default().messages.push(ExecMessage {
            index,
            message,
            receivers: 0,
        });
    }

    /// Keeps the reply of the local command at position `index` until its `EXEC` is answered.
    pub(crate) fn keep_reply(&mut self, index: usize, reply: Reply) {
        self.effects.get_or_insert_default().local_replies.push((index, reply));
    }

    /// Defers local commands until their `EXEC` has succeeded.
    pub(crate) fn defer_commands(&mut self, post_commit: PostCommit) {
        self.effects.get_or_insert_default().post_commit = Some(post_commit);
    }

    pub(crate) fn has_messages(&self) -> bool {
        self.effects.as_ref().is_some_and(|effects| !effects.messages.is_empty())
    }

    /// Puts the deferred messages in their places among the transaction's commands.
    pub(crate) fn log_messages(
        &mut self,
        commands: &mut [Parsed],
        count_receivers: impl Fn(&Message) -> usize,
    ) {
        self.effects.get_or_insert_default().are_messages_logged = true;
        for ExecMessage { index, message, receivers } in
            &mut self.effects.get_or_insert_default().messages
        {
            *receivers = count_receivers(message);
            let Message { topic, channel, payload } = message.clone();
            commands[*index] =
                Publish { is_for_shard: topic == Topic::Shard, channel, payload }.into();
        }
    }

    /// Takes the current command's effects, for its queue item.
    pub(crate) fn take_effects(&mut self) -> Option<Box<SideEffects>> {
        self.effects.take()
    }

    /// Watches `keys` at `versions`. Returns the error if that exceeds a limit.
    pub(crate) fn watch(
        &mut self,
        keys: &[Bytes],
        versions: Vec<Reply>,
        limit: RequestLimit,
    ) -> Option<Reply> {
        for (key, version) in keys.iter().zip(versions) {
            let Reply::Integer(version) = version else { continue };
            self.watched.insert(key, version.cast_unsigned());
        }
        let refusal = self.check_limits(limit);
        if refusal.is_some() {
            // Watching only some of the keys would not protect the transaction.
            self.unwatch();
        }
        refusal
    }

    pub(crate) fn unwatch(&mut self) {
        self.watched = Watched::default();
    }

    pub(crate) fn watched_count(&self) -> usize {
        self.watched.versions.len()
    }

    /// Removes and returns all watched keys, for `EXEC`.
    pub(crate) fn take_watched(&mut self) -> Vec<(Bytes, u64)> {
        std::mem::take(&mut self.watched).versions.into_iter().collect()
    }

    /// Checks the transaction and the watched keys against the limits. Returns the error if one is
    /// exceeded.
    pub(crate) fn check_limits(&mut self, limit: RequestLimit) -> Option<Reply> {
        let transaction = self.transaction.as_ref();
        if transaction.is_some_and(|transaction| transaction.commands.len() > COMMANDS_MAX) {
            return Some(error(&format!(
                "ERR a transaction has at most {COMMANDS_MAX} commands; nothing was written"
            )));
        }
        let entry_bytes = transaction.map_or(0, Transaction::entry_bytes) + self.watched.bytes;
        if entry_bytes > limit.bytes {
            return Some(error(&format!(
                "ERR the transaction needs {entry_bytes} bytes in the log, more than {limit}; \
                 nothing was written"
            )));
        }
        let fits = self.reserve_memory();
        (!fits).then(|| {
            error(&format!(
                "TRYAGAIN the transactions of all clients of this node need more than {} bytes, their \
                 share of the setting memory; nothing was written, try again later",
                self.reservation.max()
            ))
        })
    }

    /// Charges the current memory use to the node's budget. Returns whether it fits.
    fn reserve_memory(&mut self) -> bool {
        let transaction = self.transaction.as_ref().map_or(0, Transaction::memory_bytes);
        self.reservation.resize(transaction + self.watched.memory_bytes())
    }

    /// Returns memory that is no longer used to the node's budget.
    pub(crate) fn release_memory(&mut self) {
        if self.reservation.is_used() {
            self.reserve_memory();
        }
    }
}

/// The commands queued between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
struct Transaction {
    /// All queued commands. Local commands are represented by placeholders.
    commands: CommandList,
    locals: Vec<LocalCommand>,
    /// Total bytes and number of the arguments in `locals`.
    local_bytes: usize,
    local_args: usize,
    /// The requests of a user other than `default`, for the ACL check at `EXEC`.
    requests: QueuedRequests,
    /// The buffered `MONITOR` lines.
    monitor_lines: Vec<MonitorLine>,
    /// Whether a queueing error has doomed the transaction.
    is_aborted: bool,
    /// Whether `CLIENT PAUSE WRITE` applies to the `EXEC`.
    may_write: bool,
    /// The database that was selected before the first queued `SELECT`.
    rollback_database: Option<u8>,
}

impl Transaction {
    fn push_local(&mut self, name: &'static str, args: &[Bytes]) {
        self.local_bytes += args.iter().map(Bytes::len).sum::<usize>();
        self.local_args += args.len();
        // Copy, since slices would keep the whole socket buffer alive.
        let args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        self.locals.push(LocalCommand { index: self.commands.len(), name, args });
        self.commands.push(&Parsed::Read(Read::Answer(Reply::Ok)));
    }

    /// Returns the size of the log entry, as far as it is known before `EXEC`.
    fn entry_bytes(&self) -> usize {
        self.commands.encoded_bytes() + self.local_bytes
    }

    fn memory_bytes(&self) -> usize {
        let overhead = (self.locals.len() + self.local_args) * OVERHEAD_BYTES;
        let line_bytes = |line: &MonitorLine| line.quoted_args.len() + OVERHEAD_BYTES;
        // A large buffer's spare capacity is never touched. Charging it would refuse a single
        // transaction that is within the request limit.
        let encoded = self.commands.encoded_bytes();
        let commands =
            if encoded > LARGE_BUFFER_BYTES { encoded } else { self.commands.memory_bytes() };
        commands
            + self.requests.memory_bytes()
            + self.local_bytes
            + overhead
            + self.monitor_lines.iter().map(line_bytes).sum::<usize>()
    }
}

/// The watched keys and their versions.
#[derive(Debug, Default)]
struct Watched {
    versions: BTreeMap<Bytes, u64>,
    bytes: usize,
}

impl Watched {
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
