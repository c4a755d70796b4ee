//! Comparison of the replicas in the data directories of an idle cluster that has been stopped.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kontiki_commands::command::Read;
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::txn::protocol::InDoubt;
use kontiki_kv::{Machine, MachineError, QueryAnswer};
use kontiki_storage::engine::{LsmConfig, LsmEngine, LsmStore, link_states};
use kontiki_storage::verify::lock;
use kontiki_types::{GroupId, Index};
use kontiki_values::Reply;
use kontiki_wal::directory::Directory;
use kontiki_wal::disk::ReadOnlyDisk;
use kontiki_wal::log::inspect_log;

use super::replay::{open_state, replay};
use super::salvage::SalvageError;

/// The most differences that are listed for two states.
const DIFFERENCES_MAX: usize = 8;

/// Replays each group's replicas up to the last entry that they all have. Returns a line for each
/// difference between their states, and for each transaction that is still prepared or undelivered.
/// Only the empty directory `scratch` is written to.
///
/// # Errors
/// Fails if a directory is in use, or a log or state cannot be read.
pub fn compare_replicas(dirs: &[PathBuf], scratch: &Path) -> Result<Vec<String>, SalvageError> {
    let _locks: Vec<_> = dirs.iter().map(|path| lock(path)).collect::<Result<_, _>>()?;
    let mut common: BTreeMap<GroupId, Index> = BTreeMap::new();
    let mut nodes = Vec::new();
    for (number, path) in dirs.iter().enumerate() {
        let directory = Directory::open_read_only(path)?;
        let (_, logs) =
            inspect_log(&ReadOnlyDisk, &path.join("log"), directory.identity().incarnation)?;
        for (&group, log) in &logs {
            let last = log.last().index;
            common.entry(group).and_modify(|it| *it = last.min(*it)).or_insert(last);
        }
        let links = scratch.join(number.to_string());
        link_states(&path.join("state"), &links)?;
        nodes.push((path, directory, logs, LsmEngine::open(&links, LsmConfig::default())?));
    }
    let mut problems = Vec::new();
    for (group, last) in common {
        let mut first = None;
        for (path, directory, logs, engine) in &mut nodes {
            let Some(mut log) = logs.remove(&group) else { continue };
            log.entries.retain(|entry| entry.id.index <= last);
            let unreadable =
                |detail| SalvageError::State { group, path: path.to_path_buf(), detail };
            let mut machine =
                open_state(engine, directory, group, Some(&log)).map_err(unreadable)?;
            replay(&mut machine, &log).map_err(unreadable)?;
            let found = match &first {
                None => unfinished_transactions(&machine),
                Some(first) => differences(first, &machine),
            };
            for problem in found.map_err(|error| unreadable(error.to_string()))? {
                problems.push(format!("group {group} in {}: {problem}", path.display()));
            }
            first.get_or_insert(machine);
        }
    }
    Ok(problems)
}

fn unfinished_transactions(machine: &Machine<LsmStore>) -> Result<Vec<String>, MachineError> {
    let in_doubt = match machine.query(&Read::InDoubt {}, machine.log_time())? {
        QueryAnswer::Reply(Reply::Bulk(bytes)) => decode_field(&bytes).ok(),
        _ => None,
    };
    // Staged chunks lock nothing, and stay until their transaction's deadline.
    let Some(InDoubt { prepared, committed, .. }) = in_doubt else {
        return Ok(vec!["cannot list the transactions".to_owned()]);
    };
    let prepared = prepared.iter().map(|(txn, _)| format!("{:?} is still prepared", txn.id));
    let committed = committed.iter().map(|it| format!("{:?} still has a commit record", it.txn.id));
    Ok(prepared.chain(committed).collect())
}

fn differences(
    first: &Machine<LsmStore>,
    other: &Machine<LsmStore>,
) -> Result<Vec<String>, MachineError> {
    if first.state_hash()? == other.state_hash()? {
        return Ok(Vec::new());
    }
    let (at, first_at) = (other.applied(), first.applied());
    let summary = format!("the state at {at} differs from the first replica's at {first_at}");
    Ok([summary].into_iter().chain(first.differences(other)?).take(DIFFERENCES_MAX).collect())
}
