//! The placeholders for large values that stay in their group.
//!
//! A placeholder has the type and the deadlines of its value, which is enough to test, delete or
//! overwrite the key. Once a shipped command has modified the value, it also has the writes that
//! compute it from the stored keys.
//!
//! Invariant: no command sees a placeholder for a key whose value it reads.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kontiki_values::collection::field_expiry::FieldExpiry;
use kontiki_values::collection::pages::Paged;
use kontiki_values::{Collection, EncodingLimits, Kind, Value};

use crate::command::txn::shipment::Summary;

/// The approximate memory of a placeholder, without its history.
pub(super) const PLACEHOLDER_BYTES: usize = 128;

/// A write in a [`History`].
#[derive(Clone, Debug)]
pub(super) struct Step {
    /// The encoded command.
    pub(super) command: Bytes,
    /// The cost of sending and replaying it, as a number of fetched bytes that would cost as much.
    pub(super) cost: u64,
}

/// The writes that compute a value from stored keys.
///
/// Invariant: it includes every earlier write on which one of its writes depends. So the union of two
/// histories computes the values of both.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// The keys whose stored values the writes may access, and whether they may read the values.
    /// All are in the read set.
    pub(super) stored: BTreeMap<Bytes, bool>,
    /// The writes, by their order in the batch.
    pub(super) steps: BTreeMap<u64, Step>,
}

impl History {
    pub(super) fn add_stored(&mut self, key: &Bytes, is_read: bool) {
        *self.stored.entry(key.clone()).or_default() |= is_read;
    }

    pub(super) fn merge(&mut self, other: &Self) {
        other.stored.iter().for_each(|(key, is_read)| self.add_stored(key, *is_read));
        self.steps.extend(other.steps.iter().map(|(number, step)| (*number, step.clone())));
    }

    pub(super) fn cost(&self) -> u64 {
        self.steps.values().fold(0, |total, step| total.saturating_add(step.cost))
    }

    pub(super) fn commands(&self) -> Vec<Bytes> {
        self.steps.values().map(|step| step.command.clone()).collect()
    }
}

/// A placeholder for a value that was not fetched.
#[derive(Clone, Debug)]
pub(super) struct Placeholder {
    pub(super) summary: Summary,
    /// `None` for the stored value.
    pub(super) history: Option<Arc<History>>,
    /// The result of the history, once the coordinator has replayed it.
    pub(super) replayed: OnceLock<Value>,
}

impl Placeholder {
    pub(super) fn value(summary: Summary, history: Option<Arc<History>>) -> Value {
        Value::Collection(Arc::new(Self { summary, history, replayed: OnceLock::new() }))
    }

    #[inline]
    pub(super) fn of(value: &Value) -> Option<&Self> {
        let Value::Collection(collection) = value else { return None };
        (&**collection as &dyn Any).downcast_ref()
    }
}

fn no_content() -> ! {
    unreachable!("a command has read a withheld value")
}

impl Collection for Placeholder {
    fn kind(&self) -> Kind {
        self.summary.kind
    }

    fn field_expiry(&self) -> FieldExpiry {
        let Summary { next_field_deadline, last_field_deadline, .. } = self.summary;
        FieldExpiry { first: next_field_deadline, last: last_field_deadline }
    }

    fn put(&self, _: &mut Vec<u8>) {
        no_content()
    }

    fn weight(&self) -> usize {
        PLACEHOLDER_BYTES
    }

    fn is_large(&self) -> bool {
        true
    }

    fn is_empty(&self) -> bool {
        no_content()
    }

    fn encoding(&self, _: &EncodingLimits) -> &'static str {
        no_content()
    }

    fn each_tree(&mut self, _: &mut dyn FnMut(&mut dyn Paged)) {}

    fn put_root_row(&self, _: &mut Vec<u8>) {
        no_content()
    }

    fn put_part(&self, _: usize, _: usize, _: &mut Vec<u8>) -> Option<usize> {
        no_content()
    }

    fn copied(&self) -> Arc<dyn Collection> {
        Arc::new(self.clone())
    }
}
