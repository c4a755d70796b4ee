//! The formatting of a simulated node's disk, and its startup.

use std::cell::RefCell;
use std::error::Error;
use std::path::Path;
use std::sync::{Arc, Mutex};

use kontiki_apply::notes::INITIAL_REPLICA;
use kontiki_driver::{ClientTables, Driver, DriverSettings, RecoveredStorage, recover};
use kontiki_replica::GroupConfig;
use kontiki_routing::{NodeInfo, Readiness};
use kontiki_session::Tracking;
use kontiki_session::cluster_view::ClusterView;
use kontiki_storage::engine::MemoryEngine;
use kontiki_types::{ClusterVersion, GroupId, Incarnation, Member, NodeId};
use kontiki_wal::directory::{Directory, Expected, Format};
use kontiki_wal::disk::{Disk, SimDisk};
use kontiki_wal::log::{LogConfig, is_index};
use kontiki_wal::snapshot::Snapshots;

use super::apply_stage::ApplyStage;
use super::durable_log::DurableLog;
use super::host::{Published, SimHost};
use super::log_stage::LogStage;
use super::node::{NodeOutput, Running};
use super::{StoreCluster, StoreConfig};
use crate::random::Random;

/// The limit on the tracking table, and on each stream of the cluster view.
const CLIENT_TABLE_BYTES: usize = 1 << 20;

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
        cluster_version,
        version_max: cluster_version,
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
    incarnation: Incarnation,
    cluster_version: ClusterVersion,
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

impl StoreCluster {
    /// Recovers a stopped node's storage, and creates its driver.
    pub(super) fn open_node(&mut self, id: NodeId) -> Result<Running, Box<dyn Error>> {
        let (mut random, (now, wall)) = (self.random.fork(), self.clocks(id));
        let (config, node, managed) = (&self.config, &self.nodes[&id], self.managed.get(&id));
        let expected = Expected { node: Some(id), cluster: None };
        let directory = Directory::open(node.disk.clone(), Path::new(DIRECTORY), expected)?;
        if directory.cluster_version() > node.max_version {
            return Err(format!(
                "the directory has cluster version {}",
                directory.cluster_version()
            )
            .into());
        }
        let me = info(id, directory.identity().incarnation, directory.cluster_version());
        let me = NodeInfo { boot: directory.boots(), version_max: node.max_version, ..me };
        // Clone the engine, so that a failed start does not lose the state.
        let engine = node.engine.as_ref().map_or_else(MemoryEngine::new, MemoryEngine::deep_clone);
        let (disk, raft) = (node.disk.clone(), |_| config.raft.clone());
        let log_config = log_config(config, me.incarnation, random.number());
        let RecoveredStorage { log, snapshots, stage, replicas, .. } =
            recover::<_, _, Box<dyn Error>>(
                disk,
                directory,
                engine,
                log_config,
                raft,
                random.number(),
            )?;
        if let Some(lost) = replicas.lost.iter().find(|it| !node.lost_states.contains(&it.group)) {
            return Err(format!("the state of {} is lost", lost.group).into());
        }
        let mut outputs = Vec::new();
        for opened in &replicas.opened {
            let shadow = Box::new(DurableLog::from_recovered(opened.raft.me, &opened.recovered));
            outputs.extend([
                NodeOutput::Opened(opened.group, shadow),
                NodeOutput::OwnershipChanged(opened.group),
            ]);
        }

        let view = ClusterView::new(random.number(), CLIENT_TABLE_BYTES);
        let tracking = Tracking::new(CLIENT_TABLE_BYTES);
        let clients = Arc::new(ClientTables::new((me.incarnation, me.boot), wall, tracking, view));
        let host = SimHost {
            id,
            clients: Arc::clone(&clients),
            request_timeout: config.group.request_timeout,
            random: RefCell::new(random.fork()),
            published: Published { now, wall, ..Published::default() },
        };
        host.modify_metadata(|view| {
            view.own = self.profile(&me);
            true
        });
        let others = self.nodes.iter().filter(|(other, _)| **other != id);
        let others = others.map(|(id, node)| info(*id, node.incarnation, node.cluster_version()));
        let settings = DriverSettings {
            me: if managed.is_some() { with_address(me) } else { me },
            peers: managed.map_or_else(|| others.collect(), |it| it.peers.clone()),
            group: GroupConfig {
                log_keep_bytes: node.log_keep_bytes.unwrap_or(config.group.log_keep_bytes),
                ..config.group.clone()
            },
            migrations: config.moves,
            automation: self.automation.settings,
            files: self.setting_files.clone(),
            events: node.events,
            chunk_bytes: self.chunk_bytes,
            snapshot_rate: self.network.bandwidth() / 2,
            messages_before_restart: node.message_counts.clone(),
            has_failpoints: false,
            spreads_coordinators_eagerly: true,
        };
        let mut driver = Driver::new(settings, replicas, Arc::clone(&clients), (now, wall))
            .map_err(|(_, error)| error)?;
        if managed.is_some() {
            driver.enable_membership((&node.disk, &mut stage.directory()), random.number())?;
        }
        let log =
            LogStage::new(log, node.disk.clone(), snapshots, config.disk.clone(), random.fork());
        let stage = ApplyStage::new(stage, clients, node.max_version, random.fork());
        let mut running = Running::new(driver, host, log, stage);
        (running.checks_health, running.reads_are_slow) =
            (self.checks_health, config.reads_are_slow);
        running.ships_to_small_values = config.ships_to_small_values;
        running.job_times = self.job_times;
        running.outputs.extend(outputs);
        Ok(running)
    }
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
