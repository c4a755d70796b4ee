//! Parsing and formatting of numbers, bit for bit as in Redis.

mod grisu;
pub(crate) mod long_double;
pub(crate) mod text;
