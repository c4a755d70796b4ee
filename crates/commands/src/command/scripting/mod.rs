//! Lua scripts and functions. `kontiki-script` executes them.

pub mod functions;
pub mod no_writes;
pub mod read_report;
pub mod scripts;
pub mod seed;
