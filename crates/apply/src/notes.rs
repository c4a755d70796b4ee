//! Per-group metadata in the data directory.
//!
//! If a store is created sharded, every directory holds the initial configuration of every group,
//! including the controller. Each group's initial slots are derived from these configurations
//! ([`InitialOwnership`]), so the first startup needs no consensus. All other metadata is stored in
//! one-line notes, whose names are part of the directory format.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_replica::ownership::{CONTROLLER, InitialOwnership};
use kontiki_replica::placement::CONTROLLER_REPLICAS_MAX;
use kontiki_routing::FIRST_GROUP;
use kontiki_shard::{Configuration, Controller, GroupRef};
use kontiki_types::{ClusterVersion, CollectBTree, GroupId, Member, NodeId, ReplicaId};
use kontiki_wal::directory::{Directory, DirectoryError};
use kontiki_wal::disk::Disk;

/// The replica id of a group's initial members. Replicas added later get higher ids.
pub const INITIAL_REPLICA: ReplicaId = ReplicaId(1);

/// The note that records that the log was created.
const LOG_CREATED_NOTE: &str = "log-begun";

/// The note that records the initial members' directory version.
const BOOTSTRAP_VERSION_NOTE: &str = "founders-level";

fn replica_note(group: GroupId) -> String {
    format!("replica-{group}")
}

fn initial_state_note(group: GroupId) -> String {
    format!("begins-{group}")
}

fn damage_note(group: GroupId) -> String {
    format!("damaged-{group}")
}

fn divergence_note(group: GroupId) -> String {
    format!("differs-{group}")
}

/// Returns this directory's member identity in `group`.
pub fn member<D: Disk>(directory: &Directory<D>, group: GroupId) -> Member {
    let replica = directory.note(&replica_note(group)).and_then(|note| note.parse().ok());
    as_replica(directory, replica.map_or(INITIAL_REPLICA, ReplicaId))
}

/// Returns this directory's member identity with the given replica id.
pub fn as_replica<D: Disk>(directory: &Directory<D>, replica: ReplicaId) -> Member {
    let identity = directory.identity();
    Member::new(identity.node, identity.incarnation, replica)
}

/// Durably records this directory's replica id in `group`.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn set_replica<D: Disk>(
    directory: &mut Directory<D>,
    group: GroupId,
    replica: ReplicaId,
) -> Result<(), DirectoryError> {
    directory.set_note(&replica_note(group), &replica.0.to_string())
}

/// Returns whether the directory has ever had a log.
pub fn has_created_log<D: Disk>(directory: &Directory<D>) -> bool {
    directory.note(LOG_CREATED_NOTE).is_some()
}

/// Durably records that the directory has a log.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn set_log_created<D: Disk>(directory: &mut Directory<D>) -> Result<(), DirectoryError> {
    directory.set_note(LOG_CREATED_NOTE, "yes")
}

/// Returns the version that all initial members' directories had at bootstrap.
pub fn bootstrap_version<D: Disk>(directory: &Directory<D>) -> ClusterVersion {
    let version = directory.note(BOOTSTRAP_VERSION_NOTE).and_then(|version| version.parse().ok());
    version.map(ClusterVersion::at_most).unwrap_or_default()
}

/// Durably records the version of the initial members' directories, so that a new store can use it
/// before its nodes have exchanged gossip.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn set_bootstrap_version<D: Disk>(
    directory: &mut Directory<D>,
    version: ClusterVersion,
) -> Result<(), DirectoryError> {
    directory.set_note(BOOTSTRAP_VERSION_NOTE, &version.to_string())
}

/// Returns the state read error that made the node exit, if one is recorded for `group`.
pub fn damage<D: Disk>(directory: &Directory<D>, group: GroupId) -> Option<&str> {
    directory.note(&damage_note(group))
}

/// Durably records that a group's state may be corrupt, and why.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn set_damage<D: Disk>(
    directory: &mut Directory<D>,
    group: GroupId,
    reason: &str,
) -> Result<(), DirectoryError> {
    directory.set_note(&damage_note(group), &one_line(reason))
}

/// Durably clears a group's corruption note.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn clear_damage<D: Disk>(
    directory: &mut Directory<D>,
    group: GroupId,
) -> Result<(), DirectoryError> {
    directory.remove_note(&damage_note(group))
}

/// Returns how a group's state diverged from its leader's, if it did.
pub fn divergence<D: Disk>(directory: &Directory<D>, group: GroupId) -> Option<&str> {
    directory.note(&divergence_note(group))
}

/// Durably records how a group's state diverged from its leader's.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn set_divergence<D: Disk>(
    directory: &mut Directory<D>,
    group: GroupId,
    reason: &str,
) -> Result<(), DirectoryError> {
    directory.set_note(&divergence_note(group), &one_line(reason))
}

fn one_line(text: &str) -> String {
    text.replace(['\n', '\r'], " ")
}

/// Records the initial configuration of each group of a new store on `nodes`. Each data group gets
/// `replicas` replicas, and `groups` of 0 or 1 means a single group. The first node in a
/// configuration is the group's preferred leader.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn set_initials<D: Disk>(
    directory: &mut Directory<D>,
    nodes: &[Member],
    replicas: usize,
    groups: usize,
) -> Result<(), DirectoryError> {
    // Must be atomic, because each group's initial slots depend on the number of groups.
    directory.set_initials(initial_groups(nodes, replicas, groups))
}

/// Returns the configurations that [`set_initials`] records.
pub fn initial_groups(
    nodes: &[Member],
    replicas: usize,
    groups: usize,
) -> Vec<(GroupId, Vec<Member>)> {
    let replicas = replicas.min(nodes.len());
    let max_replicas = nodes.len().min(CONTROLLER_REPLICAS_MAX);
    // The controller gets an odd number of replicas.
    let odd = max_replicas - usize::from(max_replicas.is_multiple_of(2));
    let controller = (groups > 1).then(|| (CONTROLLER, nodes.iter().take(odd).copied().collect()));
    let ids = (FIRST_GROUP.0..).map(GroupId).take(groups.max(1));
    let groups = ids.enumerate().map(|(index, group)| {
        let from = nodes.iter().cycle().skip(index % nodes.len().max(1));
        (group, from.take(replicas).copied().collect())
    });
    controller.into_iter().chain(groups).collect()
}

/// Returns the store's first slot configuration, if it was created sharded. A node uses it until it
/// learns of a newer one.
pub fn initial_configuration<D: Disk>(directory: &Directory<D>) -> Option<Arc<Configuration>> {
    match initial_state(directory, CONTROLLER)? {
        InitialOwnership::FoundingController(groups) => {
            Some(Arc::new(Controller::bootstrap(&groups).configuration().clone()))
        }
        _ => None,
    }
}

/// Durably records the initial state of a group that this node bootstraps in an existing store.
///
/// # Errors
/// Fails if the directory cannot be written.
pub fn set_initial_state<D: Disk>(
    directory: &mut Directory<D>,
    group: GroupId,
    initial_state: &InitialOwnership,
) -> Result<(), DirectoryError> {
    let text = match initial_state {
        InitialOwnership::Joined(GroupRef { joined, .. }) => format!("joined {joined}"),
        InitialOwnership::AdoptingController { group, nodes } => {
            let nodes: Vec<_> = nodes.iter().map(ToString::to_string).collect();
            format!("adopts {group} {}", nodes.join(","))
        }
        // Derived from the initial configurations.
        InitialOwnership::FoundingController(_) | InitialOwnership::FoundingGroup { .. } => {
            return Ok(());
        }
    };
    directory.set_note(&initial_state_note(group), &text)
}

fn parse_initial_state(group: GroupId, note: &str) -> Option<InitialOwnership> {
    let mut words = note.split(' ');
    match (words.next()?, words.next()?, words.next()) {
        ("joined", joined, None) => {
            Some(InitialOwnership::Joined(GroupRef { id: group, joined: joined.parse().ok()? }))
        }
        ("adopts", adopted, Some(nodes)) => {
            let nodes = nodes.split(',').map(|node| node.parse().ok().map(NodeId));
            let group = GroupId(adopted.parse().ok()?);
            Some(InitialOwnership::AdoptingController {
                group,
                nodes: nodes.collect::<Option<_>>()?,
            })
        }
        _ => None,
    }
}

/// Returns a group's initial state. `None` means that the group started without slot ownership and
/// serves every slot.
pub fn initial_state<D: Disk>(
    directory: &Directory<D>,
    group: GroupId,
) -> Option<InitialOwnership> {
    if let Some(note) = directory.note(&initial_state_note(group)) {
        return parse_initial_state(group, note);
    }
    directory.initial(CONTROLLER)?;
    let data_groups = || directory.initials().filter(|(id, _)| *id != CONTROLLER);
    if group == CONTROLLER {
        let nodes = |members: &[Member]| members.iter().map(|member| member.node).collect();
        let data_groups = data_groups().map(|(id, members)| (id, nodes(members)));
        return Some(InitialOwnership::FoundingController(data_groups.collect()));
    }
    let index = data_groups().position(|(id, _)| id == group)?;
    Some(InitialOwnership::FoundingGroup { group, at: index, of: data_groups().count() })
}

/// The prefix of the notes that hold the generation of a group that this directory has claimed.
const CLAIM_PREFIX: &str = "claims-";

/// Durably records this directory's claim to bootstrap a generation of a group.
///
/// # Errors
/// Fails if the directory cannot be written.
#[doc(hidden)]
pub fn set_claim<D: Disk>(
    directory: &mut Directory<D>,
    group: GroupId,
    generation: u64,
) -> Result<(), DirectoryError> {
    directory.set_note(&format!("{CLAIM_PREFIX}{group}"), &generation.to_string())
}

/// Returns the last claimed generation of each group.
#[doc(hidden)]
pub fn claims<D: Disk>(directory: &Directory<D>) -> BTreeMap<GroupId, u64> {
    let claim = |(name, text): (&str, &str)| {
        Some((GroupId(name.strip_prefix(CLAIM_PREFIX)?.parse().ok()?), text.parse().ok()?))
    };
    directory.notes().filter_map(claim).collect_btree()
}
