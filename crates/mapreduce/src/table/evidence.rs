//! Inference of the decimal separator across all parts of the input.
//!
//! Each map task sends every reducer the first cell of each kind that it saw, so all reducers reach
//! the same decision.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::DecimalMark;
use super::number::ImpliedMark;

/// An example cell and its location.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ExampleCell {
    /// The file number, the part's start offset and the line within the part. This makes the choice
    /// of the first example independent of merge order.
    pub(super) order: (u32, u64, u64),
    /// The cell with its file and line, for error messages.
    pub(super) text: String,
}

/// The first example cell of each kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Evidence(BTreeMap<Kind, ExampleCell>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Kind {
    Point,
    Comma,
    Either,
}

impl From<ImpliedMark> for Kind {
    fn from(implied: ImpliedMark) -> Kind {
        match implied {
            ImpliedMark::Point => Kind::Point,
            ImpliedMark::Comma => Kind::Comma,
            ImpliedMark::Either => Kind::Either,
        }
    }
}

impl Evidence {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether there is already an example of this kind.
    #[inline]
    pub(super) fn has(&self, implied: ImpliedMark) -> bool {
        self.0.contains_key(&implied.into())
    }

    pub(super) fn add(&mut self, implied: ImpliedMark, example: ExampleCell) {
        self.0.insert(implied.into(), example);
    }

    /// Merges the evidence from another part of the input.
    pub(super) fn merge(&mut self, other: Evidence) {
        for (kind, example) in other.0 {
            let first = self.0.entry(kind).or_insert_with(|| example.clone());
            if example < *first {
                *first = example;
            }
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Evidence> {
        serde_json::from_slice(bytes).ok()
    }

    /// Returns the column's decimal separator.
    ///
    /// # Errors
    /// Fails if two cells contradict each other, or if there are only ambiguous ones.
    pub(super) fn infer_separator(&self) -> Result<DecimalMark, String> {
        let first = |kind| self.0.get(&kind).map(|example: &ExampleCell| example.text.as_str());
        match (first(Kind::Point), first(Kind::Comma), first(Kind::Either)) {
            (Some(point), Some(comma), _) => Err(format!(
                "{point} has a decimal point, but {comma} has a decimal comma\nhint: use one \
                 decimal separator, or query the files separately"
            )),
            (None, Some(_), _) => Ok(DecimalMark::Comma),
            (None, None, Some(either)) => Err(format!(
                "{either} has an ambiguous separator, and no other cell resolves it\nhint: pass \
                 `--decimal point` (1,234.5) or `--decimal comma` (1.234,5)"
            )),
            _ => Ok(DecimalMark::Point),
        }
    }
}
