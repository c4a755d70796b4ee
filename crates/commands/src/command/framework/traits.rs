//! Parsed commands, and the traits that data commands implement.
//!
//! The set of data commands is open: [`Read::Data`] and [`Write::Data`] hold any type declared with
//! `command!`. The other variants are internal system commands, which clients cannot name.

use std::any::Any;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_types::{ClientId, LogTime, Slot};
use kontiki_values::{Kind, Reply};

use crate::command::slot_ranges::SlotRanges;
use crate::{Access, AccessMut, TxnStep};

/// A parsed request.
#[derive(Clone, Debug, PartialEq)]
pub enum Parsed {
    /// A read, which executes on one replica.
    Read(Read),
    /// A write, which executes on every replica at apply time.
    Write(Write),
}

/// A command that may modify the state.
#[derive(Clone, Debug, PartialEq)]
pub enum Write {
    /// A data command.
    Data(Shared<dyn WriteCommand>),
    /// One group's part of FLUSHDB or FLUSHALL, which flushes those of `slots` that the group
    /// serves. The completion record is stored in the first slot. The reply is that of
    /// [`Read::CountSlots`], with OK in place of the count.
    FlushSlots {
        /// Sorted, inclusive slot ranges.
        slots: SlotRanges,
    },
    /// EXEC: executes `commands` in order. If a watched key has changed, it has no effect and
    /// replies [`Reply::NilArray`].
    Exec {
        /// The watched keys, with their versions at the time of WATCH ([`Read::Versions`]).
        watched: Vec<(Bytes, u64)>,
        /// The queued commands. Transactions cannot be nested.
        commands: Vec<Parsed>,
    },
    /// A native API transaction. Like EXEC, but compares the versions of [`Read::GetWithVersion`],
    /// where 0 requires the key to be absent.
    Transaction {
        /// The keys to compare, with their expected versions.
        compare: Vec<(Bytes, u64)>,
        /// The commands to execute, in order. Transactions cannot be nested.
        commands: Vec<Parsed>,
    },
    /// Native API compare-and-set: sets `key` if its version is `version`. Replies with an array of
    /// 1 and the new version, or of 0 and the current version (0 if absent).
    PutIfVersion {
        /// The key.
        key: Bytes,
        /// The new value, which has no expiry.
        value: Bytes,
        /// The expected version, or 0 to create the key.
        version: u64,
    },
    /// Native API: sets a key to a serialised collection, as exported by a view.
    PutForm {
        /// The key.
        key: Bytes,
        /// The value's type.
        kind: Kind,
        /// The value in its row encoding.
        form: Bytes,
        /// The expiry in milliseconds of log time, or 0 for none.
        expires: u64,
        /// The number of elements already stored, for a later part of a large collection. 0 for the
        /// first or only part.
        before: u64,
    },
    /// A whole-keyspace command scoped to one database. Commands on individual keys need no such
    /// wrapper, because stored keys include their database ([`key_in`](kontiki_types::key_in)).
    InDatabase {
        /// The database index.
        database: u8,
        /// The command. Not a transaction, a slot ownership command or another `InDatabase`.
        write: Box<Write>,
    },
    /// A two-phase commit step of a cross-group transaction.
    Joint {
        /// The step.
        step: Box<TxnStep>,
    },
    /// An opaque write to the group's slot ownership component (`SlotOwnership`), which replies
    /// with opaque bytes. It is exempt from the ownership check, and cannot be part of a
    /// transaction.
    Steward {
        /// The encoded ownership command.
        call: Bytes,
    },
}

/// A read-only command.
#[derive(Clone, Debug, PartialEq)]
pub enum Read {
    /// A data command.
    Data(Shared<dyn ReadCommand>),
    /// A constant reply. Inside EXEC, it stands in for a connection command such as PING, or for a
    /// command whose error is deferred until execution.
    Answer(Reply),
    /// One of two precomputed replies, depending on whether a key exists. Used for OBJECT REFCOUNT,
    /// for OBJECT IDLETIME and FREQ at cluster version 1, and for argument errors that Redis
    /// reports only after it has found the key.
    IfLive {
        /// The key.
        key: Bytes,
        /// The reply if the key exists.
        live: Reply,
        /// The reply if the key is absent.
        absent: Reply,
    },
    /// Like `IfLive`, for a command on one value type. Redis reports WRONGTYPE before it checks the
    /// arguments.
    IfKind {
        /// The key.
        key: Bytes,
        /// The expected type.
        kind: Kind,
        /// The reply if the key holds that type.
        live: Reply,
        /// The reply if the key is absent.
        absent: Reply,
    },
    /// One group's part of DBSIZE, routed to the owner of the first slot. Replies with an array of
    /// the key count in those of `slots` that the group serves, and an array of the remaining
    /// ranges (first, last, first, last, …).
    CountSlots {
        /// Sorted, inclusive slot ranges.
        slots: SlotRanges,
    },
    /// One group's part of KEYS. The reply is that of [`Read::CountSlots`], with an array of keys
    /// in place of the count.
    KeysOfSlots {
        /// Sorted, inclusive slot ranges.
        slots: SlotRanges,
        /// The glob pattern that keys must match.
        pattern: Option<Bytes>,
        /// The maximum number of keys.
        limit: u64,
    },
    /// The read behind WATCH. Replies with an array of the keys' versions
    /// ([`Access::version`](crate::Access::version)).
    Versions {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// A readiness check for blocked clients. Replies with an array of how many clients each
    /// command could serve now ([`ReadCommand::ready`]), with -1 for a command that would fail.
    Ready {
        /// The commands.
        attempts: Vec<Parsed>,
        /// Whether to report the next change to each command's first key (`Machine::changed`).
        watches: bool,
    },
    /// The start of a blocking read; see [`ReadCommand::awaited_from_now`]. Replies with one
    /// element per read: a one-element array of its reply if it found data, otherwise a set of the
    /// [encoded](Read::encode) reads to retry.
    Begin {
        /// The reads.
        reads: Vec<Parsed>,
    },
    /// A registration of a blocked client, which waits until one of its attempts is
    /// [ready](Read::Ready). The leader of the keys' group handles it, and may reply more than
    /// once. The state machine itself replies [`Reply::Nil`].
    Wait {
        /// The session of the blocked connection.
        client: ClientId,
        /// The log time at which the client blocked. The longest-waiting client is served first.
        since: LogTime,
        /// Whether the client has only just blocked, in which case a failing attempt counts as
        /// ready.
        is_new: bool,
        /// The commands to retry, one per key. An empty list cancels the registration.
        attempts: Vec<Parsed>,
    },
    /// Native API: replies with an array of the value (or nil) and the version (0 if absent).
    GetWithVersion {
        /// The key.
        key: Bytes,
    },
    /// The read counterpart of [`Write::InDatabase`].
    InDatabase {
        /// The database index.
        database: u8,
        /// The command.
        read: Box<Read>,
    },
    /// One group's part of a snapshot read: several reads against the same state. Replies with an
    /// array of their replies, and an array of key versions in the order of [`Read::each_key`].
    Dated {
        /// The reads.
        reads: Vec<Parsed>,
        /// Additional keys whose versions are returned.
        watched: Vec<Bytes>,
    },
    /// A fetch of entire values ([`Values`](crate::Values)), for a read that the gateway executes
    /// itself.
    Values {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// A query for the unresolved cross-group transactions ([`Unresolved`](crate::Unresolved)). It
    /// is exempt from the ownership check.
    Unsettled {},
    /// An opaque query to the group's slot ownership component (`SlotOwnership`), which replies
    /// with opaque bytes. It is exempt from the ownership check, and cannot be part of a
    /// transaction.
    Steward {
        /// The encoded ownership query.
        query: Bytes,
    },
}

/// The methods common to all data commands. `command!` generates the implementation.
pub trait Command: Any + fmt::Debug + Send + Sync {
    /// Calls `visit` with each key, in request order.
    fn each_key<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes));

    /// Returns the tag that identifies the command in the log.
    fn tag(&self) -> u8;

    /// Returns whether this is a write that processes the entire values of its keys, or the whole
    /// keyspace.
    fn is_long(&self) -> bool;

    /// Appends the encoding: the tag, then the fields.
    fn put(&self, out: &mut Vec<u8>);

    /// Returns whether `other` is the same command with the same arguments.
    fn equals(&self, other: &dyn Any) -> bool;

    /// Returns `self` as `Any`, for downcasting.
    fn as_any(&self) -> &dyn Any;
}

/// A read-only data command, which executes on one replica.
pub trait ReadCommand: Command {
    /// Executes the command and returns its reply.
    ///
    /// # Errors
    /// The error reply for the client.
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply>;

    /// Returns the command's cost class.
    fn cost(&self) -> Cost {
        Cost::Value
    }

    /// Returns the total size of its keys' values at which the command should be offloaded to a
    /// background thread. Returns `usize::MAX` if the command is always fast, or needs more than
    /// those values.
    fn long_from(&self) -> usize {
        usize::MAX
    }

    /// Returns how many elements the command will visit, as far as its range bounds show. Called
    /// before a command on large values is executed, since most ranges of a large collection are
    /// short.
    fn elements(&self, state: &dyn Access) -> u64 {
        let _ = state;
        u64::MAX
    }

    /// Returns whether the command visits so little of its large values that it can run inline,
    /// loading pages on demand. Otherwise all pages are loaded, and it runs in the background.
    fn is_short(&self, state: &dyn Access) -> bool {
        self.elements(state) <= FEW
    }

    /// Returns how the command is distributed across groups.
    fn spread(&self) -> Spread {
        Spread::One
    }

    /// Returns the slot to route by, for a command that iterates over slots and reports its own
    /// progress.
    fn start_slot(&self) -> Option<Slot> {
        None
    }

    /// Returns whether the reply depends on the current time, as a remaining TTL does.
    fn counts_down(&self) -> bool {
        false
    }

    /// Returns how many clients [blocked](crate::command::Blocking) on this command could be served
    /// now.
    ///
    /// # Errors
    /// The error that the command would reply with.
    fn ready(&self, state: &dyn Access) -> Result<u64, Reply> {
        let reply = self.execute(state)?;
        Ok(if matches!(reply, Reply::Nil | Reply::NilArray) { 0 } else { u64::MAX })
    }

    /// Returns the reads that a blocked client retries: one per key, with that key first.
    /// State-dependent arguments are resolved now, so `XREAD … $` waits for entries after the
    /// current last entry.
    fn awaited_from_now(&self, state: &dyn Access) -> Vec<Read> {
        let _ = state;
        Vec::new()
    }
}

/// A data command that may modify the state. It executes on every replica at apply time.
pub trait WriteCommand: Command {
    /// Executes the command and returns its reply.
    ///
    /// # Errors
    /// The error reply for the client. The state is unchanged.
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply>;

    /// Returns how the command is distributed across groups.
    fn spread(&self) -> Spread {
        Spread::One
    }

    /// Returns whether the command can only delete data if applied at `now` or later. Such commands
    /// are accepted on a full disk. The result does not depend on which keys exist.
    fn only_frees(&self, now: LogTime) -> bool {
        let _ = now;
        false
    }

    /// Returns whether the command may read the value of `key`, one of its keys, rather than only
    /// check that it exists.
    fn reads(&self, key: &Bytes) -> bool {
        let _ = key;
        true
    }

    /// Returns whether the command flushes the whole keyspace.
    fn empties_all(&self) -> bool {
        false
    }

    /// Returns how many clients [blocked](crate::command::Blocking) on this command could be served
    /// now, judging by its first key.
    ///
    /// # Errors
    /// The error that the command would reply with.
    fn ready(&self, state: &dyn Access) -> Result<u64, Reply> {
        let _ = state;
        Ok(0)
    }

    /// Returns the key flags for COMMAND GETKEYSANDFLAGS, for a command whose flags depend on its
    /// arguments.
    fn key_flags(&self) -> &'static str {
        "RW access update"
    }
}

/// The value size that takes about a millisecond to process ([`ReadCommand::long_from`]).
pub const LARGE: usize = 512 << 10;

/// The number of elements that is cheap to visit, regardless of the collection's size.
pub const FEW: u64 = 4096;

/// Returns how many of a collection's `len` elements a search may visit and still count as
/// [short](ReadCommand::is_short): about one per page, which is cheaper than loading all pages.
pub(crate) fn short_search_max(len: usize) -> usize {
    const ELEMENTS_PER_PAGE: usize = 32;
    (len / ELEMENTS_PER_PAGE).max(FEW as usize)
}

/// The cost class of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cost {
    /// A few key lookups. Cheap enough for every replica to execute, so the read may go through the
    /// log.
    Lookup,
    /// A pass over a few values.
    Value,
    /// A scan of many keys, or a long computation. It must not block other work.
    Long,
}

impl Cost {
    /// Returns the cost of looking up this many keys.
    pub(crate) fn of_lookups(keys: usize) -> Self {
        const FEW: usize = 64;
        if keys <= FEW { Self::Lookup } else { Self::Long }
    }
}

/// The way that a command is distributed across the groups of a sharded store.
#[derive(Clone, Copy, Debug)]
pub enum Spread {
    /// As a single unit, in one log entry.
    One,
    /// Scatter-gather, with one command per slot.
    BySlot {
        /// The constructor of the command for a subset of the keys.
        part: fn(Vec<Bytes>) -> Parsed,
        /// The way that the partial replies are merged.
        gather: Gather,
    },
    /// Over the whole keyspace, with each group covering its own slots.
    Everywhere,
    /// To every group, for per-group state outside the keyspace, such as the script cache.
    EachGroup,
}

/// The way that the replies of a scattered command are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gather {
    /// The sum of the integer replies.
    Sum,
    /// An array with one element per key, in request order.
    Values,
}

/// A type-erased, reference-counted command.
pub struct Shared<C: ?Sized>(Arc<C>);

impl<C: ?Sized> Clone for Shared<C> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<C: ?Sized> Deref for Shared<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.0
    }
}

impl<C: ?Sized + fmt::Debug> fmt::Debug for Shared<C> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

impl<C: ?Sized + Command> PartialEq for Shared<C> {
    fn eq(&self, other: &Self) -> bool {
        self.0.equals(other.0.as_any())
    }
}

impl<C: ReadCommand> From<C> for Read {
    fn from(command: C) -> Self {
        Self::Data(Shared(Arc::new(command)))
    }
}

impl<C: WriteCommand> From<C> for Write {
    fn from(command: C) -> Self {
        Self::Data(Shared(Arc::new(command)))
    }
}
