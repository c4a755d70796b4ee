//! The 2025 replicated state machine suite: a group's guarantees for submitted commands. A submit
//! is an `INCR` on the store's own state machine.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_resp::Reply as Redis;
use kontiki_types::{CollectBTree, NodeId};
use kontiki_values::Reply;
use kontiki_wal::disk::Crash;

use super::store::{Clerk, Event, SMALL_LOG, Service, compacting, config};
use super::{Lab, fails, lab};
use crate::invariants::{Checked, Violation};
use crate::store_cluster::{Call, ClientId, CompletedCall};

/// The suite's scenarios.
pub(super) const SUITE: &[Lab] = &[
    lab("lab-rsm-basic", "10 increments, and the counter is right on all 3 nodes", basic),
    lab("lab-rsm-concurrent", "50 increments at once, each with a distinct result", concurrent),
    lab(
        "lab-rsm-leader-failure",
        "an increment without the leader; all agree later",
        leader_failure,
    ),
    lab(
        "lab-rsm-leader-partition",
        "100 submits at a partitioned leader block, then fail without effect within 1 s of the \
         heal",
        leader_partition,
    ),
    lab("lab-rsm-restart-replay", "100 increments, all restart, the next is 101", restart_replay),
    lab("lab-rsm-shutdown", "100 submits in flight all end within 11 s of the shutdown", shutdown),
    lab(
        "lab-rsm-restart-submit",
        "submits in flight at a restart are not mixed up with new ones",
        restart_submit,
    ),
    lab("lab-rsm-snapshot", "100 increments: log and snapshot at most 2,000 bytes", snapshot),
];

fn increment(service: &mut Service, clerk: Clerk) -> Result<i64, Violation> {
    match service.execute(clerk, &["INCR", "n"])? {
        Reply::Integer(value) => Ok(value),
        other => fails(format!("INCR returns {other:?}")),
    }
}

/// Checks that every node reads `value`, and that all nodes converge to the same state.
fn check_all(service: &mut Service, value: i64) -> Checked {
    for node in service.cluster.node_ids() {
        let reader = service.clerk_for(&[node]);
        let read = service.get(reader, "n")?;
        demand_eq!(read, value.to_string().as_bytes(), "the counter");
    }
    let end = service.cluster.now() + Duration::from_secs(5);
    let nodes = service.cluster.node_ids();
    let converged = service.cluster.run_until(end, |cluster| {
        let states: Vec<_> = nodes.iter().map(|&node| cluster.state_hash(node)).collect();
        states.windows(2).all(|pair| pair[0].is_some() && pair[0] == pair[1])
    })?;
    demand!(converged, "the nodes do not converge");
    Ok(())
}

fn basic(seed: u64) -> Checked {
    let mut service = Service::new(config(3), seed);
    let clerk = service.clerk();
    for index in 1..=10 {
        demand_eq!(increment(&mut service, clerk)?, index, "the result");
    }
    check_all(&mut service, 10)
}

fn concurrent(seed: u64) -> Checked {
    let mut service = Service::new(config(3), seed);
    service.leader()?;
    let clerks: Vec<_> = (0..50).map(|_| service.clerk()).collect();
    for &clerk in &clerks {
        service.send(clerk, &[b"INCR", b"n"])?;
    }
    let mut results = BTreeSet::new();
    let end = service.cluster.now() + Duration::from_secs(10);
    while let Some(Event::Done(done)) = service.next_event(end)? {
        results.insert(format!("{:?}", done.reply));
        if results.len() == clerks.len() {
            break;
        }
    }
    let expected = (1..=50).map(|value| format!("{:?}", Reply::Integer(value))).collect_btree();
    demand_eq!(results, expected, "the set of results");
    check_all(&mut service, 50)
}

fn others(service: &Service, except: NodeId) -> Vec<NodeId> {
    service.cluster.node_ids().into_iter().filter(|&node| node != except).collect()
}

fn leader_failure(seed: u64) -> Checked {
    let mut service = Service::new(config(3), seed);
    let clerk = service.clerk();
    increment(&mut service, clerk)?;
    let leader = service.leader()?;
    let others = others(&service, leader);
    service.cluster.network().partition(&[vec![leader], others.clone()]);
    service.restrict_to(clerk, &others);
    demand_eq!(increment(&mut service, clerk)?, 2, "the result");
    service.cluster.network().heal();
    demand_eq!(increment(&mut service, clerk)?, 3, "the result");
    check_all(&mut service, 3)
}

/// Sends `call` from each of `clients`.
fn call_all(service: &mut Service, clients: &[ClientId], call: &Call) -> Checked {
    for &client in clients {
        demand!(service.cluster.call(client, call), "{client:?} cannot call");
    }
    Ok(())
}

/// Waits until `count` calls have completed.
fn wait_for_calls(
    service: &mut Service,
    count: usize,
    within: Duration,
) -> Result<Vec<CompletedCall>, Violation> {
    let end = service.cluster.now() + within;
    let mut completed = service.take_completed();
    while completed.len() < count {
        let slice = Duration::from_millis(10);
        service.run(slice)?;
        completed.append(&mut service.take_completed());
        demand!(service.cluster.now() <= end, "{} of {count} end in {within:?}", completed.len());
    }
    Ok(completed)
}

/// Submits commands at a partitioned leader. Each is an `EXEC` that watches the counter, because a
/// plain write would not fail: its node retries it at the next leader.
fn leader_partition(seed: u64) -> Checked {
    let mut service = Service::new(config(3), seed);
    let clerk = service.clerk();
    for _ in 0..10 {
        increment(&mut service, clerk)?;
    }
    let leader = service.leader()?;
    let clients: Vec<_> = (0..100).map(|_| service.cluster.client(leader)).collect();
    call_all(&mut service, &clients, &Call::new(&["WATCH", "n"]))?;
    wait_for_calls(&mut service, 100, Duration::from_secs(5))?;
    demand_eq!(service.leader()?, leader, "the leader");
    let others = others(&service, leader);
    service.cluster.network().partition(&[vec![leader], others.clone()]);
    call_all(&mut service, &clients, &Call::new(&["MULTI"]).then(&["INCR", "n"]).then(&["EXEC"]))?;
    service.run(Duration::from_secs(1))?;
    let early = service.take_completed();
    demand!(early.is_empty(), "{} submits without a majority return", early.len());
    service.restrict_to(clerk, &others);
    demand_eq!(increment(&mut service, clerk)?, 11, "the result at the majority");
    service.cluster.network().heal();
    for completed in wait_for_calls(&mut service, 100, Duration::from_secs(1))? {
        demand!(
            matches!(completed.reply(), Some(Redis::Null | Redis::Error(_))),
            "a submit without a majority returns {completed:?}"
        );
    }
    demand_eq!(increment(&mut service, clerk)?, 12, "the result after the heal");
    check_all(&mut service, 12)
}

fn restart_replay(seed: u64) -> Checked {
    let mut service = Service::new(config(3), seed);
    let clerk = service.clerk();
    for _ in 0..100 {
        increment(&mut service, clerk)?;
    }
    service.crash_all();
    service.start_all()?;
    demand_eq!(increment(&mut service, clerk)?, 101, "the result after the restart");
    check_all(&mut service, 101)
}

/// Shuts down a majority with submits in flight. A third of them are at the surviving node, which
/// must report their outcome as unknown.
fn shutdown(seed: u64) -> Checked {
    let mut service = Service::new(config(3), seed);
    let leader = service.leader()?;
    let clients: Vec<_> =
        (0..100).map(|index| service.cluster.client(NodeId(index % 3 + 1))).collect();
    call_all(&mut service, &clients, &Call::new(&["INCR", "n"]))?;
    let pause = service.cluster.random().time(Duration::ZERO, Duration::from_micros(1500));
    service.run(pause)?;
    let survivor = NodeId(leader.0 % 3 + 1);
    for node in others(&service, survivor) {
        service.crash(node);
    }
    let completed = wait_for_calls(&mut service, 100, Duration::from_secs(11))?;
    let acknowledged =
        completed.iter().filter(|completed| matches!(completed.reply(), Some(Redis::Integer(_))));
    let acknowledged = acknowledged.count() as i64;
    let unknown = completed.iter().filter(|completed| completed.is_unknown()).count() as i64;
    service.start_all()?;
    let clerk = service.clerk();
    let next = increment(&mut service, clerk)?;
    demand!(
        (acknowledged + 1..=acknowledged + unknown + 1).contains(&next),
        "{acknowledged} acknowledged, {unknown} unknown, and the next is {next}"
    );
    check_all(&mut service, next)
}

fn restart_submit(seed: u64) -> Checked {
    let mut service = Service::new(config(3), seed);
    let clerk = service.clerk();
    for _ in 0..100 {
        increment(&mut service, clerk)?;
    }
    let clients: Vec<_> =
        (0..100).map(|index| service.cluster.client(NodeId(index % 3 + 1))).collect();
    call_all(&mut service, &clients, &Call::new(&["INCR", "n"]))?;
    let pause = service.cluster.random().time(Duration::ZERO, Duration::from_micros(1500));
    service.run(pause)?;
    for node in service.cluster.node_ids() {
        service.cluster.crash(node, Crash::LoseAll);
    }
    let completed = wait_for_calls(&mut service, 100, Duration::from_secs(11))?;
    service.start_all()?;
    service.leader()?;
    // Submit again at the same nodes. No request may get the result of an earlier one.
    call_all(&mut service, &clients, &Call::new(&["INCR", "n"]))?;
    let resubmitted = wait_for_calls(&mut service, 100, Duration::from_secs(11))?;
    let mut results = BTreeSet::new();
    let acknowledged = completed.iter().filter(|completed| completed.whole);
    for completed in acknowledged.chain(&resubmitted) {
        let Some(Redis::Integer(value)) = completed.reply() else {
            return fails(format!("INCR returns {completed:?}"));
        };
        demand!(results.insert(*value), "{value} is the result of two submits");
    }
    let next = increment(&mut service, clerk)?;
    let (low, high) = (100 + results.len() as i64 + 1, 301);
    demand!((low..=high).contains(&next), "the counter is {next}, and not from {low} to {high}");
    check_all(&mut service, next)
}

fn snapshot(seed: u64) -> Checked {
    let mut service = Service::new(compacting(3, SMALL_LOG), seed);
    let clerk = service.clerk();
    for _ in 0..100 {
        increment(&mut service, clerk)?;
    }
    service.settle()?;
    service.cluster.commit_states();
    for node in service.cluster.node_ids() {
        let bytes = service.cluster.live_bytes(node);
        demand!(bytes <= 2 * SMALL_LOG, "{node} keeps {bytes} bytes");
    }
    service.crash_all();
    service.start_all()?;
    demand_eq!(increment(&mut service, clerk)?, 101, "the result after the restart");
    check_all(&mut service, 101)
}
