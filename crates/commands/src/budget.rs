//! Memory and work budgets for commands and transactions.
//!
//! A few bytes of request can demand gigabytes of reply or hours of work. A write that exhausts one
//! replica at apply time exhausts all of them, and does so again on every restart. Commands
//! therefore charge a [`Meter`] before they build or scan anything large, and fail once the
//! [`Budget`] is spent.
//!
//! Invariants
//! - Charges are logical sizes. They depend on the command and the contents of its keys, never on a
//!   cache, a setting, or a value's in-memory representation. All replicas therefore agree on
//!   whether a write fits.
//! - An exceeded budget stays exceeded. A command that swallows the error still fails.
//! - A write's budget is stored in its log entry. Changing a charge changes which entries take
//!   effect, and requires a new cluster version; changing [`Budget::STANDARD`] does not.
//!
//! Work is counted in steps of about a nanosecond. The budget limits *repeated* work: each command
//! adds an allowance, and each key may be scanned twice for free. A union of two huge sets thus
//! fits, and a union of one set with itself 20,000 times does not.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use kontiki_values::checksum::hash64;
use kontiki_values::{PatchedString, Reply, Rules, Value};

/// Steps to visit one element of a collection, for a comparison or a lookup.
pub(crate) const ELEMENT_STEPS: u64 = 256;

/// The cost, in element visits, of sorting an element or inserting it into a new collection.
pub(crate) const STORE_PASSES: usize = 4;

/// Steps to build one byte of a new collection.
const BUILD_STEPS_PER_BYTE: u64 = 8;

/// Steps to iterate over the slot table.
pub const SLOT_TABLE_STEPS: u64 = 1 << 16;

/// Bytes copied per step.
const BYTES_PER_STEP: u64 = 16;

/// Beyond this size a copy is several times slower per byte: it misses the caches and faults in
/// pages.
const CACHED_BYTES: u64 = 1 << 20;

/// Bytes of a patched string per step of cloning its chunk table.
const PATCHED_BYTES_PER_STEP: u64 = 512;

/// The step allowance that each command adds. The entry size limit already bounds this much work.
const COMMAND_STEPS: u64 = 8 << 10;

/// The number of free scans per key.
const FREE_SCANS: u64 = 2;

/// The memory overhead of a reply element, excluding its content.
pub(crate) const ELEMENT_BYTES: u64 = 32;

/// Below this size, one replica may hold a collection serialised while another holds it decoded, so
/// charges must not depend on its representation.
const AMBIGUOUS_BYTES: usize = 1 << 10;

/// A collection of up to this size has no pages, and is cheap to serialise.
pub(crate) const INLINE_BYTES: usize = 16 << 10;

/// The limit at which an apply batch ends, in overlay bytes or in budget steps. Tiny entries can
/// have huge effects, so the number of entries in a batch does not bound either.
pub const BATCH_EFFORT_MAX: u64 = 16 << 20;

/// The most bytes that a cross-group transaction may write to its participants' keys. These writes
/// must fit into a log entry at the participant, or the keys would stay locked forever.
const TRANSFER_BYTES_MAX: u64 = (8 << 20) + (512 << 10);

/// The limits of one command or transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Bytes of replies, written values and intermediate results.
    bytes: u64,
    /// Steps of repeated work.
    steps: u64,
}

impl Budget {
    /// The budget that this release assigns to writes. Its bytes fit alongside the caches on a node
    /// with the default `memory`, and its steps take a few tenths of a second.
    pub const STANDARD: Self = Self { bytes: 128 << 20, steps: 1 << 28 };

    /// The budget of a write in a [run](crate::command::run). Like the next, it is not stored in the
    /// entry, so a change requires a new cluster version.
    pub const IN_RUN: Self = Self { bytes: 1 << 20, steps: 1 << 22 };

    /// The budget of a read in a logged run, which keeps large values out of completion records.
    pub const LOGGED_READ: Self = Self { bytes: Self::LOGGED_READ_BYTES, ..Self::IN_RUN };
    pub(crate) const LOGGED_READ_BYTES: u64 = 16 << 10;

    /// Length of [`Budget::to_bytes`].
    pub(crate) const ENCODED_BYTES: usize = 2;

    /// Returns the budget for a read whose reply may take `reply_bytes` on the wire. Reads are not
    /// replicated, so their budget may depend on node settings.
    pub fn for_reads(reply_bytes: usize) -> Self {
        // Short elements take more memory than bytes on the wire.
        let bytes = (reply_bytes as u64).saturating_mul(3);
        Self { bytes: bytes.max(Self::STANDARD.bytes), ..Self::STANDARD }
    }

    /// Encodes both limits as base-2 logarithms.
    pub(crate) fn to_bytes(self) -> [u8; Self::ENCODED_BYTES] {
        [self.bytes, self.steps].map(|limit| limit.ilog2() as u8)
    }

    /// Decodes [`Budget::to_bytes`]. The lower bound ensures that every in-place update fits, so
    /// that those never need a rollback.
    pub(crate) fn from_bytes(logarithms: [u8; Self::ENCODED_BYTES]) -> Self {
        let [bytes, steps] = logarithms.map(|logarithm| 1 << logarithm.clamp(20, 62));
        Self { bytes, steps }
    }
}

/// The kind of request that a budget applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// A read that bypasses the log.
    Query,
    /// A single-command write. Written values are free, since they are no larger than the request
    /// plus the values read.
    Command,
    /// A write of many commands or values.
    Transaction,
    /// A write that was logged without a budget. Another replica may have acknowledged it, so its
    /// effects are unlimited. Only its reads and its reply can be dropped.
    Unbudgeted,
}

/// A limit that a request can exceed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resource {
    Bytes,
    Steps,
    Transfer,
    /// The effects and read set of a speculative execution, with their limit in bytes.
    Effects(u64),
    /// The working set of a speculative execution, with its limit in bytes.
    Execution(u64),
}

/// The charges for one key.
#[derive(Clone, Copy, Debug, Default)]
struct KeyUsage {
    /// Steps of the longest scan of the key.
    scanned: u64,
    /// Bytes of the most recently written value.
    written: u64,
    /// Whether the string was patched since it was last read or written whole.
    is_patched: bool,
}

/// The budget usage of one command or transaction.
#[derive(Debug)]
pub struct Usage {
    budget: Budget,
    scope: Scope,
    /// Temporary memory held by the running command.
    scratch: Cell<u64>,
    /// Bytes of the replies of finished commands.
    replies: Cell<u64>,
    written: Cell<u64>,
    /// Bytes that a single command has written. They are free, but count as effort.
    written_free: Cell<u64>,
    steps: Cell<u64>,
    /// Steps allowed on top of the budget.
    allowance: Cell<u64>,
    /// Per-key charges, by key hash. Collisions are identical on every replica. `None` is cheaper
    /// to drop than an empty map.
    keys: RefCell<Option<BTreeMap<u64, KeyUsage>>>,
    /// The key hash of the most recently read large string.
    last_read: Cell<Option<u64>>,
    is_writing: Cell<bool>,
    exceeded: Cell<Option<Resource>>,
}

impl Usage {
    /// Creates a usage with nothing charged yet.
    #[inline]
    pub fn new(budget: Budget, scope: Scope) -> Self {
        Self {
            budget,
            scope,
            scratch: Cell::new(0),
            replies: Cell::new(0),
            written: Cell::new(0),
            written_free: Cell::new(0),
            steps: Cell::new(0),
            allowance: Cell::new(0),
            keys: RefCell::default(),
            last_read: Cell::new(None),
            is_writing: Cell::new(false),
            exceeded: Cell::new(None),
        }
    }

    /// Returns a meter that charges this usage.
    pub fn meter(&self) -> Meter<'_> {
        Meter(Some(self))
    }

    /// Returns the error reply if the write exceeded its budget and must be rolled back.
    #[inline]
    pub fn rollback_error(&self) -> Option<Reply> {
        let resource = self.exceeded.get().filter(|_| self.scope != Scope::Unbudgeted)?;
        Some(self.error(resource))
    }

    /// Returns the larger of the bytes built and the steps taken. Used to decide where a batch
    /// ends.
    #[inline]
    pub fn effort(&self) -> u64 {
        self.bytes().saturating_add(self.written_free.get()).max(self.steps.get())
    }

    /// Returns the steps taken beyond the allowance. Unused allowance makes that negative.
    pub(crate) fn repeated_steps(&self) -> i64 {
        0i64.saturating_add_unsigned(self.steps.get()).saturating_sub_unsigned(self.allowance.get())
    }

    /// Returns the bytes charged for written values.
    pub(crate) fn written(&self) -> u64 {
        self.written.get()
    }

    /// Runs a command called by a script, then refunds the charges that end with the call. The
    /// reply becomes a Lua value, which counts against the script's memory limit instead. A read
    /// runs only on the leader, under the script's time limit, so its steps are refunded too.
    pub(crate) fn script_call(&self, is_write: bool, call: impl FnOnce() -> Reply) -> Reply {
        let [replies, steps, allowance] =
            [&self.replies, &self.steps, &self.allowance].map(Cell::get);
        let reply = call();
        self.replies.set(replies);
        if !is_write {
            self.steps.set(steps);
            self.allowance.set(allowance);
        }
        reply
    }

    #[inline]
    fn bytes(&self) -> u64 {
        // A write's reply is built, and then encoded into its completion record.
        let copies = if self.scope == Scope::Query { 1 } else { 2 };
        let replies = self.replies.get().saturating_mul(copies);
        replies.saturating_add(self.scratch.get()).saturating_add(self.written.get())
    }

    /// Returns whether the running command must take effect regardless of its cost.
    fn is_exempt(&self) -> bool {
        self.scope == Scope::Unbudgeted && self.is_writing.get()
    }

    fn check(&self) -> Result<(), Reply> {
        self.update_exceeded().map_or(Ok(()), |resource| Err(self.error(resource)))
    }

    /// Compares the charges with the budget, and returns the first limit that was exceeded.
    #[inline(always)]
    fn update_exceeded(&self) -> Option<Resource> {
        if self.exceeded.get().is_none() {
            if self.bytes() > self.budget.bytes {
                self.exceeded.set(Some(Resource::Bytes));
            } else if self.steps.get() > self.budget.steps.saturating_add(self.allowance.get()) {
                self.exceeded.set(Some(Resource::Steps));
            }
        }
        self.exceeded.get()
    }

    #[cold]
    fn error(&self, resource: Resource) -> Reply {
        let Budget { bytes, steps } = self.budget;
        let limit = match resource {
            Resource::Bytes => format!("command-bytes-max ({bytes} bytes of replies and values)"),
            Resource::Steps => format!("command-work-max ({steps} steps of repeated work)"),
            Resource::Transfer => {
                format!("transfer-bytes-max ({TRANSFER_BYTES_MAX} bytes written to other groups)")
            }
            Resource::Effects(bytes) => {
                format!("effects-bytes-max ({bytes} bytes of effects and keys; follows `memory`)")
            }
            Resource::Execution(bytes) => {
                format!("execution-bytes-max ({bytes} bytes of loaded values; follows `memory`)")
            }
        };
        let outcome = match self.scope {
            Scope::Query => "ask for less at once",
            Scope::Command | Scope::Transaction => "nothing was written",
            Scope::Unbudgeted => "its writes took effect, but its reply was dropped",
        };
        Reply::Error(format!("ERR the request exceeds {limit}; {outcome}").into())
    }

    fn with_key_usage<T>(&self, key: &[u8], update: impl FnOnce(&mut KeyUsage) -> T) -> T {
        update(self.keys.borrow_mut().get_or_insert_default().entry(hash64(0, key)).or_default())
    }
}

/// Returns the steps to copy a string.
fn copy_steps(bytes: u64) -> u64 {
    bytes / BYTES_PER_STEP + bytes.saturating_sub(CACHED_BYTES) / 4
}

#[inline]
fn add(counter: &Cell<u64>, amount: u64) {
    counter.set(counter.get().saturating_add(amount));
}

/// The handle through which a command charges its budget ([`Access::meter`](crate::Access::meter)).
///
/// A charge that exceeds the budget returns an error reply, which the command propagates.
#[derive(Clone, Copy, Debug)]
pub struct Meter<'a>(Option<&'a Usage>);

/// The usage at the start of a command, from [`Meter::begin`].
pub struct Mark {
    replies: u64,
    was_writing: bool,
}

impl<'a> Meter<'a> {
    /// The meter of a state without a budget.
    pub const UNLIMITED: Self = Self(None);

    /// Returns the usage, unless the running command is exempt from charges.
    fn charged(self) -> Option<&'a Usage> {
        self.0.filter(|usage| !usage.is_exempt())
    }

    /// Returns the usage of a write of many commands or values.
    fn transaction(self) -> Option<&'a Usage> {
        self.0.filter(|usage| usage.scope == Scope::Transaction)
    }

    /// Returns whether the running command is a write.
    #[inline]
    pub fn is_writing(self) -> bool {
        self.0.is_some_and(|usage| usage.is_writing.get())
    }

    /// Returns whether the running command is charged, so that it can skip an expensive cost
    /// calculation if not.
    pub(crate) fn is_charged(self) -> bool {
        self.charged().is_some()
    }

    /// Returns the budget's bytes, if the running command is charged.
    pub(crate) fn bytes_max(self) -> Option<u64> {
        self.charged().map(|usage| usage.budget.bytes)
    }

    /// Starts metering a command. Pass the result to [`Meter::finish`].
    #[inline]
    pub fn begin(self, is_write: bool) -> Option<Mark> {
        let usage = self.0?;
        add(&usage.allowance, COMMAND_STEPS);
        Some(Mark { replies: usage.replies.get(), was_writing: usage.is_writing.replace(is_write) })
    }

    /// Finishes a command. The charge for its reply replaces those for its intermediate results and
    /// nested replies. Returns the reply, or the budget error.
    #[inline(always)]
    pub fn finish(self, mark: Option<Mark>, reply: Reply) -> Reply {
        let (Some(usage), Some(mark)) = (self.0, mark) else { return reply };
        usage.is_writing.set(mark.was_writing);
        usage.scratch.set(0);
        usage.replies.set(mark.replies.saturating_add(reply_weight(&reply)));
        match usage.update_exceeded() {
            None => reply,
            Some(resource) => usage.error(resource),
        }
    }

    /// Returns whether the budget is spent.
    #[inline]
    pub(crate) fn is_exceeded(self) -> bool {
        self.0.is_some_and(|usage| usage.exceeded.get().is_some())
    }

    /// Returns whether the write will be rolled back, so that its remaining commands can be
    /// skipped.
    #[inline]
    pub fn is_aborted(self) -> bool {
        self.is_exceeded() && self.0.is_some_and(|usage| usage.scope != Scope::Unbudgeted)
    }

    /// Charges memory that the command holds until it ends.
    pub fn hold(self, bytes: u64) -> Result<(), Reply> {
        let Some(usage) = self.charged() else { return Ok(()) };
        add(&usage.scratch, bytes);
        usage.check()
    }

    /// Charges work.
    pub fn work(self, steps: u64) -> Result<(), Reply> {
        let Some(usage) = self.charged() else { return Ok(()) };
        add(&usage.steps, steps);
        usage.check()
    }

    /// Charges work on the value of `key`. The first few scans of each key are free.
    pub(crate) fn scan(self, key: &[u8], steps: u64) -> Result<(), Reply> {
        if let Some(usage) = self.charged().filter(|_| steps > COMMAND_STEPS) {
            let increase = usage.with_key_usage(key, |key| {
                let increase = steps.saturating_sub(key.scanned);
                key.scanned += increase;
                increase
            });
            add(&usage.allowance, increase.saturating_mul(FREE_SCANS));
        }
        self.work(steps)
    }

    /// Charges a pass over `count` elements of `key`, totalling `bytes`.
    pub fn scan_elements(self, key: &[u8], count: usize, bytes: usize) -> Result<(), Reply> {
        let steps = (count as u64).saturating_mul(ELEMENT_STEPS);
        self.scan(key, steps.saturating_add(bytes as u64 / 4))
    }

    /// Charges a value lookup: fetching a large string, or decoding a small collection. Returns
    /// whether the command may continue.
    #[inline]
    pub fn read(self, key: &[u8], value: &Value) -> bool {
        let is_free = matches!(value, Value::String(bytes) if bytes.len() < AMBIGUOUS_BYTES);
        is_free && !self.is_exceeded() || self.charge_read(key, value)
    }

    fn charge_read(self, key: &[u8], value: &Value) -> bool {
        let Some(usage) = self.charged() else { return true };
        match value {
            _ if usage.exceeded.get().is_some() => false,
            Value::String(bytes) if bytes.len() >= AMBIGUOUS_BYTES => {
                self.assemble(key, bytes.len()) && self.fetch_string(key, bytes.len())
            }
            Value::Encoded(_, encoding) if encoding.len() >= AMBIGUOUS_BYTES => {
                self.scan(key, encoding.len() as u64 / 2).is_ok()
            }
            _ => true,
        }
    }

    /// Charges a lookup like [`Meter::read`], for a command that needs no contiguous string.
    pub fn read_partial(self, key: &[u8], value: &Value) -> bool {
        let Some(len) = value.string_len().filter(|len| *len > PatchedString::SMALL_BYTES_MAX)
        else {
            return self.read(key, value);
        };
        // A string that the transaction has written is in memory.
        let is_written = |usage: &Usage| usage.with_key_usage(key, |key| key.written > 0);
        self.work(0).is_ok()
            && (self.transaction().is_some_and(is_written) || self.fetch_string(key, len))
    }

    fn fetch_string(self, key: &[u8], len: usize) -> bool {
        // Rereading the same string is free, e.g. for repeated GETBITs on one bitmap.
        let hash = Some(hash64(0, key));
        self.charged().is_none_or(|usage| usage.last_read.replace(hash) == hash)
            || self.scan(key, len as u64 / BYTES_PER_STEP).is_ok()
    }

    /// Charges making a string contiguous, if the transaction has patched it. Returns whether the
    /// command may continue.
    pub(crate) fn assemble(self, key: &[u8], len: usize) -> bool {
        let was_patched =
            |usage: &Usage| usage.with_key_usage(key, |key| std::mem::take(&mut key.is_patched));
        len <= PatchedString::SMALL_BYTES_MAX
            || !self.transaction().is_some_and(was_patched)
            || self.work(copy_steps(len as u64)).is_ok()
    }

    /// Returns the value to store for a string that was modified in part. From cluster version 4 on,
    /// a large one stays patched, and its work is that of the modified chunks. Any other is
    /// contiguous, and charged by [`Meter::write`].
    pub fn patch(self, rules: Rules, key: &[u8], string: PatchedString) -> Value {
        if !rules.patched_strings() || string.len() <= PatchedString::SMALL_BYTES_MAX {
            return Value::String(string.to_bytes());
        }
        if let Some(usage) = self.transaction() {
            let (len, copied) = (string.len() as u64, string.copied_bytes() as u64);
            let before = usage.with_key_usage(key, |key| {
                key.is_patched |= copied > 0;
                std::mem::replace(&mut key.written, len)
            });
            usage.written.set(usage.written.get().saturating_sub(before).saturating_add(len));
            drop(self.work(copy_steps(copied) + len / PATCHED_BYTES_PER_STEP));
        } else if let Some(usage) = self.charged() {
            add(&usage.written_free, string.len() as u64);
        }
        string.into_value()
    }

    /// Charges the row of a written value. Large collections are updated page by page, in
    /// proportion to the request, so they are charged only when written whole, with
    /// `Meter::copy`.
    pub fn write(self, key: &[u8], value: &Value) {
        let bytes = match value {
            Value::String(bytes) => bytes.len(),
            Value::Encoded(_, encoding) if encoding.len() >= AMBIGUOUS_BYTES => encoding.len(),
            _ => return,
        };
        let Some(usage) = self.charged() else { return };
        if usage.scope != Scope::Transaction {
            return add(&usage.written_free, bytes as u64);
        }
        // The row replaces the transaction's previous write to this key, e.g. for repeated SETBITs
        // on one bitmap.
        if bytes >= AMBIGUOUS_BYTES {
            let before = usage.with_key_usage(key, |key| {
                key.is_patched = false;
                std::mem::replace(&mut key.written, bytes as u64)
            });
            usage.written.set(usage.written.get().saturating_sub(before));
        }
        add(&usage.written, bytes as u64);
        // The usage retains the error, which aborts the transaction after this command.
        drop(self.work(copy_steps(bytes as u64)));
    }

    /// Charges a collection that is about to be written whole under `key`.
    pub(crate) fn copy(self, key: &[u8], value: &Value) -> Result<(), Reply> {
        let Some(usage) = self.charged() else { return Ok(()) };
        let bytes = match value {
            Value::String(_) => return Ok(()),
            value => copied_bytes(value),
        };
        if usage.scope != Scope::Transaction {
            add(&usage.written_free, bytes);
            return Ok(());
        }
        add(&usage.written, bytes);
        self.scan(key, bytes.saturating_mul(BUILD_STEPS_PER_BYTE))
    }

    /// Charges a command that another group has executed. `written` replaces the earlier charge for the
    /// value of `key`, unless it is zero.
    pub(crate) fn add_shipped(self, key: &[u8], steps: u64, written: u64) {
        if let Some(usage) = self.transaction().filter(|_| written > 0) {
            let before =
                usage.with_key_usage(key, |key| std::mem::replace(&mut key.written, written));
            usage.written.set(usage.written.get().saturating_sub(before).saturating_add(written));
        }
        drop(self.work(steps));
    }

    /// Checks the bytes that a cross-group transaction must send to its participants.
    pub fn transfer(self, bytes: impl FnOnce() -> u64) {
        if let Some(usage) = self.0.filter(|usage| usage.scope != Scope::Unbudgeted)
            && !self.is_exceeded()
            && bytes() > TRANSFER_BYTES_MAX
        {
            usage.exceeded.set(Some(Resource::Transfer));
        }
    }

    /// Aborts the write because of a limit that the caller tracks.
    pub(crate) fn exceed(self, resource: Resource) {
        if let Some(usage) = self.0.filter(|_| !self.is_exceeded()) {
            usage.exceeded.set(Some(resource));
        }
    }

    /// Charges one element of a reply under construction, and returns it.
    pub(crate) fn element(self, element: Reply) -> Result<Reply, Reply> {
        Ok(if self.keeps(reply_weight(&element))? { element } else { Reply::Nil })
    }

    /// Charges a part of a reply, and returns whether to keep it.
    #[inline(always)]
    fn keeps(self, weight: u64) -> Result<bool, Reply> {
        let Some(usage) = self.0 else { return Ok(true) };
        add(&usage.scratch, weight);
        match usage.update_exceeded() {
            None => Ok(true),
            // The command must run to completion, but its reply will be dropped.
            Some(_) if usage.is_exempt() => Ok(false),
            Some(resource) => Err(usage.error(resource)),
        }
    }

    /// Collects the elements of a reply, up to the budget.
    pub(crate) fn collect(
        self,
        elements: impl IntoIterator<Item = Reply>,
    ) -> Result<Vec<Reply>, Reply> {
        self.collect_parts(elements.into_iter(), reply_weight, || Reply::Nil)
    }

    /// Collects the pairs of a reply, up to the budget.
    pub(crate) fn collect_pairs(
        self,
        pairs: impl IntoIterator<Item = (Reply, Reply)>,
    ) -> Result<Vec<(Reply, Reply)>, Reply> {
        let weight = |(first, second): &(Reply, Reply)| reply_weight(first) + reply_weight(second);
        self.collect_parts(pairs.into_iter(), weight, || (Reply::Nil, Reply::Nil))
    }

    #[inline(always)]
    fn collect_parts<T>(
        self,
        parts: impl Iterator<Item = T>,
        weight: impl Fn(&T) -> u64,
        dropped: impl Fn() -> T,
    ) -> Result<Vec<T>, Reply> {
        /// The most parts for which room is made before they are charged.
        const RESERVED_MAX: usize = 256;
        let (least, most) = parts.size_hint();
        let mut collected = Vec::with_capacity(most.unwrap_or(least).min(RESERVED_MAX));
        for part in parts {
            let part = collected.push_mut(part);
            if !self.keeps(weight(part))? {
                *part = dropped();
            }
        }
        collected.shrink_to(2 * collected.len());
        Ok(collected)
    }
}

/// Returns the logical size of a value, which is independent of its in-memory representation.
pub fn logical_bytes(value: &Value) -> u64 {
    match value {
        Value::Collection(collection) if collection.bytes() > INLINE_BYTES => {
            collection.bytes() as u64
        }
        value => value.to_bytes().len() as u64,
    }
}

/// Returns the bytes charged for a value that is written whole. Loads no pages of a large one.
pub(crate) fn copied_bytes(value: &Value) -> u64 {
    match value {
        // Short elements take many times their size in a tree.
        Value::Collection(tree) if tree.bytes() > INLINE_BYTES => {
            tree.bytes().max(tree.weight() / 2) as u64
        }
        value => logical_bytes(value),
    }
}

/// Returns the bytes charged for a reply.
#[inline]
pub fn reply_weight(reply: &Reply) -> u64 {
    match reply {
        Reply::Ok | Reply::Nil | Reply::Integer(_) | Reply::Double(_) => ELEMENT_BYTES,
        Reply::Bulk(bytes) => ELEMENT_BYTES + bytes.len() as u64,
        _ => weight_of_any(reply),
    }
}

#[inline(never)]
fn weight_of_any(reply: &Reply) -> u64 {
    let content = match reply {
        Reply::Status(bytes)
        | Reply::Bulk(bytes)
        | Reply::Decimal(bytes)
        | Reply::BigNumber(bytes)
        | Reply::Verbatim(bytes)
        | Reply::Error(bytes) => bytes.len() as u64,
        Reply::Array(items) | Reply::Set(items) => items.iter().map(reply_weight).sum(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Keyed(pairs) => {
            pairs.iter().map(|(first, second)| reply_weight(first) + reply_weight(second)).sum()
        }
        Reply::Ok
        | Reply::Simple(_)
        | Reply::Nil
        | Reply::NilArray
        | Reply::Integer(_)
        | Reply::Double(_)
        | Reply::Boolean(_) => 0,
    };
    ELEMENT_BYTES + content
}
