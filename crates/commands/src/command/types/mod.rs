//! Commands for each data type.

pub mod bit_fields;
pub mod bits;
pub(crate) mod bounded_increment;
pub(crate) mod compare;
pub(crate) mod element_scan;
pub(crate) mod field_expiry;
pub mod geo;
mod hash_access;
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
