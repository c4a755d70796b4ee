//! Cluster operations: backups, upgrades, restarts, slot migration and resource exhaustion.

mod backup;
mod closed_stdout;
mod config_check;
mod descriptors;
mod disk_full;
mod docs;
mod file_errors;
mod golden;
mod health;
mod hosts;
mod idle;
mod import;
mod restarts;
mod shards;
mod upgrade;
