//! The directory notes on the restore at bootstrap, and on the cluster's lineage.

use kontiki_client::Lineage;
use kontiki_types::NodeId;
use kontiki_wal::directory::{Directory, DirectoryError};
use kontiki_wal::disk::{Disk, RealDisk};

/// The note with the id of the node that restores a backup.
const RESTORER: &str = "restorer";
/// The note with `CLUSTER:TIME` for each ancestor, and its text if there is none.
const LINEAGE: &str = "lineage";
const NO_ANCESTORS: &str = "none";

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

/// Returns the lineage, or `None` if the directory's release records none.
pub fn recorded_lineage(directory: &Directory<impl Disk>) -> Option<Lineage> {
    let parse = |word: &str| {
        let (cluster, time) = word.split_once(':')?;
        Some((u64::from_str_radix(cluster, 16).ok()?, time.parse().ok()?))
    };
    Some(directory.note(LINEAGE)?.split(' ').filter_map(parse).collect())
}

/// Durably adds ancestors to the lineage, and returns the whole of it.
pub(crate) fn merge_lineage(
    directory: &mut Directory<RealDisk>,
    added: &Lineage,
) -> Result<Lineage, DirectoryError> {
    let all: Lineage =
        recorded_lineage(directory).unwrap_or_default().iter().chain(added.iter()).collect();
    let words: Vec<_> =
        all.iter().map(|(cluster, time)| format!("{cluster:016x}:{time}")).collect();
    let text = if words.is_empty() { NO_ANCESTORS.to_owned() } else { words.join(" ") };
    directory.set_note(LINEAGE, &text).map(|()| all)
}
