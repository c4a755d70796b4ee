//! The execution of entries that only earlier releases have logged.
//!
//! No leader proposes these entries, but a log may still hold them, and they must have the results
//! and leave the state that they always had. Do not change their behaviour, even to fix it. Smaller
//! differences between versions are [rules](kontiki_values::rules).
//!
//! See `docs/internals/old-data.md`.

mod checkpoint;
mod script_effects;
mod txn_steps;
mod txn_view;
