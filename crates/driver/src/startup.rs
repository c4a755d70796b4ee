//! The recovery of a node's storage at startup: first the log, then each replica.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use kontiki_apply::{
    LostReplica, OpenOutcome, Opener, OpeningError, SpaceBudget, Stage, Transfers,
    bootstrap_groups, notes, open_log,
};
use kontiki_commands::command::record::ClusterRecord;
use kontiki_raft::Config;
use kontiki_replica::RecoveredReplica;
use kontiki_replica::ownership::CONTROLLER;
use kontiki_shard::Configuration;
use kontiki_storage::engine::Engine;
use kontiki_types::{GroupId, ReplicaId};
use kontiki_wal::directory::Directory;
use kontiki_wal::disk::Disk;
use kontiki_wal::log::{self, Log, LogConfig};
use kontiki_wal::snapshot::{SnapshotError, Snapshots};
use tracing::info;

/// A node's storage, ready for its threads.
pub struct RecoveredStorage<E: Engine, D: Disk> {
    pub log: Log<D>,
    pub snapshots: Snapshots<D>,
    pub directory: Arc<Mutex<Directory<D>>>,
    pub stage: Stage<E, D>,
    pub replicas: RecoveredReplicas,
}

/// The recovered state that the driver starts from.
#[derive(Default)]
pub struct RecoveredReplicas {
    pub opened: Vec<RecoveredReplica>,
    /// The replicas whose state must be fetched from a peer.
    pub lost: Vec<LostReplica>,
    pub(crate) diverged: Vec<GroupId>,
    pub(crate) tombstones: Vec<(GroupId, ReplicaId)>,
    /// The generation of each group that this directory has claimed to bootstrap.
    pub(crate) claims: BTreeMap<GroupId, u64>,
    pub(crate) configuration: Option<Arc<Configuration>>,
    /// The newest of the replicas' cluster records.
    pub(crate) record: Arc<ClusterRecord>,
    pub(crate) budget: SpaceBudget,
    pub(crate) free_bytes: u64,
}

/// Opens the log and the replicas. `raft` is called in between, with the number of replicas.
///
/// # Errors
/// The storage is unreadable or inconsistent.
pub fn recover<E: Engine, D: Disk, Error: From<OpeningError> + From<SnapshotError>>(
    disk: D,
    mut directory: Directory<D>,
    mut engine: E,
    log_config: LogConfig,
    raft: impl FnOnce(usize) -> Config,
    seed: u64,
) -> Result<RecoveredStorage<E, D>, Error> {
    let budget = SpaceBudget::new(log_config.free_bytes_min);
    // Entries that the states claim to have applied need not be read. The claims are validated
    // against the log when the replicas are opened.
    let log::Opened { mut log, groups, bytes_read, reading, writing } =
        open_log(disk.clone(), &mut directory, log_config, &engine.applied())?;
    info!(bytes_read, ?reading, ?writing, "log opened");
    let logs = bootstrap_groups(&mut log, groups, &mut directory)?;
    let raft = raft(logs.len());
    let snapshots = Snapshots::open(disk, &directory.snapshot_path())?;
    let mut opener = Opener {
        engine: &mut engine,
        log: &mut log,
        snapshots: &snapshots,
        directory: &mut directory,
        raft: &raft,
    };
    let (mut intact, mut replicas) =
        (Vec::new(), RecoveredReplicas { budget, ..RecoveredReplicas::default() });
    for (group, replica) in logs {
        match opener.open(group, replica, seed ^ u64::from(group.0))? {
            OpenOutcome::Whole(replica) => intact.push(*replica),
            OpenOutcome::Lost(replica) => replicas.lost.push(replica),
            OpenOutcome::Differs => replicas.diverged.push(group),
        }
    }
    replicas.tombstones = directory.removed().collect();
    replicas.free_bytes = snapshots.free_space();
    replicas.claims = notes::claims(&directory);
    let initial_configuration = notes::initial_configuration(&directory);
    let directory = Arc::new(Mutex::new(directory));
    let transfers = Transfers::new(snapshots.clone()).with_budget(budget);
    let mut stage = Stage::new(engine, transfers, Arc::clone(&directory), raft, seed);
    for replica in intact {
        stage.add(replica.opened.group, replica.machine, replica.members);
        replicas.opened.push(replica.opened);
    }
    stage.remove_stale_snapshots()?;
    replicas.configuration = (stage.machines().get(CONTROLLER))
        .and_then(|machine| kontiki_apply::configuration(CONTROLLER, machine))
        .or(initial_configuration);
    let records = stage.machines().iter().map(|(_, machine)| machine.record());
    replicas.record = records.max_by_key(|record| record.version).cloned().unwrap_or_default();
    Ok(RecoveredStorage { log, snapshots, directory, stage, replicas })
}
