//! Replica recovery at startup.
//!
//! An unreadable state is never deleted. A state is quarantined only on proof that it is unusable:
//! a checksum mismatch, a structural error, or an inconsistency with the log. Even then, its files
//! are kept until the group has another state. Without such proof, startup fails and reports the
//! cause.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_kv::{Machine, MachineError};
use kontiki_raft::{Base, Config, Membership, Recovered};
use kontiki_replica::RecoveredReplica;
use kontiki_replica::ownership::{BEGINS_AFTER, InitialOwnership};
use kontiki_storage::engine::{Engine, EngineError, RestoreOutcome, fits};
use kontiki_types::{GroupId, LogId, Member};
use kontiki_wal::directory::{Directory, DirectoryError};
use kontiki_wal::disk::{Disk, LOST_NODE_HINT, hint};
use kontiki_wal::log::{self, Log, LogConfig, LogError, OpenError, is_segment};
use kontiki_wal::recovery::finish_install;
use kontiki_wal::snapshot::Snapshots;
use thiserror::Error;
use tracing::{error, info, warn};

use crate::machine::machine;
use crate::notes::{self, INITIAL_REPLICA};
use crate::snapshot_import::LostReplica;

/// An error opening a node's replicas.
#[derive(Debug, Error)]
pub enum OpeningError {
    /// A directory cannot be read, which proves nothing about its contents.
    #[error("cannot read {}: {source}{}", path.display(), hint(source))]
    Unreadable {
        /// The directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The log is missing. The node has lost its votes and acknowledged entries, so it must not
    /// start with an empty log.
    #[error(
        "the log in {} is missing, so this node has lost its votes and acknowledged entries\n\
         hint: {LOST_NODE_HINT}",
        .0.display()
    )]
    LogMissing(PathBuf),
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] OpenError),
    /// The log cannot be written.
    #[error(transparent)]
    LogWrite(#[from] LogError),
    /// The state engine cannot be used.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A state machine cannot be opened.
    #[error("cannot open the state: {0}")]
    Machine(#[from] MachineError),
}

/// The member identity and recovered Raft state of each replica in the directory.
pub type Replicas = BTreeMap<GroupId, (Member, Recovered<Bytes>)>;

/// Opens the log. `applied` holds each state's applied position; entries up to it need not be read.
///
/// # Errors
/// Returns [`OpeningError::LogMissing`] if the directory once had a log and no longer does.
pub fn open_log<D: Disk>(
    disk: D,
    directory: &mut Directory<D>,
    config: LogConfig,
    applied: &BTreeMap<GroupId, LogId>,
) -> Result<log::Opened<D>, OpeningError> {
    let path = directory.log_path();
    if notes::has_created_log(directory) {
        // An unreadable directory must not be mistaken for a missing log.
        let names = match disk.list(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(OpeningError::Unreadable { path, source: error });
            }
            names => names.unwrap_or_default(),
        };
        if !names.iter().any(|name| is_segment(name)) {
            return Err(OpeningError::LogMissing(path));
        }
    }
    let opened = Log::open_after(disk, &path, config, applied)?;
    notes::set_log_created(directory)?;
    Ok(opened)
}

/// Returns the directory's replicas, bootstrapping its initial groups on the first startup. The log
/// is known to exist, so an initial group that is absent from it was never bootstrapped and has
/// made no promises.
///
/// # Errors
/// Fails if the log or the directory cannot be written.
pub fn bootstrap_groups<D: Disk>(
    log: &mut Log<D>,
    logs: BTreeMap<GroupId, Recovered<Bytes>>,
    directory: &mut Directory<D>,
) -> Result<Replicas, OpeningError> {
    let mut replicas = Replicas::new();
    for (group, recovered) in logs {
        let member = notes::member(directory, group);
        if directory.is_removed(group, member.replica) {
            // The node crashed after writing the tombstone but before dropping the log.
            log.forget_group(group)?;
        } else {
            replicas.insert(group, (member, recovered));
        }
    }
    // Bootstrap the groups that list this directory as an initial member and have neither a log nor
    // a tombstone.
    let initial_member = notes::as_replica(directory, INITIAL_REPLICA);
    let new_groups: Vec<_> = directory
        .initials()
        .filter(|(group, initial)| {
            initial.contains(&initial_member)
                && !replicas.contains_key(group)
                && !directory.is_removed(*group, INITIAL_REPLICA)
        })
        .map(|(group, members)| (group, members.to_vec()))
        .collect();
    let ids: Vec<GroupId> = new_groups.iter().map(|(group, _)| *group).collect();
    directory.use_initials(&ids, INITIAL_REPLICA)?;
    let mut bases = Vec::new();
    for (group, initial) in new_groups {
        let membership = Arc::new(Membership::new(initial, Vec::new()));
        let id = notes::initial_state(directory, group).map_or(LogId::ZERO, |_| BEGINS_AFTER);
        let base = Base { id, membership, ..Base::default() };
        bases.push((group, base.clone()));
        let recovered = Recovered { base: Some(base), ..Recovered::default() };
        replicas.insert(group, (initial_member, recovered));
    }
    log.create_groups(&bases)?;
    Ok(replicas)
}

/// An opened replica with its state.
pub struct OpenedReplica<S: kontiki_values::Store> {
    /// The replica's Raft state, for the core.
    pub opened: RecoveredReplica,
    /// The state machine.
    pub machine: Machine<S>,
    /// The membership as of the applied index, with the id of the membership entry.
    pub members: (LogId, Arc<Membership>),
}

/// The outcome of opening a replica.
pub enum OpenOutcome<S: kontiki_values::Store> {
    /// The replica can serve.
    Whole(Box<OpenedReplica<S>>),
    /// The state is lost, and the log is compacted too far to rebuild it.
    Lost(LostReplica),
    /// The state has diverged from the leader's.
    Differs,
}

/// A state machine, unless the state is lost, and the matching log.
type RecoveredState<S> = (Option<Machine<S>>, Recovered<Bytes>);

/// The storage from which replicas are opened.
pub struct Opener<'a, E: Engine, D: Disk> {
    /// The state engine.
    pub engine: &'a mut E,
    /// The log shared by all groups.
    pub log: &'a mut Log<D>,
    /// The snapshot files.
    pub snapshots: &'a Snapshots<D>,
    /// The data directory.
    pub directory: &'a mut Directory<D>,
    /// The Raft configuration template; `me` is overwritten.
    pub raft: &'a Config,
}

impl<E: Engine, D: Disk> Opener<'_, E, D> {
    /// Opens a replica, given the Raft state `recovered` from its log. `seed` seeds its random
    /// number generator.
    ///
    /// # Errors
    /// Fails if the state cannot be read but is not provably unusable.
    pub fn open(
        &mut self,
        group: GroupId,
        (member, recovered): (Member, Recovered<Bytes>),
        seed: u64,
    ) -> Result<OpenOutcome<E::Store>, OpeningError> {
        if let Some(difference) = notes::divergence(self.directory, group) {
            error!(
                %group, difference,
                "replica state diverged from the leader's, so the replica does not serve. If no \
                 other node logs this error, empty this directory, start with --join HOST:PORT, \
                 and run `kontiki cluster readmit --node N`"
            );
            return Ok(OpenOutcome::Differs);
        }
        if let Some(damage) = notes::damage(self.directory, group) {
            verify_suspect_state(self.engine, group, damage)?;
        }
        let initial_state = notes::initial_state(self.directory, group);
        let (machine, recovered) = self.recover_state(group, recovered, initial_state)?;
        let Some(machine) = machine else {
            let base = log_bounds(&recovered).0;
            error!(
                %group, %base,
                "replica state is lost and cannot be rebuilt from the compacted log; the replica \
                 does not serve until it has fetched a snapshot from a peer"
            );
            return Ok(OpenOutcome::Lost(LostReplica { group, member, recovered }));
        };
        notes::clear_damage(self.directory, group)?;
        let applied = machine.applied();
        info!(%group, %member, %applied, "replica opened");
        let members = members_at(&recovered, applied);
        let opened = RecoveredReplica {
            group,
            raft: Config { me: member, ..self.raft.clone() },
            applied,
            cluster_version: machine.cluster_version(),
            log_time: machine.log_time(),
            next_due: machine.next_due(),
            recovered: Recovered { applied: applied.index, ..recovered },
            seed,
        };
        Ok(OpenOutcome::Whole(Box::new(OpenedReplica { opened, machine, members })))
    }

    /// Opens a group's state and completes any interrupted snapshot installation in its log.
    ///
    /// A state that is corrupt or inconsistent with the log is quarantined (rule "persisted state")
    /// and rebuilt from the log. Returns no state machine if the log is compacted too far for that.
    fn recover_state(
        &mut self,
        group: GroupId,
        mut recovered: Recovered<Bytes>,
        initial_state: Option<InitialOwnership>,
    ) -> Result<RecoveredState<E::Store>, OpeningError> {
        let mut had_state = false;
        self.restore_quarantined(group, &recovered)?;
        let opened = self.engine.open_group(group).map_err(OpeningError::from);
        match opened.and_then(|store| Ok(machine(store)?)) {
            Ok(machine) => {
                let applied = machine.applied();
                had_state = applied != LogId::ZERO;
                recovered = finish_install(self.log, self.snapshots, group, applied, recovered)?;
                if log_continues_from(applied, &recovered) {
                    if had_state {
                        self.engine.forget_aside(group)?;
                    }
                    return Ok((Some(machine), recovered));
                }
            }
            Err(error) => match self.engine.proof_of_damage(group)? {
                Some(corruption) => quarantine(self.engine, group, &corruption)?,
                // The state is intact, so a new one would hit the same error.
                None => return Err(error),
            },
        }
        // The state is rebuilt by replay, which needs the whole log.
        let recovered = self.log.reload(group, recovered)?;
        let (base, last) = log_bounds(&recovered);
        let initial_state = initial_state.filter(|_| base == BEGINS_AFTER);
        quarantine(self.engine, group, "the log does not continue from its applied index")?;
        if base != LogId::ZERO && initial_state.is_none() {
            return Ok((None, recovered));
        }
        if base != last && had_state {
            warn!(%group, "state is inconsistent with the log; rebuilding it from the log");
        }
        let mut store = self.engine.open_group(group)?;
        if let Some(initial_state) = initial_state {
            store = Machine::bootstrap(store, BEGINS_AFTER, &*initial_state.build())?;
        }
        Ok((Some(machine(store)?), recovered))
    }

    /// Reinstates a state that an earlier startup quarantined, if the group has no other, the state
    /// is intact, and the log continues from it. The cause may have been transient.
    fn restore_quarantined(
        &mut self,
        group: GroupId,
        recovered: &Recovered<Bytes>,
    ) -> Result<(), OpeningError> {
        let is_installed = |applied| self.snapshots.read(group, applied).is_ok();
        let fits = |applied| log_continues_from(applied, recovered) || is_installed(applied);
        match self.engine.take_back(group, fits)? {
            RestoreOutcome::Yes(path) => {
                let path = path.display();
                warn!(%group, %path, "quarantined state is intact and was reinstated");
            }
            RestoreOutcome::Unreadable(error) => {
                error!(%group, %error, "cannot read a quarantined state; leaving it in place");
            }
            RestoreOutcome::No => {}
        }
        Ok(())
    }
}

/// Verifies a state whose read error made the node exit, and quarantines it if it is corrupt.
fn verify_suspect_state<E: Engine>(
    engine: &mut E,
    group: GroupId,
    suspicion: &str,
) -> Result<(), OpeningError> {
    match engine.proof_of_damage(group)? {
        Some(corruption) => quarantine(engine, group, &corruption),
        None => {
            info!(%group, suspicion, "state verified after a read error; no corruption found");
            Ok(())
        }
    }
}

fn quarantine<E: Engine>(engine: &mut E, group: GroupId, reason: &str) -> Result<(), OpeningError> {
    if let Some(path) = engine.put_aside(group)? {
        error!(%group, reason, path = %path.display(), "unusable state quarantined");
    }
    Ok(())
}

/// Returns whether the log continues from a state's applied position.
fn log_continues_from(applied: LogId, recovered: &Recovered<Bytes>) -> bool {
    let (base, last) = log_bounds(recovered);
    let term_matches = recovered.term_at(applied.index).is_none_or(|term| term == applied.term);
    fits(applied, base, last) && term_matches
}

/// Returns the entry that precedes the log, and the log's last entry.
fn log_bounds(recovered: &Recovered<Bytes>) -> (LogId, LogId) {
    let base = recovered.base.as_ref().map_or(LogId::ZERO, |base| base.id);
    (base, recovered.last())
}

/// Returns the membership as of `applied`, with the id of the membership entry.
fn members_at(recovered: &Recovered<Bytes>, applied: LogId) -> (LogId, Arc<Membership>) {
    let base = recovered.base.clone().unwrap_or_default();
    let effective = recovered.memberships().take_while(|(id, _)| id.index <= applied.index).last();
    effective.map_or((base.membership_id, base.membership), |(id, membership)| {
        (id, Arc::clone(membership))
    })
}
