//! The list-append workload, whose check for strict serializability scales to millions of
//! transactions. The technique is Elle's (Kingsbury and Alvaro, 2020).
//!
//! A transaction reads whole lists, and appends unique elements to them. A list therefore reveals
//! the order of all its writes, so nothing has to be searched:
//!
//! - Each reply must agree with the earlier ones on the element at each position. This is checked
//!   at once, and only the observed length is kept.
//! - At the end, the write-write, write-read, read-write and real-time dependencies between the
//!   transactions must have no cycle.
//!
//! The workload has no I/O and no clock: a driver sends the requests, and reports the outcomes.

mod dependencies;
mod graph;
#[cfg(test)]
mod tests;
mod transaction;

use kontiki_resp::Reply;

use crate::history::{Outcome, Request};
use crate::invariants::{Checked, Violation};
use crate::random::Random;
use transaction::{Access, Element, Status, Transaction, key_name};

/// The number of lists in use at a time.
const ACTIVE_LISTS: usize = 512;
/// The number of transactions that are generated from one [`Profile`].
const PROFILE_TRANSACTIONS: usize = 400;
/// The number of appends after which a list is retired, which bounds the size of a read.
const APPENDS_MAX: u32 = 32;
/// The number of lists that one of the final transactions reads.
const FINAL_READS: usize = 16;

/// The generator and the history of a run.
pub struct ListAppend {
    random: Random,
    transactions: Vec<Transaction>,
    /// The elements of each list, as far as replies have revealed them.
    lists: Vec<Vec<Option<Element>>>,
    /// The lists in use, each with its number of appends.
    active: [(u32, u32); ACTIVE_LISTS],
    profile: Profile,
    committed: u64,
    /// Whether a disk has been filled, so that writes may be refused for lack of space.
    pub(crate) expects_full_disk: bool,
}

/// The parameters of the generator, which change during a run. Contended transactions conflict, lock
/// and share a batch. Uncontended ones commit on their own, so that many commits overlap.
struct Profile {
    /// The number of active lists that transactions choose from.
    lists: u64,
    accesses_min: u64,
    append_permille: u64,
    script_permille: u64,
}

impl Profile {
    const CONTENDED: Self =
        Self { lists: 16, accesses_min: 1, append_permille: 600, script_permille: 250 };
    const UNCONTENDED: Self = Self {
        lists: ACTIVE_LISTS as u64,
        accesses_min: 2,
        append_permille: 850,
        script_permille: 50,
    };
}

/// The handle of a transaction in flight.
#[derive(Debug)]
pub struct Invocation(u32);

impl ListAppend {
    /// Creates a workload for a store that has none of its keys.
    pub fn new(random: Random) -> Self {
        Self {
            random,
            transactions: Vec::new(),
            lists: vec![Vec::new(); ACTIVE_LISTS],
            active: std::array::from_fn(|list| (list as u32, 0)),
            profile: Profile::CONTENDED,
            committed: 0,
            expects_full_disk: false,
        }
    }

    /// Returns the number of acknowledged transactions.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Generates a transaction, which must not be sent before `now`, in nanoseconds.
    pub fn invoke(&mut self, now: u64) -> (Invocation, Request) {
        if (self.transactions.len() + 1).is_multiple_of(PROFILE_TRANSACTIONS) {
            let is_contended = self.random.chance(350);
            self.profile = if is_contended { Profile::CONTENDED } else { Profile::UNCONTENDED };
        }
        let count = self.random.between(self.profile.accesses_min, 4);
        let accesses = (0..count).map(|_| self.random_access()).collect();
        self.begin(accesses, now)
    }

    /// Returns part `part` of a read of all lists, or `None` after the last. Two such passes in a
    /// row reveal every lost append, and every transaction that was applied in part.
    pub fn invoke_final_read(&mut self, part: usize, now: u64) -> Option<(Invocation, Request)> {
        let lists = (0..self.lists.len() as u32).skip(part * FINAL_READS).take(FINAL_READS);
        let reads: Vec<_> =
            lists.map(|list| Access { list, is_append: false, seen: None }).collect();
        (!reads.is_empty()).then(|| self.begin(reads, now))
    }

    /// Records a transaction's outcome.
    ///
    /// # Errors
    /// The reply is malformed, or contradicts an earlier one.
    pub fn complete(&mut self, Invocation(id): Invocation, outcome: Outcome) -> Checked {
        let transaction = &mut self.transactions[id as usize];
        let reply = match outcome {
            Outcome::Unknown => return Ok(()),
            Outcome::Refused { reason, at } => {
                transaction.status = Status::Refused { returned: at };
                return match reason.starts_with(b"CLUSTERDOWN")
                    || reason.starts_with(b"TRYAGAIN")
                    || self.expects_full_disk && reason.starts_with(b"MISCONF")
                {
                    true => Ok(()),
                    false => Err(self.unexpected(id, &Reply::Error(reason))),
                };
            }
            Outcome::Known { reply, at } => {
                transaction.status = Status::Committed { returned: at };
                reply
            }
        };
        let replies = match (transaction.accesses.len(), reply) {
            (1, reply) => vec![reply],
            (count, Reply::Array(replies)) if replies.len() == count => replies,
            (_, reply) => return Err(self.unexpected(id, &reply)),
        };
        self.committed += 1;
        let observe = |(access, reply)| self.observe(Element { transaction: id, access }, reply);
        (0..).zip(&replies).try_for_each(observe)
    }

    /// Checks that the history is strictly serializable, in O(n log n) time.
    ///
    /// # Errors
    /// The message lists the transactions of an anomaly.
    pub fn check(&self) -> Checked {
        dependencies::check(&self.transactions, &self.lists)
    }

    fn random_access(&mut self) -> Access {
        let slot = &mut self.active[self.random.below(self.profile.lists) as usize];
        let is_append = self.random.chance(self.profile.append_permille);
        let access = Access { list: slot.0, is_append, seen: None };
        slot.1 += u32::from(access.is_append);
        if slot.1 == APPENDS_MAX {
            *slot = (self.lists.len() as u32, 0);
            self.lists.push(Vec::new());
        }
        access
    }

    fn begin(&mut self, accesses: Vec<Access>, invoked: u64) -> (Invocation, Request) {
        let id = self.transactions.len() as u32;
        let is_script = self.random.chance(self.profile.script_permille);
        let transaction = Transaction { id, accesses, is_script, invoked, status: Status::Unknown };
        let request = transaction.request();
        self.transactions.push(transaction);
        (Invocation(id), request)
    }

    /// Records the reply to the access `at`.
    fn observe(&mut self, at: Element, reply: &Reply) -> Checked {
        let access = &mut self.transactions[at.transaction as usize].accesses[at.access as usize];
        let list = access.list;
        match (access.is_append, reply) {
            // A list that is much too long is not worth placing.
            (true, &Reply::Integer(length @ 1..=0xffff)) => {
                access.seen = Some(length as u32 - 1);
                self.place(at, list, length as usize - 1, at.transaction)
            }
            (false, Reply::Array(items)) => {
                access.seen = Some(items.len() as u32);
                items.iter().enumerate().try_for_each(|(position, item)| {
                    let element =
                        Element::parse(item, list).filter(|it| self.is_appended(*it, list));
                    let element = element.ok_or_else(|| self.unexpected(at.transaction, item))?;
                    self.place(element, list, position, at.transaction)
                })
            }
            _ => Err(self.unexpected(at.transaction, reply)),
        }
    }

    fn is_appended(&self, element: Element, list: u32) -> bool {
        let transaction = self.transactions.get(element.transaction as usize);
        let access = transaction.and_then(|it| it.accesses.get(element.access as usize));
        access.is_some_and(|access| access.is_append && access.list == list)
    }

    /// Records that transaction `witness` has found `element` at a position of a list.
    fn place(&mut self, element: Element, list: u32, position: usize, witness: u32) -> Checked {
        let elements = &mut self.lists[list as usize];
        elements.resize(elements.len().max(position + 1), None);
        let known = *elements[position].get_or_insert(element);
        if known == element {
            return Ok(());
        }
        let [first, second] =
            [known, element].map(|it| &self.transactions[it.transaction as usize]);
        let message = format!(
            "index {position} of {} had element {known}, but T{witness} finds {element} there\n  \
             {first}\n  {second}",
            key_name(list)
        );
        Err(Violation::new("No append is lost or reordered", message))
    }

    fn unexpected(&self, id: u32, reply: &Reply) -> Violation {
        let message = format!("unexpected reply {reply:?}\n  {}", self.transactions[id as usize]);
        Violation::new("Valid transactions run", message)
    }
}
