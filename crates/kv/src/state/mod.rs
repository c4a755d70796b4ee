//! The state of a group in memory, and its mapping to the rows of a store.

pub(crate) mod database_keys;
pub(crate) mod databases;
pub(crate) mod delta_log;
pub(crate) mod digest;
pub(crate) mod expiry_cursor;
pub(crate) mod expiry_stats;
pub(crate) mod expiry_sweep;
pub(crate) mod export_cache;
pub(crate) mod field_index;
pub(crate) mod flush_markers;
pub(crate) mod import_epoch;
mod key_lists;
pub(crate) mod name_index;
pub(crate) mod overlay;
pub(crate) mod page_loader;
pub(crate) mod pages;
pub(crate) mod record_copy;
pub(crate) mod row_totals;
pub(crate) mod scan;
pub(crate) mod script_rows;
pub(crate) mod slots;
pub(crate) mod watch_markers;
