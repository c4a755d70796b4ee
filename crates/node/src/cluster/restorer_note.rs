//! The directory note on the restore at bootstrap.

use kontiki_types::NodeId;
use kontiki_wal::directory::{Directory, DirectoryError};
use kontiki_wal::disk::RealDisk;

/// The note with the id of the node that restores a backup.
const RESTORER: &str = "restorer";
/// Returns the restorer that the initial members found at bootstrap.
pub(crate) fn restorer(directory: &Directory<RealDisk>) -> Option<NodeId> {
    directory.note(RESTORER)?.parse().ok().map(NodeId)
}

pub(crate) fn set_restorer(
    directory: &mut Directory<RealDisk>,
    node: NodeId,
) -> Result<(), DirectoryError> {
    directory.set_note(RESTORER, &node.0.to_string())
}
