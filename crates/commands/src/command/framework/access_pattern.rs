//! The access pattern of a command: how much of a large value it visits.
//!
//! It decides whether the command runs inline, and whether it may work on a collection that does not
//! fit into memory. The latter is part of the cluster version.

use std::any::Any;

use bytes::Bytes;
use kontiki_values::collection::{BYTES_MAX, Collection};
use kontiki_values::{Kind, Reply, Rules, Value};

use crate::command::framework::traits::{FEW, LARGE};

/// The number of elements that a command may visit in any value without an estimate.
const ALWAYS_FEW: u64 = 128;

/// The most elements, and about the most bytes, in a page.
const PAGE_ELEMENTS: u64 = 32;
const PAGE_BYTES: u64 = 8 << 10;

/// The part of a value that a command visits, in elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pattern {
    /// Adjacent elements, which stay in memory.
    Range(u64),
    /// Adjacent elements, which are streamed.
    Scan(u64),
    /// Elements that may each be on another page.
    Random(u64),
    Whole,
}

/// A key of a command, with its value.
#[derive(Clone, Copy)]
pub(crate) struct Operand<'a> {
    pub(crate) key: &'a Bytes,
    pub(crate) value: &'a Value,
    pub(crate) rules: Rules,
}

impl<'a> Operand<'a> {
    /// Returns the value if it is a large collection of type `C`.
    pub(crate) fn collection<C: Any>(self) -> Option<&'a C> {
        let Value::Collection(collection) = self.value else { return None };
        (&**collection as &dyn Any).downcast_ref()
    }
}

impl Pattern {
    pub(crate) const NONE: Self = Self::Range(0);

    /// Returns whether the work is small for any value.
    #[inline]
    pub(crate) fn is_bounded(self) -> bool {
        matches!(self, Self::Range(count) | Self::Scan(count) | Self::Random(count) if count <= ALWAYS_FEW)
    }

    /// Estimates the work on `value`, of which [`LARGE`] takes about a millisecond.
    pub(crate) fn work(self, value: &Value) -> usize {
        const PER_ELEMENT: u64 = LARGE as u64 / FEW;
        let Value::Collection(collection) = value else { return value.weight() };
        let work = match self {
            // Long elements are shared or copied, which is quicker than processing short ones.
            Self::Range(count) | Self::Scan(count) => {
                count.saturating_mul(PER_ELEMENT.max(mean_bytes(&**collection) / 8))
            }
            Self::Random(count) => count.saturating_mul(4 * PER_ELEMENT),
            Self::Whole => u64::MAX,
        };
        work.min(collection.weight() as u64) as usize
    }

    /// Fails if the pages that the command would load exceed `bytes_max`, judging by logical sizes.
    pub(crate) fn check(self, collection: &dyn Collection, bytes_max: u64) -> Result<(), Reply> {
        let (mean, bytes_max) = (mean_bytes(collection), bytes_max.max(BYTES_MAX as u64));
        let trees = if collection.kind() == Kind::SortedSet { 2 } else { 1 };
        let loaded = match self {
            Self::Range(count) => count.saturating_mul(mean),
            Self::Scan(_) => 0,
            Self::Random(count) => {
                count.saturating_mul(trees * (mean * PAGE_ELEMENTS).min(PAGE_BYTES).max(mean))
            }
            Self::Whole => u64::MAX,
        };
        if loaded.min(collection.bytes() as u64) <= bytes_max {
            return Ok(());
        }
        let (limit, kind, size) =
            (bytes_max >> 20, collection.kind().name(), collection.bytes() >> 20);
        let hint = match self {
            Self::Whole => "read it by ranges or scans, and rename it only within its hash slot",
            _ => "work on fewer elements at once",
        };
        Err(Reply::Error(
            format!(
                "ERR the command would load more than {limit} MiB of a {kind} of {size} MiB; {hint}"
            )
            .into(),
        ))
    }
}

fn mean_bytes(collection: &dyn Collection) -> u64 {
    collection.bytes().div_ceil(collection.elements().max(1)) as u64
}
