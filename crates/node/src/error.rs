//! Fatal node errors.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use kontiki_apply::OpeningError;
use kontiki_net::SecurityError;
use kontiki_raft::RestartError;
use kontiki_storage::engine::EngineError;
use kontiki_types::{GroupId, NodeId};
use kontiki_wal::directory::DirectoryError;
use kontiki_wal::disk::hint;
use thiserror::Error;

/// An error that prevented a node from starting, or made it exit.
#[derive(Debug, Error)]
pub enum StartError {
    /// The settings are invalid.
    #[error("{0}")]
    Settings(String),
    /// A listen address is in use or cannot be bound.
    #[error(
        "cannot listen on {address}: {source}\n\
         hint: another process may be using the port; choose a different one"
    )]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// A miscellaneous system call failed.
    #[error("system call failed: {0}")]
    Listener(#[source] io::Error),
    /// A file or directory cannot be read, which proves nothing about its contents.
    #[error("cannot read {}: {source}{}", path.display(), hint(source))]
    Unreadable {
        /// The path.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The data directory cannot be created or modified.
    #[error("cannot write to the data directory {}: {source}{}", dir.display(), hint(source))]
    Unwritable {
        /// The directory.
        dir: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The data directory is unformatted, and neither bootstrap nor join was requested.
    #[error(
        "the directory {} is not formatted: it belongs to no cluster\n\
         hint: use --bootstrap with a --peer for each other initial member to create a cluster, \
         or --join HOST:PORT to join one. A former member cannot resume its old identity, since \
         it may have voted: start it with --join, then run `kontiki cluster readmit --node N`",
        .0.display()
    )]
    NotFormatted(PathBuf),
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The replicas cannot be opened.
    #[error(transparent)]
    Opening(#[from] OpeningError),
    /// A group's state has diverged from its leader's.
    #[error(
        "the state of group {group} has diverged: {reason}\n\
         hint: this replica no longer serves; the node's other groups resume after a restart. If \
         no other node logs this error, this node's state is wrong: empty its directory, start \
         it with --join HOST:PORT, and run `kontiki cluster readmit --node N`"
    )]
    Differs {
        /// The group.
        group: GroupId,
        /// A description of the mismatch.
        reason: String,
    },
    /// Snapshot files cannot be used.
    #[error(transparent)]
    Snapshot(#[from] kontiki_wal::snapshot::SnapshotError),
    /// A group's stored state is unreadable, and may be corrupt.
    #[error(
        "the stored state of group {group} is corrupt: {reason}\n\
         hint: restart the node; it discards that state and rebuilds it from its log or from a \
         peer. Replace the disk if this recurs"
    )]
    Damaged {
        /// The group.
        group: GroupId,
        /// The read error and its location.
        reason: String,
    },
    /// The state engine cannot be used.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The Raft state recovered from the log is inconsistent.
    #[error("the replica of group {group} cannot start: {source}")]
    Replica {
        /// The group.
        group: GroupId,
        /// The inconsistency.
        source: RestartError,
    },
    /// The TLS configuration is invalid.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The other initial members, or the cluster being joined, rejected this node.
    #[error("{0}")]
    Refused(String),
    /// The node was removed from the cluster.
    #[error(
        "node {0} was removed from the cluster (kontiki cluster remove-node)\n\
         hint: to add this machine again, run `kontiki cluster add-node --node {0}`, or start it \
         with an empty directory and --join"
    )]
    Dismissed(NodeId),
    /// The node hit a fatal error while running.
    #[error("the node stopped on a fatal error: {0}")]
    Failed(String),
}
