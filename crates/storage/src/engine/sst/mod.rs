//! SSTables: file management, point lookups and compaction.

pub(crate) mod compaction;
mod large_blocks;
pub(crate) mod latency_sampler;
mod lookup_cache;
pub(crate) mod orphans;
pub(crate) mod paced_io;
pub(crate) mod purge;
pub(crate) mod reader;
pub(crate) mod row_index;
mod run_cursor;
pub(crate) mod run_limit;
pub(crate) mod space_sample;
mod table_writer;
pub(crate) mod tables;
mod version_edit;

/// A block's last key and its location.
pub(crate) type BlockEntry = (Vec<u8>, lsm_tree::table::BlockHandle);
