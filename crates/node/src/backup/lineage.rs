//! A node's copy of the cluster's [`Lineage`], which backups record.
//!
//! The lineage is a directory note, outside the replicated state, so that `FLUSHALL` and eviction
//! leave it alone. It only grows. Every restore and every backup merges the copies of all live
//! nodes, and a node that joins copies a peer's. A copy that lags makes `restore-from` wait for an
//! operator, but never choose wrongly.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use kontiki_client::Lineage;
use kontiki_net::proto::kv_client::KvClient;
use kontiki_net::proto::{MergeLineageRequest, MergeLineageResponse};
use kontiki_wal::directory::{Directory, DirectoryError};
use kontiki_wal::disk::{Disk, RealDisk};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use crate::peer_channel::channel;
use crate::runtime::clock;
use crate::shared::ControlPlane;

/// The time after which a peer is left to catch up at the next backup.
const RELAY_TIMEOUT: Duration = Duration::from_secs(2);

/// The note with `CLUSTER:TIME` for each ancestor, and its text if there is none.
const LINEAGE: &str = "lineage";
const NO_ANCESTORS: &str = "none";

/// Returns the lineage, or `None` if the directory's release records none.
pub fn recorded_lineage(directory: &Directory<impl Disk>) -> Option<Lineage> {
    let parse = |word: &str| {
        let (cluster, time) = word.split_once(':')?;
        Some((u64::from_str_radix(cluster, 16).ok()?, time.parse().ok()?))
    };
    Some(directory.note(LINEAGE)?.split(' ').filter_map(parse).collect())
}

/// Durably adds ancestors to the lineage, and returns the whole of it.
fn extend_note(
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

/// Returns the lineage with which a node starts.
pub(crate) fn initial(
    directory: &mut Directory<RealDisk>,
    is_new: bool,
) -> Result<Lineage, DirectoryError> {
    // A directory of a release that recorded no lineage may descend from any older cluster.
    let added = match !is_new && recorded_lineage(directory).is_none() {
        true => Lineage::unknown_before(clock::wall_time().0),
        false => Lineage::default(),
    };
    extend_note(directory, &added)
}

/// Durably adds ancestors to this node's copy, and returns it.
pub(crate) async fn merge(node: &Arc<ControlPlane>, added: Lineage) -> Result<Lineage, String> {
    let node = Arc::clone(node);
    let work = move || {
        let directory = node.directory.upgrade().ok_or("the node is stopping")?;
        let mut directory = directory.lock().unwrap_or_else(PoisonError::into_inner);
        let lineage = extend_note(&mut directory, &added).map_err(|error| error.to_string())?;
        node.backups.send_modify(|status| status.lineage = Some(lineage.iter().collect()));
        Ok(lineage)
    };
    spawn_blocking(work).await.map_err(|error| error.to_string())?
}

/// Executes a `MergeLineage` call.
pub(crate) async fn serve(
    node: &Arc<ControlPlane>,
    request: MergeLineageRequest,
) -> Result<MergeLineageResponse, String> {
    let mut lineage = merge(node, Lineage::from_proto(&request.ancestors)).await?;
    if !request.is_relayed {
        lineage = merge(node, relay(node, &lineage).await).await?;
    }
    Ok(MergeLineageResponse { ancestors: lineage.to_proto() })
}

/// Sends the lineage to the live peers, and returns the union of theirs.
async fn relay(node: &ControlPlane, lineage: &Lineage) -> Lineage {
    let mut calls = JoinSet::new();
    for (peer, is_alive) in node.local.routing_table().nodes.values() {
        if *is_alive
            && peer.id != node.local.id
            && let Ok(channel) = channel(&node.security, &peer.grpc, RELAY_TIMEOUT)
        {
            let request = MergeLineageRequest { ancestors: lineage.to_proto(), is_relayed: true };
            let call = async move { KvClient::new(channel).merge_lineage(request).await };
            calls.spawn(timeout(RELAY_TIMEOUT, call));
        }
    }
    let responses = calls.join_all().await.into_iter().flatten().flatten();
    Lineage::from_proto(&responses.flat_map(|it| it.into_inner().ancestors).collect::<Vec<_>>())
}
