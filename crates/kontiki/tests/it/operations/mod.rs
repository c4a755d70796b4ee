//! Cluster operations: backups, upgrades, restarts, slot migration and resource exhaustion.

mod audit;
mod backup;
#[cfg(feature = "s3")]
mod backup_archive;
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
mod interrupted_loads;
mod large_strings;
mod local_cluster;
mod many_views;
mod membership;
mod monitoring;
mod name_lookups;
mod procedures;
mod recovery;
mod restarts;
mod restore_from;
mod rolling_tls;
mod round_trips;
mod scaling;
mod shards;
mod sick_nodes;
mod single_node;
mod soak;
mod undelete;
mod upgrade;
