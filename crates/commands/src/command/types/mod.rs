//! Commands for each data type.

pub mod bit_fields;
pub mod bits;
pub(crate) mod element_scan;
pub mod geo;
pub mod hashes;
pub mod hyperloglog;
pub mod lcs;
pub mod lists;
pub mod numbers;
pub(crate) mod sampling;
pub mod sets;
pub mod sorted_sets;
pub mod streams;
pub mod strings;
