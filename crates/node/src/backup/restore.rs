//! The restore at bootstrap (`restore-from`).
//!
//! A new data directory starts out *loading* if any initial member had the setting at bootstrap, or
//! if its node joins a cluster. A loading node serves no clients, even after a restart. The
//! *restorer*, which has the lowest id among the members with the setting, restores the backup and
//! stops loading. Every node stops loading as soon as it finds a peer that is not.
//!
//! Invariants
//! - A directory never starts loading again, and a restore starts only if all nodes are loading. So
//!   it never overwrites a client's write, even if an old copy of the restorer's disk returns.
//! - The choice of the backup is durable before the first write. A retry after a crash thus writes
//!   the same keys, and need not delete any.
//! - There is no failover, so no deposed restorer can write after the cluster has opened.
//! - A restore starts only if no node expects another restorer. Members can disagree on that if a
//!   setting changes during the bootstrap.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kontiki_apply::notes;
use kontiki_client::Lineage;
use kontiki_types::{CollectBTree, NodeId};
use kontiki_wal::directory::{Directory, DirectoryError};
use kontiki_wal::disk::RealDisk;
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::access::{local_client_settings, on_thread};
use super::{lineage, peers};
use crate::audit::Actor;
use crate::cluster::restorer_note;
use crate::config::management::{Management, RestoreSource};
use crate::recorder::journal::EventKind;
use crate::shared::ControlPlane;
use crate::shared::backup_status::BackupStatus;

/// The directory note with the state of the restore, and its values.
const STATE_NOTE: &str = "restore";
const LOADING: &str = "loading";
const RESTORED: &str = "restored";
/// The restorer's note with the chosen backup.
const BACKUP_NOTE: &str = "restore-backup";

/// The interval between polls of the peers.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout of a poll, which allows for slow name lookups.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a failed attempt, which may have downloaded a whole backup. It grows by this
/// much with each failure, up to a minute.
const RETRY_DELAY: Duration = Duration::from_secs(1);

type SharedDirectory = Arc<Mutex<Directory<RealDisk>>>;

/// Returns the status with which a node starts. Must be called before the log is created, because
/// a new directory is recognized by its lack of one.
pub(crate) fn initial_status(
    directory: &mut Directory<RealDisk>,
    management: &Management,
) -> Result<BackupStatus, DirectoryError> {
    // The directories of the first release have a log, but no note of it.
    let is_new = !notes::has_created_log(directory)
        && matches!(directory.log_path().try_exists(), Ok(false));
    let restorer = restorer_note::restorer(directory);
    let has_joined = directory.initials().next().is_none();
    if is_new && (restorer.is_some() || management.restore.is_some() || has_joined) {
        directory.set_note(STATE_NOTE, LOADING)?;
    }
    let lineage = lineage::initial(directory, is_new)?;
    // Directories that were formatted together, or by an earlier release, name no restorer.
    let restorer = restorer.or(initial_voters(directory).first().copied()).filter(|_| !has_joined);
    let state = directory.note(STATE_NOTE);
    Ok(BackupStatus {
        loading: (state == Some(LOADING)).then(|| "the node is contacting its peers".to_owned()),
        is_restored: state == Some(RESTORED),
        restorer: restorer.map(|id| id.0),
        lineage: Some(lineage.iter().collect()),
        ..BackupStatus::default()
    })
}

fn initial_voters(directory: &Directory<RealDisk>) -> BTreeSet<NodeId> {
    directory.initials().flat_map(|(_, members)| members).map(|it| it.node).collect_btree()
}

/// Restores the backup or waits for another node to do so, and then admits clients.
pub(crate) async fn run(
    node: Arc<ControlPlane>,
    directory: SharedDirectory,
    source: Option<Arc<dyn RestoreSource>>,
) {
    let initial_nodes = initial_voters(&directory.lock().unwrap_or_else(PoisonError::into_inner));
    let restore = BootstrapRestore { node, directory, source, initial_nodes };
    let mut failures = 0;
    while restore.node.loading().is_some() {
        if let Err(reason) = restore.advance(failures > 0).await {
            error!("restore-from failed, and will be retried: {reason}");
            let public = restore.source.as_ref().and_then(|source| source.public_reason());
            restore.set_reason(format!(
                "restore-from failed{}; see the log of node {}",
                public.map(|reason| format!(": {reason}")).unwrap_or_default(),
                restore.node.local.id
            ));
            failures += 1;
            sleep(RETRY_DELAY * failures.min(60)).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

struct BootstrapRestore {
    node: Arc<ControlPlane>,
    directory: SharedDirectory,
    source: Option<Arc<dyn RestoreSource>>,
    /// Empty on a node that has joined.
    initial_nodes: BTreeSet<NodeId>,
}

impl BootstrapRestore {
    /// Polls the peers, and takes the next step if there is one.
    async fn advance(&self, is_retry: bool) -> Result<(), String> {
        let Self { node, initial_nodes, .. } = self;
        let restorer = node.backups.borrow().restorer.map(NodeId);
        let mut silent = initial_nodes.clone();
        silent.extend(node.local.routing_table().nodes.keys());
        silent.remove(&node.local.id);
        let (mut rival, mut progress) = (None, String::new());
        let mut calls = peers::call(node, POLL_TIMEOUT, |_| true);
        while let Some(call) = calls.join_next().await {
            let Ok(Some((peer, status))) = call else { continue };
            let Some(ancestors) = status.lineage else { continue };
            let Some(reason) = status.loading else {
                if !status.is_restored && !initial_nodes.is_empty() {
                    error!("restore-from is ignored, because node {peer} already serves clients");
                }
                lineage::merge(node, Lineage::from_iter(ancestors)).await?;
                return self.finish(status.is_restored).await;
            };
            let expected = status.restorer.map(NodeId);
            rival = rival.or(expected.filter(|id| Some(*id) != restorer));
            if Some(peer) == restorer && expected == restorer {
                progress = format!(" ({reason})");
            }
            silent.remove(&peer);
        }
        self.set_reason(match (restorer, rival, silent.first()) {
            (None, ..) => "no reachable peer serves clients yet".to_owned(),
            (Some(id), Some(other), _) => format!(
                "the nodes disagree on whether node {id} or node {other} restores a backup; if this \
                 persists, empty all data directories and set restore-from on all nodes"
            ),
            (Some(id), ..) if id != node.local.id => {
                format!("waiting for node {id} to restore a backup{progress}")
            }
            (.., Some(id)) => format!("waiting for node {id} before restoring a backup"),
            _ if !node.local.knows_topology()
                || node.local.routing_table().unserved().is_some() =>
            {
                "waiting for leaders before restoring a backup".to_owned()
            }
            _ => return self.restore(is_retry).await,
        });
        Ok(())
    }

    async fn restore(&self, is_retry: bool) -> Result<(), String> {
        let source = self.source.clone().ok_or(
            "the setting was removed before the restore completed; set it again, or empty the data \
             directories of all nodes",
        )?;
        // The reason of the last failure stays visible until a backup is chosen.
        if !is_retry {
            self.set_reason("choosing a backup to restore".to_owned());
        }
        let (node, directory) = (Arc::clone(&self.node), Arc::clone(&self.directory));
        let backup = on_thread("restore", move || {
            let directory = || directory.lock().unwrap_or_else(PoisonError::into_inner);
            let chosen = directory().note(BACKUP_NOTE).map(str::to_owned);
            chosen.iter().for_each(|backup| warn!(backup, "restore-from resumes its restore"));
            let backup = chosen.map_or_else(|| source.choose(), Ok)?;
            directory().set_note(BACKUP_NOTE, &backup).map_err(|error| error.to_string())?;
            let last = source.public_reason().map(|it| format!(" again, because {it}"));
            let reason = format!("restoring a backup{}", last.unwrap_or_default());
            node.backups.send_modify(|it| it.loading = Some(reason));
            info!(backup, "restoring a backup");
            // No other gateway may hold these writes: it could retry them after a crash of this node.
            let (addresses, options) = local_client_settings(&node);
            source.restore(&backup, &addresses, options).map(|()| backup)
        });
        let backup = backup.await?;
        self.node.local.audit.record(Actor::Node, &["restore", &backup]);
        self.finish(true).await?;
        info!(backup, "backup restored");
        self.node
            .local
            .recorder
            .journal()
            .record(EventKind::Backup, format!("Backup restored: {backup}"));
        Ok(())
    }

    /// Durably ends the loading state, and then admits clients.
    async fn finish(&self, is_restored: bool) -> Result<(), String> {
        let directory = Arc::clone(&self.directory);
        let store = move || {
            let mut directory = directory.lock().unwrap_or_else(PoisonError::into_inner);
            let stored = match is_restored {
                true => directory.set_note(STATE_NOTE, RESTORED),
                false => directory.remove_note(STATE_NOTE),
            };
            stored.map_err(|error| error.to_string())
        };
        on_thread("restore", store).await?;
        self.node.backups.send_modify(|it| (it.loading, it.is_restored) = (None, is_restored));
        Ok(())
    }

    fn set_reason(&self, reason: String) {
        self.node.backups.send_modify(|status| status.loading = Some(reason));
    }
}
