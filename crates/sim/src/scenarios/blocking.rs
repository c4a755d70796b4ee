//! Blocked clients under faults.
//!
//! Clients block on a job queue, and then one fault occurs: the queue's slot migrates, its leader
//! crashes, or the longest-waiting client disappears. Jobs are then pushed one at a time, and each
//! must be delivered promptly, exactly once and in FIFO order. Finally, clients race to block just
//! as a job or a stream entry arrives.

use std::time::Duration;

use kontiki_replica::ownership::{self, CONTROLLER};
use kontiki_resp::Reply;
use kontiki_routing::{RequestBody, Target};
use kontiki_shard::{Call as CallReply, Op};
use kontiki_types::{ClientId as Session, GroupId, LogTime, NodeId, Seq, Slot};
use kontiki_wal::disk::Crash;

use crate::invariants::{Checked, Violation};
use crate::store_cluster::{Call, ClientId, StoreCluster, StoreConfig};
use crate::swarm::session_write;

/// The blocked clients scenario.
#[derive(Clone, Copy, Debug)]
pub struct BlockedClients;

const ROUNDS: u64 = 5;
/// The number of block/push races per round. `RACE` is the maximum gap between the two commands.
const RACES: usize = 10;
const RACE: Duration = Duration::from_millis(1);
/// The number of entries added to a stream.
const ENTRIES: usize = 20;
/// The time limit for delivering an available job or entry.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The range of gaps between two clients blocking. It exceeds the clock skew between their nodes.
const BLOCK_GAP: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(60));
/// The time for nodes to re-register their blocked clients with a new leader or slot owner.
const SETTLE_TIME: Duration = Duration::from_millis(1500);
/// The time limit for a migration or an election.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);

fn fails<T>(name: &'static str, message: String) -> Result<T, Violation> {
    Err(Violation::new(name, message))
}

impl BlockedClients {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A property is violated.
    pub fn run(&self, seed: u64) -> Checked {
        let mut cluster = StoreCluster::new(StoreConfig { shards: 2, ..Default::default() }, seed);
        cluster.run(Duration::from_secs(2))?;
        (0..ROUNDS).try_for_each(|round| run_round(&mut cluster, round))
    }
}

fn run_round(cluster: &mut StoreCluster, round: u64) -> Checked {
    let queue = format!("jobs{round}");
    let slot = Slot::of(queue.as_bytes());
    let mut workers = Vec::new();
    for _ in 0..cluster.random().between(2, 4) {
        workers.push(block_on_queue(cluster, &queue)?);
        let gap = cluster.random().time(BLOCK_GAP.0, BLOCK_GAP.1);
        cluster.run(gap)?;
    }
    let mut down = None;
    match cluster.random().below(5) {
        0 => move_slot(cluster, slot, round)?,
        1 => crash_leader(cluster, slot, &mut workers)?,
        2 => {
            let (client, node) = workers.remove(0);
            cluster.reconnect(client, node);
        }
        3 => down = Some(workers[0].1),
        _ => {}
    }
    cluster.run(SETTLE_TIME)?;
    let leader = group_of(cluster, slot).and_then(|group| cluster.leader_of(group));
    if let Some(node) = down.filter(|node| Some(*node) != leader) {
        // The leader will try to wake this node's clients, and get no response.
        cluster.crash(node, Crash::LoseAll);
        workers.retain(|(_, worker_node)| *worker_node != node);
    }
    cluster.take_completed();
    for job in 0..workers.len() {
        deliver_job(cluster, &queue, job, &mut workers)?;
    }
    if let Some(node) = down.filter(|node| !cluster.is_running(*node)) {
        cluster
            .start(node)
            .map_err(|error| Violation::new("A node starts after a crash", error))?;
        cluster.run(SETTLE_TIME)?;
    }
    for job in 0..RACES {
        let mut worker = vec![block_on_queue(cluster, &queue)?];
        let gap = cluster.random().time(Duration::ZERO, RACE);
        cluster.run(gap)?;
        deliver_job(cluster, &queue, job, &mut worker)?;
    }
    read_stream(cluster, &format!("log{round}"))
}

fn group_of(cluster: &StoreCluster, slot: Slot) -> Option<GroupId> {
    cluster.configuration()?.owner(slot)
}

fn block_on_queue(
    cluster: &mut StoreCluster,
    queue: &str,
) -> Result<(ClientId, NodeId), Violation> {
    call_from_new_client(cluster, &["BLPOP", queue, "0"])
}

/// Sends a command from a new client at a random node.
fn call_from_new_client(
    cluster: &mut StoreCluster,
    words: &[&str],
) -> Result<(ClientId, NodeId), Violation> {
    let nodes = cluster.running();
    let node = cluster.random().pick(&nodes).copied().unwrap_or(nodes[0]);
    let client = cluster.client(node);
    match cluster.call(client, &Call::new(words)) {
        true => Ok((client, node)),
        false => fails("Liveness", format!("{node} accepts no clients")),
    }
}

/// Migrates the slot to the other group.
fn move_slot(cluster: &mut StoreCluster, slot: Slot, round: u64) -> Checked {
    let Some(configuration) = cluster.configuration() else {
        return fails("Liveness", "there is no configuration".to_owned());
    };
    let to = configuration
        .groups()
        .map(|(group, _)| group)
        .find(|group| configuration.owner(slot) != Some(*group));
    let Some(to) = to else { return fails("Liveness", "there is one group".to_owned()) };
    let parts = vec![([slot].into_iter().collect(), to)];
    let op = Op::Plan { at: Some(configuration.epoch()), parts };
    let write = ownership::encode_command(&CallReply::Decide { op });
    let leader = cluster.leader_of(CONTROLLER).unwrap_or(NodeId(1));
    let now = cluster.log_time_in(CONTROLLER, leader).unwrap_or(LogTime(0));
    let write = session_write(&write, Session::default(), Seq(round + 1), now);
    cluster.request_to(Target::Group(CONTROLLER), leader, RequestBody::Write(write));
    let has_moved = |cluster: &mut StoreCluster| {
        cluster.configuration().is_some_and(|configuration| configuration.owner(slot) == Some(to))
    };
    match cluster.run_until(cluster.now() + FAILOVER_TIMEOUT, has_moved)? {
        true => Ok(()),
        false => fails("Liveness", format!("{slot:?} does not move to {to}")),
    }
}

/// Crashes the leader of the slot's group, which disconnects its clients, and restarts it after the
/// election.
fn crash_leader(
    cluster: &mut StoreCluster,
    slot: Slot,
    workers: &mut Vec<(ClientId, NodeId)>,
) -> Checked {
    let led_group =
        group_of(cluster, slot).and_then(|group| Some((group, cluster.leader_of(group)?)));
    let Some((group, leader)) = led_group else {
        return fails("Liveness", format!("no leader in the group of {slot:?}"));
    };
    cluster.crash(leader, Crash::LoseAll);
    workers.retain(|(_, node)| *node != leader);
    let has_leader = |cluster: &mut StoreCluster| cluster.leader_of(group).is_some();
    if !cluster.run_until(cluster.now() + FAILOVER_TIMEOUT, has_leader)? {
        return fails("Liveness", format!("no leader in {group}"));
    }
    cluster.start(leader).map_err(|error| Violation::new("A node starts after a crash", error))
}

/// Pushes a job, and checks that the longest-waiting client receives it.
fn deliver_job(
    cluster: &mut StoreCluster,
    queue: &str,
    job: usize,
    workers: &mut Vec<(ClientId, NodeId)>,
) -> Checked {
    let nodes = cluster.running();
    let node = cluster.random().pick(&nodes).copied().unwrap_or(nodes[0]);
    let (producer, job) = (cluster.client(node), job.to_string());
    cluster.call(producer, &Call::new(&["RPUSH", queue, &job]));
    let (first, _) = workers.remove(0);
    let is_delivered =
        |cluster: &mut StoreCluster| cluster.is_idle(first) && cluster.is_idle(producer);
    let in_time = cluster.run_until(cluster.now() + DELIVERY_TIMEOUT, is_delivered)?;
    for completed in
        cluster.take_completed().into_iter().filter(|completed| completed.client != producer)
    {
        if completed.client != first {
            let message =
                format!("job {job} of {queue} goes to {:?}, not {first:?}", completed.client);
            return fails("Blocked clients are served in FIFO order", message);
        }
        let expected = [queue, &job].map(|word| Reply::Bulk(word.to_owned().into()));
        if completed.reply() != Some(&Reply::Array(expected.to_vec())) {
            let message =
                format!("{first:?} waits for job {job} of {queue}, and gets {completed:?}");
            return fails("Every job is delivered once", message);
        }
    }
    match in_time {
        true => Ok(()),
        false => fails("Liveness", format!("no client receives job {job} of {queue}")),
    }
}

/// Adds stream entries one at a time, each racing with a blocking read for it. Another client stays
/// blocked on a later id throughout, so that every change to the stream triggers a wake-up check.
fn read_stream(cluster: &mut StoreCluster, stream: &str) -> Checked {
    call_from_new_client(
        cluster,
        &["XREAD", "BLOCK", "0", "STREAMS", stream, &ENTRIES.to_string()],
    )?;
    for entry in 1..=ENTRIES {
        let words = ["XADD", stream, &format!("{entry}-0"), "field", "value"];
        let (producer, _) = call_from_new_client(cluster, &words)?;
        let gap = cluster.random().time(Duration::ZERO, RACE);
        cluster.run(gap)?;
        let words = ["XREAD", "BLOCK", "0", "STREAMS", stream, &(entry - 1).to_string()];
        let (reader, _) = call_from_new_client(cluster, &words)?;
        let has_replies =
            |cluster: &mut StoreCluster| cluster.is_idle(reader) && cluster.is_idle(producer);
        if !cluster.run_until(cluster.now() + DELIVERY_TIMEOUT, has_replies)? {
            return fails("Liveness", format!("no client is woken by entry {entry} of {stream}"));
        }
    }
    Ok(())
}
