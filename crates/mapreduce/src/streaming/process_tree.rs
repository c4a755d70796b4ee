//! Termination of a command with its descendants, which may have process groups of their own, as
//! under `timeout` or a shell with job control.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use kontiki_types::CollectBTree;
use rustix::process::{Pid, Signal, kill_process_group};

/// The time between SIGTERM and SIGKILL. It is well within the time that an interrupted job gets.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// A process that has not exited.
struct LiveProcess {
    id: i32,
    parent: i32,
    group: i32,
}

/// Sends SIGTERM to the process groups of a command and its descendants, and SIGKILL to those that
/// outlast the grace period. `leader` must not have been reaped. `pipes` are the inodes of its
/// stdout and stderr, which identify orphaned descendants.
pub(super) fn terminate(leader: Pid, pipes: [u64; 2]) {
    let deadline = Instant::now() + GRACE_PERIOD;
    let mut groups = BTreeSet::from([leader.as_raw_nonzero().get()]);
    // Scan first: the signal breaks the chain of parents.
    update(&mut groups, pipes);
    signal(&groups, Signal::TERM);
    // A stopped process handles no signal until it continues.
    signal(&groups, Signal::CONT);
    let mut delay = Duration::from_millis(5);
    while !groups.is_empty() && Instant::now() < deadline {
        sleep(delay.min(deadline.saturating_duration_since(Instant::now())));
        delay *= 2;
        update(&mut groups, pipes);
    }
    // A scan can miss a process that is being forked.
    groups.insert(leader.as_raw_nonzero().get());
    signal(&groups, Signal::KILL);
}

fn signal(groups: &BTreeSet<i32>, signal: Signal) {
    for group in groups.iter().copied().filter_map(Pid::from_raw) {
        // The group may already have exited.
        let _ = kill_process_group(group, signal);
    }
}

/// Adds the groups of descendants, and removes the groups that have exited, whose ids may be reused.
fn update(groups: &mut BTreeSet<i32>, pipes: [u64; 2]) {
    let Some(mut others) = list_from_procfs().or_else(list_from_ps) else { return };
    let Some(own_group) = own_group(&others) else { return };
    // A child is in this process's group just after the fork. Group 1 would address all processes.
    others.retain(|process| process.group > 1 && process.group != own_group);
    let is_member =
        |process: &&LiveProcess| groups.contains(&process.group) || writes_to(process.id, pipes);
    *groups = others.iter().filter(is_member).map(|process| process.group).collect_btree();
    let mut members = BTreeSet::new();
    while let Some(index) = others
        .iter()
        .position(|process| groups.contains(&process.group) || members.contains(&process.parent))
    {
        let process = others.swap_remove(index);
        members.insert(process.id);
        groups.insert(process.group);
    }
}

fn own_group(processes: &[LiveProcess]) -> Option<i32> {
    let id = std::process::id().cast_signed();
    processes.iter().find(|process| process.id == id).map(|process| process.group)
}

/// Returns whether a process's stdout or stderr is one of `pipes`. Only Linux reveals that.
fn writes_to(process: i32, pipes: [u64; 2]) -> bool {
    let inode = |descriptor| {
        let target = fs::read_link(format!("/proc/{process}/fd/{descriptor}")).ok()?;
        target.to_str()?.strip_prefix("pipe:[")?.strip_suffix(']')?.parse().ok()
    };
    [1, 2].into_iter().filter_map(inode).any(|inode| pipes.contains(&inode))
}

fn list_from_procfs() -> Option<Vec<LiveProcess>> {
    // The ids of another PID namespace would name unrelated processes.
    if fs::read_link("/proc/self").ok()?.to_str()? != std::process::id().to_string() {
        return None;
    }
    let read = |entry: fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        parse(id, String::from_utf8_lossy(&stat).rsplit_once(')')?.1)
    };
    Some(fs::read_dir("/proc").ok()?.flatten().filter_map(read).collect())
}

fn list_from_ps() -> Option<Vec<LiveProcess>> {
    let listed = Command::new("ps").args(["-A", "-o", "pid,state,ppid,pgid"]).output().ok()?;
    let read = |line: &str| {
        let (id, fields) = line.trim_start().split_once(' ')?;
        parse(id.parse().ok()?, fields)
    };
    let text = String::from_utf8_lossy(&listed.stdout);
    listed.status.success().then(|| text.lines().filter_map(read).collect())
}

/// Parses a process's state, parent and group. Returns `None` for a zombie.
fn parse(id: i32, fields: &str) -> Option<LiveProcess> {
    let mut fields = fields.split_whitespace();
    fields.next().filter(|state| !state.starts_with('Z'))?;
    let mut number = || fields.next()?.parse().ok();
    Some(LiveProcess { id, parent: number()?, group: number()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_source_lists_this_process() {
        let lists: Vec<_> = [list_from_procfs(), list_from_ps()].into_iter().flatten().collect();
        assert!(!lists.is_empty() && lists.iter().all(|list| own_group(list).is_some()));
    }
}
