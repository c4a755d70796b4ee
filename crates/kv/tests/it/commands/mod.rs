//! Command semantics, and compatibility with Redis.

mod cluster_versions;
mod differential;
mod dumps;
mod golden;
pub mod key_rules;
mod notifications;
mod random;
mod reference_page;
mod semantics;
mod swap_db;
mod system_values;
