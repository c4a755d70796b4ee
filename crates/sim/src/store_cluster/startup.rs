//! Node startup and recovery from disk, in the same order as on a real node.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex};

use kontiki_apply::notes::{self, INITIAL_REPLICA};
use kontiki_apply::{
    OpenOutcome, OpenedReplica, Opener, Stage, Transfers, bootstrap_groups, open_log,
};
use kontiki_replica::ownership::CONTROLLER;
use kontiki_replica::{Core, NodeInfo, Readiness};
use kontiki_storage::directory::{Directory, Expected, Format};
use kontiki_storage::disk::{Disk, SimDisk};
use kontiki_storage::engine::{Engine, MemoryEngine};
use kontiki_storage::log::{self, LogConfig, is_index};
use kontiki_storage::snapshot::Snapshots;
use kontiki_types::{ClusterVersion, GroupId, Incarnation, Instant, LogTime, Member, NodeId};

use super::StoreConfig;
use super::apply_stage::ApplyStage;
use super::log_stage::LogStage;
use super::migration::MigrationTask;
use super::node::Running;
use super::shadow_log::ShadowLog;
use crate::random::Random;

/// The path of a node's data directory.
pub(super) const DIRECTORY: &str = "data";

/// A startup error message.
pub(super) type StartFailure = String;

/// Returns a node's description as its peers know it.
pub(super) fn info(
    id: NodeId,
    incarnation: Incarnation,
    cluster_version: ClusterVersion,
) -> NodeInfo {
    let readiness = Readiness::Starting;
    NodeInfo {
        id,
        incarnation,
        readiness,
        level: cluster_version,
        level_max: cluster_version,
        ..NodeInfo::default()
    }
}

/// Adds the address without which nodes ignore an introduction.
pub(super) fn with_address(info: NodeInfo) -> NodeInfo {
    NodeInfo { grpc: format!("node{}", info.id), ..info }
}

/// Formats a disk, and records each group's initial members. `initial_members` is empty for a node
/// that joins later.
pub(super) fn format(
    disk: &SimDisk,
    node: NodeId,
    (incarnation, cluster_version): (Incarnation, ClusterVersion),
    initial_members: &[(GroupId, Vec<Member>)],
) -> Result<(), StartFailure> {
    let path = Path::new(DIRECTORY);
    let format = Format { cluster: 1, node, incarnation };
    Directory::format(disk, path, format).map_err(to_failure)?;
    let opened = Directory::open(disk.clone(), path, Expected::default());
    let mut directory = opened.map_err(to_failure)?;
    directory.raise_cluster_version(cluster_version).map_err(to_failure)?;
    if !initial_members.is_empty() {
        for (group, initial_members) in initial_members {
            directory.set_initial(*group, initial_members.clone()).map_err(to_failure)?;
        }
    }
    Ok(())
}

/// Returns the initial member on `node`.
pub(super) fn initial_member(node: NodeId, incarnation: Incarnation) -> Member {
    Member::new(node, incarnation, INITIAL_REPLICA)
}

/// Opens the snapshot directory on a node's disk.
pub(super) fn snapshots(disk: &SimDisk) -> Snapshots<SimDisk> {
    Snapshots::existing(disk.clone(), &Path::new(DIRECTORY).join("snapshots"))
}

/// Removes the log's index files, which forces the next start to scan the whole log.
pub(super) fn remove_indexes(disk: &SimDisk) -> Result<(), StartFailure> {
    let path = Path::new(DIRECTORY).join("log");
    // A wiped disk has no log.
    for name in disk.list(&path).unwrap_or_default() {
        if is_index(&name) {
            disk.remove(&path.join(name)).map_err(to_failure)?;
        }
    }
    Ok(())
}

/// Starts a node that supports cluster versions up to `max_version`. Only the groups in
/// `lost_states` may have lost their state.
pub(super) fn open(
    config: &StoreConfig,
    (node, max_version): (NodeId, ClusterVersion),
    (disk, engine, lost_states): (SimDisk, MemoryEngine, &BTreeSet<GroupId>),
    (peers, is_managed): (Vec<NodeInfo>, bool),
    (now, wall): (Instant, LogTime),
    random: &mut Random,
) -> Result<Running, StartFailure> {
    let path = Path::new(DIRECTORY);
    let expected = Expected { node: Some(node), cluster: None };
    let mut directory = Directory::open(disk.clone(), path, expected).map_err(to_failure)?;
    if directory.cluster_version() > max_version {
        return Err(format!("the directory has cluster version {}", directory.cluster_version()));
    }
    let mut engine = engine;
    let log_config = log_config(config, directory.identity().incarnation, random.number());
    let opened = open_log(disk.clone(), &mut directory, log_config, &engine.applied());
    let log::Opened { mut log, groups, .. } = opened.map_err(to_failure)?;
    let snapshots =
        Snapshots::open(disk.clone(), &directory.snapshot_path()).map_err(to_failure)?;
    let recovered = bootstrap_groups(&mut log, groups, &mut directory).map_err(to_failure)?;
    let identity = directory.identity().clone();
    let me = info(identity.node, identity.incarnation, directory.cluster_version());
    let me = NodeInfo { boot: directory.boots(), level_max: max_version, ..me };
    let me = if is_managed { with_address(me) } else { me };
    let mut core = Core::new(me.clone(), config.group.clone(), peers, directory.removed());
    core.set_time(now, wall);
    core.set_reads_slow(config.reads_are_slow);
    // Small chunks, so that modest values are staged.
    core.set_chunk_bytes(4 << 10);
    core.spread_coordinators_eagerly();
    core.init_limit(config.limit);
    // Open each replica. One whose state is lost does not serve until a peer restores it.
    let mut opener = Opener {
        engine: &mut engine,
        log: &mut log,
        snapshots: &snapshots,
        directory: &mut directory,
        raft: &config.raft,
    };
    let (mut replicas, mut shadow_logs, mut lost) = (Vec::new(), Vec::new(), Vec::new());
    for (group, (member, recovered)) in recovered {
        match opener.open(group, (member, recovered), random.number()).map_err(to_failure)? {
            OpenOutcome::Whole(replica) => {
                shadow_logs
                    .push((group, ShadowLog::from_recovered(member, &replica.opened.recovered)));
                replicas.push(*replica);
            }
            OpenOutcome::Lost(replica) if lost_states.contains(&group) => {
                core.withhold(group);
                lost.push(replica);
            }
            OpenOutcome::Lost(_) => return Err(format!("the state of {group} is lost")),
            OpenOutcome::Differs => core.withhold(group),
        }
    }
    let initial_configuration = notes::initial_configuration(&directory);
    let (directory, transfers) =
        (Arc::new(Mutex::new(directory)), Transfers::new(snapshots.clone()));
    let mut stage = Stage::new(engine, transfers, directory, config.raft.clone(), node.0 << 8);
    for OpenedReplica { opened, machine, members } in replicas {
        stage.add(opened.group, machine, members);
        core.open(opened).map_err(to_failure)?;
    }
    stage.remove_stale_snapshots().map_err(to_failure)?;
    let controller = stage.machines().get(CONTROLLER);
    let has_controller = controller.is_some();
    let configuration = controller
        .and_then(|machine| kontiki_apply::configuration(CONTROLLER, machine))
        .or(initial_configuration);
    if let Some(configuration) = configuration {
        core.set_configuration(configuration);
    }
    if is_managed {
        let storage = (&disk, &mut *stage.directory());
        kontiki_apply::membership::enable(&mut core, storage, random.number())
            .map_err(to_failure)?;
    }
    let log = LogStage::new(log, snapshots, config.disk.clone(), random.fork());
    let migration = MigrationTask::new(config, &me, has_controller);
    let stage = ApplyStage::new(stage, max_version, random.fork());
    let mut running = Running::new(me, core, log, stage, migration, random.fork(), (now, wall));
    running.lost = lost;
    for (group, shadow) in shadow_logs {
        running.report_opened(group, shadow);
    }
    Ok(running)
}

fn log_config(config: &StoreConfig, incarnation: Incarnation, seed: u64) -> LogConfig {
    let generations = Mutex::new(Random::new(seed));
    let next = move || generations.lock().map_or(0, |mut random| random.number());
    LogConfig {
        segment_bytes: config.segment_bytes,
        reserve_bytes: config.segment_bytes / 4,
        free_bytes_min: config.segment_bytes,
        random: Arc::new(next),
        ..LogConfig::new(incarnation)
    }
}

pub(super) fn to_failure(error: impl std::fmt::Display) -> StartFailure {
    error.to_string()
}
