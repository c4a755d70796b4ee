//! Job output: destinations, file naming, and reading of finished results.

pub mod descriptor;
pub mod destination;
pub(crate) mod fence;
pub(crate) mod inventory;
pub mod lock;
pub mod names;
pub mod results;
pub mod upstream;
