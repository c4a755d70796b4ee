//! The machine's use of its store: pages, garbage, snapshots and scans.

mod flush;
mod key_views;
mod page_reads;
pub mod pages;
mod prefetch;
mod size_estimate;
mod snapshots;
mod tombstones;
mod write_back;
