//! Sync counting with strace. 1,000 sequential writes must complete at least as many `fdatasync`
//! calls on the leader and on a follower. SIGKILL tests cannot show this, since the page cache
//! survives them.

use anyhow::{Context as _, Result, ensure};
use kontiki_testkit::procfs;
use std::collections::BTreeMap;

use crate::acceptance::{Context, Measurements, free_base_port, require_programs};
use crate::support::Cluster;
use kontiki_testkit::program::Program;

const WRITES: usize = 1_000;

#[test]
#[ignore = "slow"]
fn every_write_is_synced_by_a_majority() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["strace"])?;
    // Attaching to running nodes would need root. With `-D`, `up` remains this process's child.
    let trace = context.scratch.join("trace");
    let up = Program::new("strace")
        .args(["-D", "-f", "--seccomp-bpf", "-e", "trace=fdatasync", "-o"])
        .args([&trace, &context.binary])
        .args(context.up_arguments(free_base_port()?))
        .args(["--groups", "1"]);
    let cluster = Cluster::launch(up.spawn_logged(&context.fresh_log())?, &context.scratch)?;
    let leader = cluster.leader(0, 1);
    let mut owners = BTreeMap::new();
    for (index, node) in cluster.nodes.iter().enumerate() {
        owners.extend(procfs::threads(node.pid)?.into_iter().map(|thread| (thread, index)));
    }

    let startup_bytes = std::fs::read(&trace)?.len();
    let mut client = cluster.connect(leader)?;
    for number in 0..WRITES {
        let reply = client.call(&["SET", &format!("key:{number}"), "value"])?;
        ensure!(reply.is_ok(), "SET {number} returned {reply:?}");
    }
    // strace logs a call before the thread resumes, so the trace is complete.
    let trace = std::fs::read_to_string(&trace)?;
    cluster.stop()?;

    let counts = count_syncs(&trace[startup_bytes..], &owners);
    let syncs_at = |index: usize| counts.get(&index).copied().unwrap_or(0);
    let followers = || (0..3).filter(|index| *index != leader).map(syncs_at);
    let follower = followers().max().context("two followers")?;
    let measurements = Measurements::from_iter([
        ("writes".to_string(), WRITES.into()),
        ("syncs_leader".to_string(), syncs_at(leader).into()),
        ("syncs_follower".to_string(), follower.into()),
    ]);
    ensure!(syncs_at(leader) >= WRITES, "the leader synced {} times", syncs_at(leader));
    // Each write needs a follower sync that started after the previous write was acknowledged. On a
    // busy machine, it is not always the same follower.
    let follower_syncs: usize = followers().sum();
    ensure!(follower_syncs >= WRITES, "the followers synced {follower_syncs} times");
    Ok(measurements)
}

/// Counts the successful syncs per node index.
fn count_syncs(trace: &str, owners: &BTreeMap<u32, usize>) -> BTreeMap<usize, usize> {
    let mut counts = BTreeMap::new();
    for line in trace.lines() {
        // A call interleaved with another thread's completes on its `resumed` line.
        let is_sync = line.contains(" fdatasync(") || line.contains("<... fdatasync resumed>");
        let succeeded = line.rsplit_once("= ").is_some_and(|(_, result)| result.trim() == "0");
        let thread = line.split_whitespace().next().and_then(|word| word.parse::<u32>().ok());
        let owner = thread.and_then(|thread| owners.get(&thread));
        if let (true, true, Some(owner)) = (is_sync, succeeded, owner) {
            *counts.entry(*owner).or_insert(0) += 1;
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::count_syncs;
    use std::collections::BTreeMap;

    #[test]
    fn counts_completed_syncs_of_known_threads() {
        let trace = "\
11 fdatasync(7)                      = 0
12 fdatasync(9 <unfinished ...>
11 fdatasync(7)                      = -1 EIO (Input/output error)
12 <... fdatasync resumed>)          = 0
99 fdatasync(7)                      = 0
11 +++ exited with 0 +++
";
        let owners = BTreeMap::from([(11, 0), (12, 1)]);
        assert_eq!(count_syncs(trace, &owners), BTreeMap::from([(0, 1), (1, 1)]));
    }
}
