//! The 2015 persistence suite: nodes crash, with or without losing their disks.
//!
//! A node with an empty disk does not start. Formatting its directory gives it a new identity, and
//! an operator adds it in place of the old member, so it never votes as a member whose votes it has
//! lost. Where the original suite moves shards between groups, this one moves a group's replicas
//! between nodes.

use std::collections::VecDeque;
use std::time::Duration;

use kontiki_routing::ChangeKind;
use kontiki_types::NodeId;
use kontiki_values::Reply;

use super::kvraft::append_all;
use super::store::{Appenders, Clerk, SMALL_LOG, Service, compacting, config};
use super::{Lab, lab};
use crate::invariants::Checked;
use crate::store_cluster::StoreConfig;

/// The suite's scenarios.
pub(super) const SUITE: &[Lab] = &[
    lab("lab-diskv-basic", "sets, appends and gets on keys in many slots", basic),
    lab("lab-diskv-move", "all replicas move to other nodes without losing keys", moves),
    lab("lab-diskv-limp", "a dead replica is replaced without losing keys", limp),
    lab("lab-diskv-concurrent", "10 appenders while replicas move", |seed| concurrent(seed, false)),
    lab("lab-diskv-concurrent-unreliable", "the same over an unreliable network", |seed| {
        concurrent(seed, true)
    }),
    lab(
        "lab-diskv-basic-persistence",
        "all nodes crash: no GET for 3 s, and no data lost after the restart",
        persistence,
    ),
    lab("lab-diskv-one-restart", "each node in turn is killed and restarted", one_restart),
    lab("lab-diskv-disk-use", "110 times 1,000 bytes on a key: at most 20,000 bytes", disk_use),
    lab("lab-diskv-append-use", "n appends of 1,000 bytes: at most 3,000 n + 20,000", append_use),
    lab("lab-diskv-one-lost-disk", "each node in turn loses its disk and heals in 2 s", one_lost),
    lab(
        "lab-diskv-one-lost-one-down",
        "one of 5 is down, the others lose their disks in turn; then the stale one returns",
        one_lost_one_down,
    ),
    lab(
        "lab-diskv-concurrent-crash-reliable",
        "5 appenders; 3 kills with the disk kept, 3 with it lost; correct on every majority",
        concurrent_crash,
    ),
    lab(
        "lab-diskv-simultaneous",
        "50 appends race a kill, half of them with the disk",
        simultaneous,
    ),
    lab(
        "lab-diskv-rejoin-mix1",
        "a stale node and two with lost disks serve nothing for 3 s",
        rejoin_mix1,
    ),
    lab(
        "lab-diskv-rejoin-mix3",
        "a node with a lost disk and two stale ones cannot overwrite committed data",
        rejoin_mix3,
    ),
];

const SECOND: Duration = Duration::from_secs(1);

fn idle(service: &mut Service, time: Duration) -> Checked {
    service.run(time)
}

fn others(service: &Service, except: &[NodeId]) -> Vec<NodeId> {
    service.cluster.node_ids().into_iter().filter(|node| !except.contains(node)).collect()
}

fn set_keys(service: &mut Service, clerk: Clerk, round: u64) -> Checked {
    for index in 0..10 {
        let (key, value) = (format!("key-{index}"), format!("{index} in round {round}"));
        demand_eq!(service.execute(clerk, &["SET", &key, &value])?, Reply::Ok, "the reply");
    }
    Ok(())
}

fn check_keys(service: &mut Service, clerk: Clerk, round: u64) -> Checked {
    for index in 0..10 {
        let (key, value) = (format!("key-{index}"), format!("{index} in round {round}"));
        demand_eq!(service.get(clerk, &key)?, value.as_bytes(), "the value");
    }
    Ok(())
}

/// Checks that a `GET` at `node` gets no reply for 3 s.
fn check_no_reply(service: &mut Service, node: NodeId) -> Checked {
    let reader = service.clerk_for(&[node]);
    service.send(reader, &[b"GET", b"key-0"])?;
    service.run(3 * SECOND)?;
    service.abandon(reader);
    Ok(())
}

fn basic(seed: u64) -> Checked {
    let mut service = Service::new(config(3), seed);
    let clerk = service.clerk();
    demand_eq!(service.get(clerk, "key-0")?, b"".as_slice(), "a key that was never set");
    for round in 0..5 {
        set_keys(&mut service, clerk, round)?;
        let appended = service.execute(clerk, &["APPEND", "key-3", "!"])?;
        demand!(matches!(appended, Reply::Integer(_)), "APPEND returns {appended:?}");
        let expected = format!("3 in round {round}!");
        demand_eq!(service.get(clerk, "key-3")?, expected.as_bytes(), "the value");
        service.execute(clerk, &["SET", "key-3", &format!("3 in round {round}")])?;
        for node in service.cluster.node_ids() {
            let reader = service.clerk_for(&[node]);
            check_keys(&mut service, reader, round)?;
        }
    }
    Ok(())
}

/// Creates a cluster with three replicas and three spare nodes.
fn with_spares(seed: u64) -> Service {
    Service::new(StoreConfig { spares: 3, ..compacting(3, 32 << 10) }, seed)
}

/// Moves the replica on `from` to `to`.
fn move_replica(
    service: &mut Service,
    from: NodeId,
    to: NodeId,
    mut idle: impl FnMut(&mut Service, Duration) -> Checked,
) -> Checked {
    let incarnation = service.cluster.incarnation(to);
    service.change(ChangeKind::Add(to, incarnation), &mut idle)?;
    service.change(ChangeKind::Remove(from), &mut idle)
}

fn moves(seed: u64) -> Checked {
    let mut service = with_spares(seed);
    let clerk = service.clerk_for(&[1, 2, 3].map(NodeId));
    set_keys(&mut service, clerk, 1)?;
    for index in 1..=3 {
        move_replica(&mut service, NodeId(index), NodeId(index + 3), idle)?;
    }
    for index in 1..=3 {
        service.crash(NodeId(index));
    }
    let clerk = service.clerk_for(&[4, 5, 6].map(NodeId));
    check_keys(&mut service, clerk, 1)?;
    set_keys(&mut service, clerk, 2)?;
    check_keys(&mut service, clerk, 2)?;
    // The removed nodes must not serve reads, even if they restart on their own.
    for index in 1..=3 {
        service.start(NodeId(index))?;
        service.crash(NodeId(index + 3));
    }
    check_no_reply(&mut service, NodeId(seed % 3 + 1))
}

fn limp(seed: u64) -> Checked {
    let mut service = with_spares(seed);
    let all = [1, 2, 3, 4].map(NodeId);
    let clerk = service.clerk_for(&all[..3]);
    set_keys(&mut service, clerk, 1)?;
    let dead = NodeId(seed % 3 + 1);
    service.crash(dead);
    check_keys(&mut service, clerk, 1)?;
    set_keys(&mut service, clerk, 2)?;
    move_replica(&mut service, dead, NodeId(4), idle)?;
    // The group has three replicas again, so it tolerates another failure.
    let second = NodeId(dead.0 % 3 + 1);
    service.crash(second);
    let survivors: Vec<_> =
        all.into_iter().filter(|&node| node != dead && node != second).collect();
    service.restrict_to(clerk, &survivors);
    check_keys(&mut service, clerk, 2)?;
    set_keys(&mut service, clerk, 3)?;
    check_keys(&mut service, clerk, 3)
}

fn concurrent(seed: u64, unreliable: bool) -> Checked {
    let mut service = with_spares(seed);
    service.leader()?;
    if unreliable {
        service.make_unreliable();
    }
    let mut appenders = Appenders::new(&mut service, 10)?;
    // Rotate the replicas through a ring of six nodes, of which the first three are members.
    let mut ring = VecDeque::from([1, 2, 3, 4, 5, 6].map(NodeId));
    for _ in 0..6 {
        appenders.run(&mut service, SECOND / 2)?;
        let (from, to) = (ring[0], ring[3]);
        move_replica(&mut service, from, to, |service, time| appenders.run(service, time))?;
        ring.rotate_left(1);
    }
    appenders.stop(&mut service)?;
    demand!(
        appenders.min_appends() >= 5,
        "an appender appended {} times only",
        appenders.min_appends()
    );
    service.make_reliable();
    for &node in ring.iter().take(3) {
        appenders.check(&mut service, &[node])?;
    }
    Ok(())
}

fn persistence(seed: u64) -> Checked {
    let mut service = Service::new(compacting(3, SMALL_LOG), seed);
    let clerk = service.clerk();
    set_keys(&mut service, clerk, 1)?;
    service.execute(clerk, &["APPEND", "key-1", "+"])?;
    service.crash_all();
    let reader = service.clerk();
    service.send(reader, &[b"GET", b"key-1"])?;
    service.run(3 * SECOND)?;
    service.start_all()?;
    demand_eq!(
        service.wait_for_reply(reader)?.reply,
        Reply::Bulk("1 in round 1+".into()),
        "the value after the restart"
    );
    service.execute(clerk, &["SET", "key-1", "1 in round 1"])?;
    check_keys(&mut service, clerk, 1)
}

fn one_restart(seed: u64) -> Checked {
    let mut service = Service::new(compacting(3, SMALL_LOG), seed);
    let clerk = service.clerk();
    set_keys(&mut service, clerk, 0)?;
    for (round, node) in service.cluster.node_ids().into_iter().enumerate() {
        service.crash(node);
        check_keys(&mut service, clerk, round as u64)?;
        set_keys(&mut service, clerk, round as u64 + 1)?;
        service.start(node)?;
        service.run(SECOND)?;
        let reader = service.clerk_for(&[node]);
        check_keys(&mut service, reader, round as u64 + 1)?;
    }
    Ok(())
}

/// Checks the total live bytes of all nodes against `limit`, before and after a restart.
fn check_disk_use(service: &mut Service, limit: u64) -> Checked {
    for restart in [false, true, false] {
        if restart {
            service.crash_all();
            service.start_all()?;
            service.leader()?;
        }
        service.settle()?;
        service.cluster.commit_states();
        let nodes = service.cluster.node_ids().into_iter();
        let bytes: u64 = nodes.map(|node| service.cluster.live_bytes(node)).sum();
        demand!(bytes <= limit, "the nodes keep {bytes} bytes; {limit} are allowed");
        demand!(bytes >= 3000, "{bytes} bytes is too little for three nodes");
    }
    Ok(())
}

fn disk_use(seed: u64) -> Checked {
    let mut service = Service::new(compacting(3, SMALL_LOG), seed);
    let clerk = service.clerk();
    let value = |index: usize| format!("{index:04}").repeat(250);
    for index in 0..110 {
        service.execute(clerk, &["SET", "k", &value(index)])?;
    }
    check_disk_use(&mut service, 20_000)?;
    demand_eq!(service.get(clerk, "k")?, value(109).as_bytes(), "the value");
    Ok(())
}

fn append_use(seed: u64) -> Checked {
    let mut service = Service::new(compacting(3, SMALL_LOG), seed);
    let clerk = service.clerk();
    let part = "x".repeat(1000);
    let appends = 25;
    for _ in 0..appends {
        service.execute(clerk, &["APPEND", "k", &part])?;
    }
    check_disk_use(&mut service, 3 * appends * 1000 + 20_000)?;
    demand_eq!(service.get(clerk, "k")?.len() as u64, appends * 1000, "the length");
    Ok(())
}

fn one_lost(seed: u64) -> Checked {
    let mut service = Service::new(compacting(3, SMALL_LOG), seed);
    let clerk = service.clerk();
    set_keys(&mut service, clerk, 0)?;
    for (round, node) in service.cluster.node_ids().into_iter().enumerate() {
        let start = service.cluster.now();
        service.lose_disk(node, idle)?;
        let elapsed = service.cluster.now().since(start);
        demand!(elapsed <= 2 * SECOND, "{node} takes {elapsed:?} to heal");
        check_keys(&mut service, clerk, round as u64)?;
        set_keys(&mut service, clerk, round as u64 + 1)?;
        // The rebuilt node counts towards the quorum, so another node may fail.
        let second = NodeId(node.0 % 3 + 1);
        service.crash(second);
        let reader = service.clerk_for(&[node]);
        check_keys(&mut service, reader, round as u64 + 1)?;
        service.start(second)?;
    }
    Ok(())
}

fn one_lost_one_down(seed: u64) -> Checked {
    let mut service = Service::new(compacting(5, SMALL_LOG), seed);
    let clerk = service.clerk();
    set_keys(&mut service, clerk, 0)?;
    let down = NodeId(seed % 5 + 1);
    service.crash(down);
    for (round, node) in others(&service, &[down]).into_iter().enumerate() {
        service.lose_disk(node, idle)?;
        check_keys(&mut service, clerk, round as u64)?;
        set_keys(&mut service, clerk, round as u64 + 1)?;
    }
    service.start(down)?;
    service.run(SECOND)?;
    for node in service.cluster.node_ids() {
        let reader = service.clerk_for(&[node]);
        check_keys(&mut service, reader, 4)?;
    }
    // With the stale node back, the group tolerates two failures again.
    for node in others(&service, &[down]).into_iter().take(2) {
        service.crash(node);
    }
    let reader = service.clerk_for(&[down]);
    check_keys(&mut service, reader, 4)
}

fn concurrent_crash(seed: u64) -> Checked {
    let mut service = Service::new(compacting(3, 32 << 10), seed);
    service.leader()?;
    let mut appenders = Appenders::new(&mut service, 5)?;
    for round in 0..6 {
        appenders.run(&mut service, SECOND / 2)?;
        let node = NodeId(service.cluster.random().between(1, 3));
        if round % 2 == 0 {
            service.crash(node);
            appenders.run(&mut service, SECOND / 2)?;
            service.start(node)?;
            appenders.run(&mut service, 2 * SECOND)?;
        } else {
            service.lose_disk(node, |service, time| appenders.run(service, time))?;
        }
    }
    appenders.stop(&mut service)?;
    demand!(
        appenders.min_appends() >= 20,
        "an appender appended {} times only",
        appenders.min_appends()
    );
    for node in service.cluster.node_ids() {
        service.crash(node);
        let rest = others(&service, &[node]);
        appenders.check(&mut service, &rest)?;
        service.start(node)?;
        service.run(SECOND)?;
    }
    Ok(())
}

fn simultaneous(seed: u64) -> Checked {
    let mut service = Service::new(compacting(3, SMALL_LOG), seed);
    service.leader()?;
    service.make_unreliable();
    let mut appenders = Appenders::new(&mut service, 1)?;
    for round in 0..50 {
        if round > 0 {
            appenders.resume(&mut service)?;
        }
        let delay = service.cluster.random().time(Duration::ZERO, Duration::from_millis(60));
        appenders.run(&mut service, delay)?;
        let node = NodeId(service.cluster.random().between(1, 3));
        if service.cluster.random().chance(500) {
            service.lose_disk(node, |service, time| appenders.run(service, time))?;
        } else {
            service.crash(node);
            appenders.run(&mut service, SECOND / 10)?;
            service.start(node)?;
        }
        appenders.stop(&mut service)?;
        let nodes = service.cluster.node_ids();
        appenders.check(&mut service, &nodes)?;
    }
    demand!(appenders.min_appends() >= 50, "only {} appends", appenders.min_appends());
    Ok(())
}

fn rejoin_mix1(seed: u64) -> Checked {
    let mut service = Service::new(compacting(5, SMALL_LOG), seed);
    let ring = |steps: u64| NodeId((seed + steps) % 5 + 1);
    let clerk = service.clerk();
    set_keys(&mut service, clerk, 0)?;
    let stale = ring(0);
    service.crash(stale);
    set_keys(&mut service, clerk, 1)?;
    // Two up-to-date nodes are down, two lose their disks, and the stale node restarts.
    for steps in [1, 2, 3, 4] {
        service.crash(ring(steps));
    }
    service.wipe(ring(3))?;
    service.wipe(ring(4))?;
    service.start(stale)?;
    for node in [stale, ring(3), ring(4)] {
        check_no_reply(&mut service, node)?;
        demand_eq!(service.cluster.leader(), None, "the leader without a majority");
    }
    service.start(ring(1))?;
    service.start(ring(2))?;
    let reader = service.clerk_for(&[stale, ring(1), ring(2)]);
    check_keys(&mut service, reader, 1)?;
    for node in [ring(3), ring(4)] {
        service.change(ChangeKind::Remove(node), idle)?;
        let incarnation = service.cluster.incarnation(node);
        service.change(ChangeKind::Add(node, incarnation), idle)?;
    }
    let reader = service.clerk_for(&[ring(3)]);
    check_keys(&mut service, reader, 1)
}

fn rejoin_mix3(seed: u64) -> Checked {
    let mut service = Service::new(compacting(5, SMALL_LOG), seed);
    let ring = |steps: u64| NodeId((seed + steps) % 5 + 1);
    let clerk = service.clerk();
    set_keys(&mut service, clerk, 0)?;
    // Run 100 operations on three of the five nodes.
    service.crash(ring(0));
    service.crash(ring(1));
    for round in 1..=10 {
        set_keys(&mut service, clerk, round)?;
    }
    // One of the three loses its disk, and runs with only the two nodes that missed the writes.
    for steps in [2, 3, 4] {
        service.crash(ring(steps));
    }
    service.wipe(ring(2))?;
    service.start(ring(0))?;
    service.start(ring(1))?;
    check_no_reply(&mut service, ring(0))?;
    demand_eq!(service.cluster.leader(), None, "the leader without a majority");
    // Restart an up-to-date node.
    service.start(ring(3))?;
    let reader = service.clerk_for(&[ring(0), ring(1), ring(3)]);
    check_keys(&mut service, reader, 10)?;
    set_keys(&mut service, reader, 11)?;
    service.start(ring(4))?;
    service.change(ChangeKind::Remove(ring(2)), idle)?;
    let incarnation = service.cluster.incarnation(ring(2));
    service.change(ChangeKind::Add(ring(2), incarnation), idle)?;
    for node in service.cluster.node_ids() {
        let reader = service.clerk_for(&[node]);
        check_keys(&mut service, reader, 11)?;
    }
    append_all(&mut service, 3, 5)
}
