//! Cluster operations: backups, upgrades, restarts, slot migration and resource exhaustion.

mod audit;
mod backup;
mod backup_locations;
#[cfg(feature = "s3")]
mod backup_pages;
mod backup_without_barrier;
mod barrier;
mod chart;
mod closed_stdout;
mod config_check;
mod descriptors;
mod disk_full;
mod docs;
mod export;
mod file_errors;
mod follow;
mod gateways;
mod golden;
mod health;
mod hosts;
mod idle;
mod import;
mod import_state;
mod large_strings;
mod membership;
mod monitoring;
mod name_lookups;
mod procedures;
mod recovery;
mod restarts;
mod restore_from;
mod round_trips;
mod shards;
mod single_node;
mod soak;
mod upgrade;
