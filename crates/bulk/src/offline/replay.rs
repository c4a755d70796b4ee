//! Offline log replay: rebuilds a group's latest state from its surviving replicas.
//!
//! The most up-to-date log of a majority could win an election (Raft §5.4.1), and its leader would
//! commit all of it. Replaying that log thus yields a state that a restart could have reached. The
//! logs of learners and former members do no harm: one that is even more up to date also has every
//! committed entry. A state holds only committed entries, so it may come from another replica.

use std::cmp::Reverse;
use std::path::PathBuf;

use bytes::Bytes;
use kontiki_apply::notes;
use kontiki_commands::command::Write;
use kontiki_commands::{Proposal, WriteRequest};
use kontiki_kv::{Machine, Outcome, Verdict};
use kontiki_raft::{EntryData, Recovered};
use kontiki_replica::ownership::BEGINS_AFTER;
use kontiki_replica::placement::generation_of;
use kontiki_storage::engine::{Engine, LsmEngine, LsmStore};
use kontiki_types::{ClientId, GroupId, IndirectSort, LogId, LogTime, Member, Seq};
use kontiki_values::{Reply, Store};
use kontiki_wal::directory::Directory;
use kontiki_wal::disk::ReadOnlyDisk;

/// The number of entries applied per commit.
const BATCH_ENTRIES: usize = 1024;

/// The usable parts of a replica.
pub(super) struct SurvivingReplica<S> {
    pub(super) path: PathBuf,
    pub(super) member: Member,
    pub(super) state: Option<Machine<S>>,
    pub(super) log: Option<Recovered<Bytes>>,
}

/// A group's state, with its most up-to-date log applied.
pub(super) struct ReplayedGroup<S> {
    /// The directory of the state.
    pub(super) path: PathBuf,
    pub(super) machine: Machine<S>,
    pub(super) log: Recovered<Bytes>,
    /// The last entry that the cluster itself has logged.
    pub(super) last: LogId,
    /// Whether the state covers the logs of a majority of the voters, and thus every commit.
    pub(super) has_majority: bool,
}

impl<S: Store> ReplayedGroup<S> {
    /// Replays the best log on the newest state. A state on which that fails is passed to `on_skip`.
    pub(super) fn from_replicas(
        mut replicas: Vec<SurvivingReplica<S>>,
        mut on_skip: impl FnMut(PathBuf, String),
    ) -> Option<Self> {
        // A group that has left and rejoined starts a new log.
        let generation = replicas.iter().map(|it| generation_of(it.member.replica)).max()?;
        replicas.retain(|it| generation_of(it.member.replica) == generation);
        let (mut states, mut logs) = (Vec::new(), Vec::new());
        for SurvivingReplica { path, member, state, log } in replicas {
            states.extend(state.map(|state| (path, state)));
            logs.extend(log.map(|log| (member, log)));
        }
        states.sort_indirect_by_key(|(_, state)| Reverse(state.applied()));
        logs.sort_indirect_by_key(|(_, log)| Reverse(log.last()));
        for (path, mut machine) in states {
            // A compacted log may connect only to a state that a shorter log has advanced.
            let applied = machine.applied();
            let best = logs.iter().position(|(_, log)| contains(log, applied));
            let mut ascending = logs[..best.map_or(0, |best| best + 1)].iter().rev();
            if let Err(reason) = ascending.try_for_each(|(_, log)| replay(&mut machine, log)) {
                on_skip(path, reason);
                continue;
            }
            let last = machine.applied();
            let is_covered = |voter| logs.iter().any(|it| it.0 == voter && it.1.last() <= last);
            let has_majority = logs.first().is_some_and(|(_, log)| {
                let initial = log.base.as_ref().map(|base| &base.membership);
                let latest = log.memberships().last().map(|(_, latest)| latest).or(initial);
                latest.is_some_and(|membership| membership.majority(is_covered))
            });
            let log = logs.into_iter().map(|(_, log)| log).find(|log| log.last() == last);
            return Some(Self { path, machine, log: log.unwrap_or_default(), last, has_majority });
        }
        None
    }

    /// Applies a write that the group's next leader would have proposed. Log time does not advance.
    pub(super) fn execute(&mut self, write: &Write) -> Result<Reply, String> {
        let applied = self.machine.applied();
        let id = LogId::new(applied.term, applied.index.next());
        let mut command = Vec::new();
        write.encode(&mut command);
        let request = WriteRequest {
            // No node has incarnation 0 and boot 0.
            client: ClientId { connection: u64::MAX, ..ClientId::default() },
            seq: Seq(id.index.0),
            low: Seq(id.index.0),
            deadline: self.machine.log_time(),
            precondition: None,
            slot: write.home_slot(),
            command: command.into(),
        };
        let entry = (id, Some(Proposal::write(LogTime(0), request).to_bytes()));
        let mut outcomes =
            self.machine.apply(&[entry]).map_err(|error| error.to_string())?.outcomes;
        match outcomes.pop() {
            Some(Outcome { verdict: Verdict::Done(reply), .. })
                if !matches!(reply, Reply::Error(_)) =>
            {
                Ok(reply)
            }
            outcome => Err(format!("a recovery step was rejected: {outcome:?}")),
        }
    }
}

fn contains(log: &Recovered<Bytes>, entry: LogId) -> bool {
    log.term_at(entry.index) == Some(entry.term)
}

/// Opens a replica's state, or the initial state if it has none and its log is complete.
pub(super) fn open_state(
    engine: &mut LsmEngine,
    directory: &Directory<ReadOnlyDisk>,
    group: GroupId,
    log: Option<&Recovered<Bytes>>,
) -> Result<Machine<LsmStore>, String> {
    let mut store = engine.open_group(group).map_err(|error| error.to_string())?;
    if store.applied() == LogId::ZERO {
        // A replica that has joined without a snapshot has every entry, but no base.
        let log = log.filter(|log| log.base.is_some() || log.last() != LogId::ZERO);
        let log = log.ok_or("there is no state, and no log")?;
        let base = log.base.as_ref().map_or(LogId::ZERO, |base| base.id);
        match notes::initial_state(directory, group) {
            Some(initial_state) if base == BEGINS_AFTER => {
                store = Machine::bootstrap(store, BEGINS_AFTER, &*initial_state.build())
                    .map_err(|error| error.to_string())?;
            }
            _ if base == LogId::ZERO => {}
            _ => return Err(format!("there is no state, and the log is compacted up to {base}")),
        }
    }
    kontiki_apply::machine(store).map_err(|error| error.to_string())
}

/// Applies the log's entries after the applied one. Does nothing if the log lacks that entry, as
/// after a crash during a snapshot installation.
pub(super) fn replay<S: Store>(
    machine: &mut Machine<S>,
    log: &Recovered<Bytes>,
) -> Result<(), String> {
    let applied = machine.applied();
    if !contains(log, applied) {
        return Ok(());
    }
    let entries = log.entries.iter().filter(|entry| entry.id.index > applied.index);
    let entries: Vec<_> = entries
        .map(|entry| match &entry.data {
            EntryData::Command(command) => (entry.id, Some(command.clone())),
            EntryData::Noop | EntryData::Membership(_) => (entry.id, None),
        })
        .collect();
    for batch in entries.chunks(BATCH_ENTRIES) {
        machine.apply(batch).map_err(|error| error.to_string())?;
    }
    Ok(())
}
