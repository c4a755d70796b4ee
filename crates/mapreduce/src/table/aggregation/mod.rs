//! Aggregate queries over tables: the job, its mapper and reducer, and the export of its result.

mod batches;
mod export;
mod group_cache;
mod groups;
mod job;
mod keys;
mod query;
mod rescan;
mod results;
mod tally;

pub use export::export_csv;
pub use job::QueryJob;
pub use query::{Aggregate, Aggregation, Function, Query};
