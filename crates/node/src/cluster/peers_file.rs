//! `peers.json`: the last known peer addresses, persisted across restarts. The file is only a hint
//! and has no checksum, since a `--peer` flag makes up for a wrong or lost file.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use kontiki_routing::{NodeInfo, Readiness};
use kontiki_types::{ClusterVersion, Incarnation, NodeId};
use kontiki_wal::disk::{RealDisk, replace_file};
use serde::{Deserialize, Serialize};

use crate::error::StartError;

const FILE_NAME: &str = "peers.json";

#[derive(Serialize, Deserialize)]
struct PeerRecord {
    id: u64,
    incarnation: u64,
    boot: u32,
    resp: String,
    /// Absent in files written by older releases.
    #[serde(default)]
    resp_tls: String,
    #[serde(default)]
    resp_cluster: String,
    #[serde(default)]
    resp_cluster_tls: String,
    grpc: String,
    http: String,
    #[serde(default)]
    level: u8,
    /// Within a boot, `Ready` supersedes `Starting`. A peer that was wrongly restored as ready would
    /// have its own announcements taken for those of a clone.
    #[serde(default)]
    is_starting: bool,
}

/// The known peers, and the file that stores them.
pub(crate) struct Peers {
    dir: PathBuf,
    known: BTreeMap<NodeId, NodeInfo>,
}

impl Peers {
    pub(crate) fn new(dir: PathBuf, known: BTreeMap<NodeId, NodeInfo>) -> Self {
        Self { dir, known }
    }

    /// Records a peer's latest addresses.
    pub(crate) fn insert(&mut self, peer: NodeInfo) -> io::Result<()> {
        self.known.insert(peer.id, peer);
        write(&self.dir, self.known.values())
    }

    /// Forgets a removed node.
    pub(crate) fn remove(&mut self, peer: NodeId) -> io::Result<()> {
        self.known.remove(&peer);
        write(&self.dir, self.known.values())
    }
}

pub(crate) fn write<'a>(dir: &Path, peers: impl Iterator<Item = &'a NodeInfo>) -> io::Result<()> {
    let records: Vec<PeerRecord> = peers
        .map(|peer| PeerRecord {
            id: peer.id.0,
            incarnation: peer.incarnation.0,
            boot: peer.boot,
            resp: peer.resp.clone(),
            resp_tls: peer.resp_tls.clone(),
            resp_cluster: peer.resp_cluster.clone(),
            resp_cluster_tls: peer.resp_cluster_tls.clone(),
            grpc: peer.grpc.clone(),
            http: peer.http.clone(),
            level: peer.cluster_version.get(),
            is_starting: peer.readiness == Readiness::Starting,
        })
        .collect();
    let bytes = serde_json::to_vec_pretty(&records).map_err(io::Error::other)?;
    replace_file(&RealDisk, dir, FILE_NAME, &bytes)
}

/// Reads the peers. Returns none if the file is missing or malformed.
///
/// # Errors
/// Fails on any other I/O error. Treating the file as empty would later overwrite its entries.
pub(crate) fn read(dir: &Path) -> Result<Vec<NodeInfo>, StartError> {
    let path = dir.join(FILE_NAME);
    let bytes = match std::fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read.map_err(|source| StartError::Unreadable { path, source })?,
    };
    let records: Vec<PeerRecord> = serde_json::from_slice(&bytes).unwrap_or_default();
    let infos = records.into_iter().map(|record| NodeInfo {
        id: NodeId(record.id),
        incarnation: Incarnation(record.incarnation),
        boot: record.boot,
        pid: 0,
        resp: record.resp,
        resp_tls: record.resp_tls,
        resp_cluster: record.resp_cluster,
        resp_cluster_tls: record.resp_cluster_tls,
        grpc: record.grpc,
        http: record.http,
        readiness: if record.is_starting { Readiness::Starting } else { Readiness::Ready },
        cluster_version: ClusterVersion::at_most(record.level),
        version_max: ClusterVersion::at_most(record.level),
    });
    Ok(infos.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starting_peer_is_not_restored_as_ready() {
        let dir = tempfile::tempdir().expect("a directory");
        let peers = [Readiness::Starting, Readiness::Ready].map(|readiness| NodeInfo {
            boot: 2,
            readiness,
            ..NodeInfo::default()
        });
        write(dir.path(), peers.iter()).expect("written");
        assert_eq!(read(dir.path()).expect("read"), peers);
    }
}
