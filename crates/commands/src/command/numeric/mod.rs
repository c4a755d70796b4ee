//! Parsing and formatting of numbers, bit for bit as in Redis.

pub(crate) mod bignum;
mod grisu;
pub(crate) mod long_double;
pub(crate) mod text;
