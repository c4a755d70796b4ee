//! Function shipping: commands on the large values of remote groups.
//!
//! A remote group withholds large values from a fetch. A command that reads one, and has all its keys
//! in that group, is sent there with the batch's earlier writes to those keys. The group checks the
//! keys' versions against the read set, and executes it all on an overlay. So the reply is the one
//! that the coordinator would have computed, and is validated in the same way.
//!
//! Any other command that reads a withheld value makes the coordinator fetch it. So does a long series
//! of commands, once shipping them has cost as much as that fetch would (the ski rental strategy).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kontiki_types::{GroupId, Slot};
use kontiki_values::{Reply, Value};

use super::Speculation;
use super::expected_keys::ExpectedKeys;
use super::overlay::KeyRead;
use super::replay::replay;
use super::withheld::{History, Placeholder, Step};
use crate::budget::reply_weight;
use crate::command::generic::expiry::Ttl;
use crate::command::generic::keys::{Exists, ObjectUse, Touch, Type};
use crate::command::generic::sort::{Sort, SortStore};
use crate::command::txn::encoding::encode_field;
use crate::command::txn::fetch::{Detached, Fetch, Fetched, KeyState, ShipmentResult};
use crate::command::txn::shipment::Shipment;
use crate::command::txn::writes::Assign;
use crate::command::{LARGE, Parsed, Read, Write};
use crate::{Access, Record, TransferredValue};

/// The costs of a round trip and of replaying a short write, as numbers of fetched bytes.
const ROUND_TRIP_COST: u64 = 32 << 10;
const STEP_COST: u64 = 1 << 10;

/// The cost of fetching any withheld value, besides its bytes: a root row and a path of pages.
const FETCH_COST: u64 = 4 * ROUND_TRIP_COST;

/// The most writes and the highest cost of a shipped history, which the group replays for every command.
const HISTORY_STEPS_MAX: usize = 256;
const HISTORY_COST_MAX: u64 = 4 << 20;

/// The most keys of a shipped command, and the most bytes of it and its history.
const KEYS_MAX: usize = 64;
const SHIPPED_BYTES_MAX: usize = 1 << 20;

/// The costs of the commands that were shipped to a key since it was last fetched.
#[derive(Clone, Copy, Default)]
struct Rent {
    paid: u64,
    /// The most work of one of them, which approximates the bytes of the pages that it has visited.
    visited: u64,
}

/// The state of a batch's function shipping.
#[derive(Default)]
pub(super) struct Shipping {
    rents: RefCell<BTreeMap<Bytes, Rent>>,
    /// The number of the last [`Step`].
    last_step: u64,
    /// Whether lookups need no withheld value, as for an estimate.
    pub(super) keeps_placeholders: Cell<bool>,
    pub(super) command: CommandKeys,
}

/// The remote keys of the running command.
#[derive(Default)]
pub(super) struct CommandKeys {
    /// The keys for which a placeholder suffices.
    unread: BTreeSet<Bytes>,
    /// The others, until the command needs the first withheld value.
    read: RefCell<Vec<Bytes>>,
    /// The withheld values among them, which are then fetched together.
    values: RefCell<ExpectedKeys>,
}

/// A shipped command whose result is not in the overlay yet.
pub(super) struct Shipped {
    is_write: bool,
    first_key: Bytes,
    result: ShipmentResult,
    /// The history of the values that it has modified.
    history: Arc<History>,
}

impl Shipped {
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.result.reply, Reply::Error(_))
    }
}

/// Returns whether a command may access keys that it does not name.
fn has_patterns(command: &Parsed) -> bool {
    let sorting = command.data::<Sort>().map(|sort| &sort.how);
    sorting
        .or(command.data::<SortStore>().map(|sort| &sort.how))
        .is_some_and(|it| it.has_patterns())
}

/// Returns whether a command may need more of a key than its existence, type and expiry.
fn reads_value(command: &Parsed, key: &Bytes) -> bool {
    match command {
        Parsed::Write(Write::Data(write)) => write.reads(key) || has_patterns(command),
        Parsed::Read(Read::IfLive { .. } | Read::IfKind { .. }) => false,
        _ => {
            command.data::<Exists>().is_none()
                && command.data::<Touch>().is_none()
                && command.data::<Type>().is_none()
                && command.data::<Ttl>().is_none()
                && command.data::<ObjectUse>().is_none()
        }
    }
}

impl Speculation<'_> {
    /// Executes a client's or a script's read.
    pub(super) fn execute_read(&mut self, read: &Read) -> Reply {
        let mut is_remote = false;
        read.each_key(&mut |key| is_remote = is_remote || self.remote_group_of(key).is_some());
        if is_remote {
            self.execute_remote(&Parsed::Read(read.clone()))
        } else {
            read.execute(self)
        }
    }

    /// Executes a write on the overlay, without recording its effects.
    pub(super) fn execute_write(&mut self, write: &Write) -> Reply {
        let mut is_remote = false;
        if !matches!(write, Write::Data(command) if command.is_blind()) {
            write.each_key(&mut |key| is_remote = is_remote || self.remote_group_of(key).is_some());
        }
        if is_remote {
            self.execute_remote(&Parsed::Write(write.clone()))
        } else {
            write.execute(self)
        }
    }

    /// Returns a key's group, if reading the key takes a network round trip.
    fn remote_group_of(&self, key: &[u8]) -> Option<GroupId> {
        let groups = self.source.remote_groups()?;
        groups.owner(Slot::of(key)).filter(|group| groups.is_remote(*group))
    }

    /// Executes a command that has keys in a remote group.
    fn execute_remote(&mut self, command: &Parsed) -> Reply {
        let keys = command.keys();
        if keys.len() > 1 {
            self.expect_keys(&mut keys.iter().map(|key| (*key).clone()));
        }
        if keys.len() <= KEYS_MAX {
            if let Some(shipped) = self.ship(command, &keys) {
                return self.adopt(shipped);
            }
            if let Some(reply) = self.ship_stream_reads(command, &keys) {
                return reply;
            }
        }
        self.execute_here(command)
    }

    /// Executes a command, and fetches the withheld values that it reads.
    pub(super) fn execute_here(&mut self, command: &Parsed) -> Reply {
        let (read, unread): (Vec<_>, _) =
            command.keys().into_iter().cloned().partition(|key| reads_value(command, key));
        self.shipping.command = CommandKeys {
            unread: unread.into_iter().collect(),
            read: RefCell::new(read),
            values: RefCell::default(),
        };
        let reply = match command {
            _ if self.turns_out_long(command) => {
                self.defer();
                Reply::Nil
            }
            Parsed::Read(read) => read.execute(self),
            Parsed::Write(write) => write.execute(self),
        };
        self.shipping.command = CommandKeys::default();
        reply
    }

    /// Returns whether a command would hold up its batch. The estimate for its request has ignored the
    /// withheld values. A script, which has taken the interpreter, has a time limit instead.
    fn turns_out_long(&self, command: &Parsed) -> bool {
        self.source.base.is_quick()
            && self.interpreter.is_some()
            && self.shipping.command.read.borrow().iter().any(|key| self.is_known_withheld(key))
            && command.work_in(self) >= LARGE
    }

    /// Executes a command in the group of its keys. Returns `None` if it must be executed here.
    pub(super) fn ship(&mut self, command: &Parsed, keys: &[&Bytes]) -> Option<Shipped> {
        let withholding = self.source.withholding?;
        let group = self.remote_group_of(keys.first()?)?;
        let is_data =
            matches!(command, Parsed::Read(Read::Data(_)) | Parsed::Write(Write::Data(_)));
        if !is_data || has_patterns(command) || keys.iter().any(|key| self.group_of(key) != group) {
            return None;
        }
        let withheld = self.keys_to_ship_to(command, keys);
        if withheld.is_empty() || self.is_stopped() {
            return None;
        }
        let (mut history, encoded) = (self.history_of(command, keys)?, encode_field(command));
        let (history_cost, commands) = (history.cost(), history.commands());
        if history_cost > HISTORY_COST_MAX
            || commands.len() > HISTORY_STEPS_MAX
            || commands.iter().chain([&encoded]).map(Bytes::len).sum::<usize>() > SHIPPED_BYTES_MAX
        {
            return None;
        }
        let version = |key: &Bytes| (key.clone(), self.base_record(key).map(|it| it.version));
        let shipment = Shipment {
            withholding,
            versions: history.stored.keys().map(version).collect(),
            history: commands,
            command: encoded.clone(),
        };
        let result = match self.fetch(group, &Fetch::Shipment(Box::new(shipment))) {
            Some(Fetched::Result(result)) => *result,
            Some(Fetched::Declined) => return None,
            _ => return self.fail_as_stale(),
        };
        // Fetching a byte takes about as long as five budget steps, or two units of work.
        let cost = STEP_COST + encoded.len() as u64 + result.work / 2 + result.steps / 5;
        for key in withheld {
            let rent = self.shipping.rents.get_mut().entry(key).or_default();
            rent.paid += ROUND_TRIP_COST + history_cost + cost + reply_weight(&result.reply);
            rent.visited = rent.visited.max(result.work);
        }
        self.add_step(&mut history, Step { command: encoded, cost });
        let (is_write, first_key) = (matches!(command, Parsed::Write(_)), keys[0].clone());
        Some(Shipped { is_write, first_key, result, history: Arc::new(history) })
    }

    /// Returns the keys whose withheld values a command reads, unless fetching them is due.
    fn keys_to_ship_to(&self, command: &Parsed, keys: &[&Bytes]) -> Vec<Bytes> {
        let (mut withheld, mut is_due) = (Vec::new(), true);
        for &key in keys.iter().filter(|key| reads_value(command, key)) {
            let Some(record) = self.current_record(key) else { continue };
            if let Some(placeholder) = Placeholder::of(&record.value)
                && placeholder.replayed.get().is_none()
            {
                let rent = self.shipping.rents.borrow().get(key).copied().unwrap_or_default();
                let bytes = placeholder.summary.fetch_bytes.max(rent.visited);
                is_due &= rent.paid >= FETCH_COST.saturating_add(bytes);
                withheld.push(key.clone());
            }
        }
        if is_due { Vec::new() } else { withheld }
    }

    /// Returns the writes that give `keys` their current values, or `None` if a large value would have
    /// to be sent.
    fn history_of(&mut self, command: &Parsed, keys: &[&Bytes]) -> Option<History> {
        let mut history = History::default();
        for &key in keys {
            let Some(record) = self.pending_change(key) else {
                history.add_stored(key, reads_value(command, key));
                continue;
            };
            // The result depends on the key's expiry, even if the command does not read its value.
            let record = record.filter(|record| self.is_live(record));
            let value = record.as_ref().map(|record| &record.value);
            if let Some(placeholder) = value.and_then(Placeholder::of) {
                history.merge(placeholder.history.as_ref()?);
                continue;
            }
            if value.is_some_and(|value| value.is_paged() || value.weight() > SHIPPED_BYTES_MAX) {
                return None;
            }
            let value = record.as_ref().map(TransferredValue::of);
            let assign = Assign { key: key.clone(), value, events: Vec::new() };
            let command = encode_field(&Parsed::Write(assign.into()));
            self.add_step(&mut history, Step { cost: STEP_COST + command.len() as u64, command });
            // Assigning a deletion looks the key up.
            if record.is_none() {
                history.add_stored(key, false);
            }
        }
        Some(history)
    }

    fn add_step(&mut self, history: &mut History, step: Step) {
        self.shipping.last_step += 1;
        history.steps.insert(self.shipping.last_step, step);
    }

    /// Applies a shipped command's result to the overlay, the budget and the statistics.
    pub(super) fn adopt(&mut self, shipped: Shipped) -> Reply {
        let Shipped { is_write, first_key, result, history } = shipped;
        let ShipmentResult { reply, changes, accessed, lookups, steps, written, .. } = result;
        let mark = self.meter().begin(is_write);
        let written = if changes.is_empty() { 0 } else { written };
        for (key, KeyState { version, expires, value }) in changes {
            let value = match value {
                None => {
                    self.change(&key, None);
                    continue;
                }
                Some(Detached::Whole(value)) => value,
                Some(Detached::Withheld(summary)) => {
                    Placeholder::value(summary, Some(Arc::clone(&history)))
                }
                Some(Detached::Paged(..)) => {
                    self.fail_as_stale::<()>();
                    break;
                }
            };
            self.put_record(&key, Record { value, expires, version });
        }
        accessed.iter().for_each(|key| self.note_key_access(key));
        self.hits.update(|hits| hits + lookups.0);
        self.misses.update(|misses| misses + lookups.1);
        self.meter().add_shipped(&first_key, steps, written);
        self.meter().finish(mark, reply)
    }

    /// Replaces a placeholder by its value, unless the running command does not read it. Returns `None`
    /// if the write must stop.
    #[inline]
    pub(super) fn reveal(&self, key: &[u8], record: Record) -> Option<Record> {
        let Some(placeholder) = Placeholder::of(&record.value) else { return Some(record) };
        if self.shipping.keeps_placeholders.get() || self.shipping.command.unread.contains(key) {
            return Some(record);
        }
        let key = Bytes::copy_from_slice(key);
        let value = match (&placeholder.history, placeholder.replayed.get()) {
            (None, _) => self.stored_record(&key)?.value,
            (Some(_), Some(value)) => value.clone(),
            (Some(history), None) => {
                let value = self.replay(&key, history)?;
                placeholder.replayed.get_or_init(|| value).clone()
            }
        };
        Some(Record { value, ..record })
    }

    fn replay(&self, key: &Bytes, history: &History) -> Option<Value> {
        let record =
            |key, is_read| if is_read { self.stored_record(key) } else { self.base_record(key) };
        let stored =
            history.stored.iter().map(|(key, is_read)| (key, record(key, *is_read))).collect();
        // A record that could not be read looks absent.
        if self.must_retry() || self.is_stopped() {
            return None;
        }
        replay(self.source.base, self.now, stored, &history.commands(), key)
            .or_else(|| self.fail_as_stale())
    }

    /// Like [`Speculation::base_record`], but fetches a withheld value.
    fn stored_record(&self, key: &Bytes) -> Option<Record> {
        let known = self.base_record(key)?;
        if Placeholder::of(&known.value).is_none() {
            return Some(known);
        }
        let groups = self.source.remote_groups().filter(|_| !self.must_retry())?;
        let CommandKeys { read, values, .. } = &self.shipping.command;
        let others = read.take().into_iter().filter(|key| self.is_known_withheld(key));
        let state = {
            let mut values = values.borrow_mut();
            std::iter::once(key.clone()).chain(others).for_each(|key| values.add(key, groups));
            values.get(key, groups, None)
        };
        let group = self.group_of(key);
        let record = state
            .filter(|(_, state)| state.version == known.version)
            .and_then(|(_, state)| self.open(group, key, state))
            .or_else(|| self.fail_as_stale())?;
        if self.source.add_to_cache(&record.value) {
            let read =
                KeyRead { group, version: Some(known.version), record: Some(record.clone()) };
            self.reads.borrow_mut().keys.insert(key.clone(), read);
        }
        // A value that is not cached, or is evicted, is withheld again.
        self.shipping.rents.borrow_mut().remove(key);
        Some(record)
    }

    /// Returns whether a key's value is known to be withheld, without fetching anything.
    fn is_known_withheld(&self, key: &[u8]) -> bool {
        let read = || self.cached_read(key).map(|read| read.record);
        match self.pending_change(key).or_else(read) {
            Some(record) => record.is_some_and(|it| Placeholder::of(&it.value).is_some()),
            None => self.source.has_withheld(key),
        }
    }
}
