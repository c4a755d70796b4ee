//! Map output buffers. Pairs accumulate in bounded memory and are spilled as sorted runs.
//!
//! - [`CombineBuffer`]: for jobs with a combiner. Keeps one value per key in a hash table.
//! - [`SortBuffer`]: for jobs without one. Keeps every pair.

mod combine;
mod order;
mod prefix;
mod sort;
mod spill;

pub(crate) use combine::CombineBuffer;
pub(crate) use prefix::sort_prefix;
pub(crate) use sort::SortBuffer;
pub(crate) use spill::{SpillStats, Spiller};
