//! Built-in jobs.

mod grep;
mod indexer;
mod sampling;
mod sort;
mod top;
mod word_count;
mod word_table;

pub use grep::Grep;
pub use indexer::Indexer;
pub use sampling::{SAMPLES_MAX, sample};
pub use sort::{RangePartition, Sort};
pub use top::Top;
pub use word_count::{Sum, WordCount};
pub use word_table::CountingWordMapper;
