//! Cluster management: bootstrap, membership, placement and slot migration.

pub(crate) mod admin;
pub(crate) mod bootstrap;
mod decommission;
pub(crate) mod handshake;
pub(crate) mod introduction;
pub(crate) mod membership;
pub(crate) mod metadata_exchange;
pub(crate) mod metadata_notes;
pub(crate) mod migration;
pub(crate) mod peers_file;
pub(crate) mod reshard;
pub(crate) mod restorer_note;
pub(crate) mod setting_files;
pub(crate) mod state_recovery;
