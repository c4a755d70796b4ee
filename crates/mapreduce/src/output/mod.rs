//! Job output: destinations, file naming, and reading of finished results.

pub mod destination;
pub mod names;
pub mod results;
