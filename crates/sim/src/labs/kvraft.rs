//! The 2024 replicated key/value suite: clerks (the course's clients) against 1 to 7 complete
//! nodes.

use std::time::Duration;

use kontiki_types::NodeId;
use kontiki_values::Reply;
use kontiki_wal::disk::Crash;

use super::store::{Event, Generic, SMALL_LOG, Service, compacting, config};
use super::{Lab, fails, lab};
use crate::invariants::Checked;

/// The suite's scenarios.
pub(super) const SUITE: &[Lab] = &[
    lab("lab-kvraft-basic", "1 clerk, 5 nodes; no log compaction", |seed| {
        Generic::new(1, 5).run(seed)
    }),
    lab("lab-kvraft-concurrent", "5 clerks, 5 nodes; no log compaction", |seed| {
        Generic::new(5, 5).run(seed)
    }),
    lab("lab-kvraft-unreliable", "the same over an unreliable network", |seed| {
        Generic::new(5, 5).unreliable().run(seed)
    }),
    lab("lab-kvraft-unreliable-one-key", "5 clerks append 10 times to one key, each once", one_key),
    lab("lab-kvraft-speed", "1,000 appends, one after the other, take at most 33.3 ms each", speed),
    lab(
        "lab-kvraft-speed-snapshots",
        "the same with a log of at most 8,000 bytes",
        speed_with_compaction,
    ),
    lab(
        "lab-kvraft-one-partition",
        "only the majority makes progress; pending calls complete within 3 s of the heal",
        one_partition,
    ),
    lab("lab-kvraft-many-partitions-one-client", "1 clerk, 5 nodes, partitions", |seed| {
        Generic::new(1, 5).partitions().run(seed)
    }),
    lab("lab-kvraft-many-partitions-many-clients", "5 clerks, 5 nodes, partitions", |seed| {
        Generic::new(5, 5).partitions().run(seed)
    }),
    lab("lab-kvraft-persist-one-client", "1 clerk; 5 nodes lose power three times", |seed| {
        Generic::new(1, 5).crash().run(seed)
    }),
    lab("lab-kvraft-persist-concurrent", "5 clerks; all nodes lose power three times", |seed| {
        Generic::new(5, 5).crash().run(seed)
    }),
    lab("lab-kvraft-persist-concurrent-unreliable", "the same, unreliable", |seed| {
        Generic::new(5, 5).crash().unreliable().run(seed)
    }),
    lab("lab-kvraft-persist-partition", "power failures and partitions", |seed| {
        Generic::new(5, 5).crash().partitions().run(seed)
    }),
    lab("lab-kvraft-persist-partition-unreliable", "the same, unreliable", |seed| {
        Generic::new(5, 5).crash().partitions().unreliable().run(seed)
    }),
    lab(
        "lab-kvraft-persist-partition-unreliable-linearizable",
        "15 clerks on shared keys, 7 nodes, all faults",
        |seed| Generic::new(15, 7).crash().partitions().unreliable().random_keys().run(seed),
    ),
    lab(
        "lab-kvraft-snapshot-rpc",
        "a node that missed 50 writes catches up by snapshot",
        snapshot_rpc,
    ),
    lab(
        "lab-kvraft-snapshot-size",
        "after 800 operations on one key: log at most 8,000 bytes, snapshot 500",
        snapshot_size,
    ),
    lab("lab-kvraft-snapshot-recover", "1 clerk, 5 nodes, small logs, power failures", |seed| {
        Generic::new(1, 5).snapshots().crash().run(seed)
    }),
    lab("lab-kvraft-snapshot-recover-many-clients", "the same with 20 clerks", |seed| {
        Generic::new(20, 5).snapshots().crash().run(seed)
    }),
    lab("lab-kvraft-snapshot-unreliable", "5 clerks, small logs, unreliable", |seed| {
        Generic::new(5, 5).snapshots().unreliable().run(seed)
    }),
    lab("lab-kvraft-snapshot-unreliable-recover", "the same with power failures", |seed| {
        Generic::new(5, 5).snapshots().unreliable().crash().run(seed)
    }),
    lab(
        "lab-kvraft-snapshot-unreliable-recover-concurrent-partition",
        "the same with partitions",
        |seed| Generic::new(5, 5).snapshots().unreliable().crash().partitions().run(seed),
    ),
    lab(
        "lab-kvraft-snapshot-unreliable-recover-concurrent-partition-linearizable",
        "15 clerks on shared keys, 7 nodes, all of the above",
        |seed| {
            let generic = Generic::new(15, 7).snapshots().unreliable().crash().partitions();
            generic.random_keys().run(seed)
        },
    ),
];

fn one_key(seed: u64) -> Checked {
    let mut service = Service::new(config(3), seed);
    service.leader()?;
    service.make_unreliable();
    append_all(&mut service, 5, 10)
}

/// Appends tokens to one key from concurrent clerks. The final value must contain each token once,
/// and each clerk's tokens in order.
pub(super) fn append_all(service: &mut Service, clerks: usize, appends_each: usize) -> Checked {
    let clerks: Vec<_> = (0..clerks).map(|_| service.clerk()).collect();
    let token = |index: usize, turn: usize| format!("x {index} {turn} y");
    for (index, &clerk) in clerks.iter().enumerate() {
        service.send(clerk, &[b"APPEND", b"k", token(index, 0).as_bytes()])?;
    }
    let mut turns = vec![0; clerks.len()];
    let end = service.cluster.now() + Duration::from_secs(120);
    while turns.iter().any(|&turn| turn < appends_each) {
        match service.next_event(end)? {
            Some(Event::Done(done)) => {
                let index = clerks.iter().position(|&clerk| clerk == done.clerk).unwrap_or(0);
                turns[index] += 1;
                if turns[index] < appends_each {
                    let token = token(index, turns[index]);
                    service.send(done.clerk, &[b"APPEND", b"k", token.as_bytes()])?;
                }
            }
            Some(Event::Wake(_)) => {}
            None => return fails(format!("only {turns:?} appends are done after 120 s")),
        }
    }
    let value = service.get(clerks[0], "k")?;
    let value = String::from_utf8_lossy(&value).into_owned();
    demand_eq!(value.matches('x').count(), clerks.len() * appends_each, "the number of tokens");
    for index in 0..clerks.len() {
        let mut rest = value.as_str();
        for turn in 0..appends_each {
            let token = token(index, turn);
            let Some(offset) = rest.find(&token) else {
                return fails(format!("{token:?} is not there, or not in its order: {value:?}"));
            };
            rest = &rest[offset + token.len()..];
        }
    }
    Ok(())
}

fn speed(seed: u64) -> Checked {
    thousand_appends(&mut Service::new(config(3), seed))
}

fn speed_with_compaction(seed: u64) -> Checked {
    let mut service = Service::new(compacting(3, SMALL_LOG), seed);
    thousand_appends(&mut service)?;
    check_logs(&mut service)
}

fn thousand_appends(service: &mut Service) -> Checked {
    service.leader()?;
    let clerk = service.clerk();
    service.get(clerk, "x")?;
    let mut value = String::new();
    let start = service.cluster.now();
    for index in 0..1000 {
        let token = format!("x 0 {index} y");
        service.execute(clerk, &["APPEND", "x", &token])?;
        value.push_str(&token);
    }
    let elapsed = service.cluster.now().since(start);
    demand!(elapsed <= Duration::from_micros(33_300) * 1000, "1,000 appends took {elapsed:?}");
    demand_eq!(service.get(clerk, "x")?, value.as_bytes(), "the value");
    Ok(())
}

/// Checks that no log exceeds eight times its size limit once writes have stopped.
fn check_logs(service: &mut Service) -> Checked {
    service.settle()?;
    for node in service.cluster.running() {
        let log = service.cluster.status(node).map_or(0, |status| status.raft.log_bytes);
        demand!(log <= 8 * SMALL_LOG, "the log of {node} has {log} bytes");
    }
    Ok(())
}

fn one_partition(seed: u64) -> Checked {
    let mut service = Service::new(config(5), seed);
    let first = service.clerk();
    service.execute(first, &["SET", "1", "13"])?;
    let leader = service.leader()?;
    let others: Vec<_> =
        service.cluster.node_ids().into_iter().filter(|&id| id != leader).collect();
    let (minority, majority) = ([leader, others[0]], others[1..].to_vec());
    service.cluster.network().partition(&[minority.to_vec(), majority.clone()]);

    // The majority makes progress.
    let majority_clerk = service.clerk_for(&majority);
    service.execute(majority_clerk, &["SET", "1", "14"])?;
    demand_eq!(service.get(majority_clerk, "1")?, b"14".as_slice(), "the majority's value");

    // The minority does not.
    let minority_clerks: Vec<_> =
        (0..2).map(|index| service.clerk_for(&minority[index..=index])).collect();
    let reader = service.clerk_for(&minority);
    service.send(minority_clerks[0], &[b"SET", b"1", b"15"])?;
    service.send(minority_clerks[1], &[b"APPEND", b"2", b"x"])?;
    service.send(reader, &[b"GET", b"1"])?;
    service.run(Duration::from_secs(1))?;
    demand_eq!(service.get(majority_clerk, "1")?, b"14".as_slice(), "the majority's value");
    service.execute(majority_clerk, &["SET", "1", "16"])?;
    demand_eq!(service.get(majority_clerk, "1")?, b"16".as_slice(), "the majority's value");

    // The pending requests complete once the partition heals.
    service.cluster.network().heal();
    let mut pending = 3;
    let end = service.cluster.now() + Duration::from_secs(3);
    while pending > 0 {
        match service.next_event(end)? {
            Some(Event::Done(done)) => {
                pending -= 1;
                if done.clerk == reader {
                    let read = [Reply::Bulk("15".into()), Reply::Bulk("16".into())];
                    demand!(read.contains(&done.reply), "the minority reads {:?}", done.reply);
                }
            }
            Some(Event::Wake(_)) => {}
            None => return fails(format!("{pending} calls are not done 3 s after the heal")),
        }
    }
    demand_eq!(service.get(first, "1")?, b"15".as_slice(), "the final value");
    demand_eq!(service.get(first, "2")?, b"x".as_slice(), "the final value");
    Ok(())
}

fn snapshot_rpc(seed: u64) -> Checked {
    let mut service = Service::new(compacting(3, SMALL_LOG), seed);
    let clerk = service.clerk();
    service.execute(clerk, &["SET", "a", "A"])?;
    let leader = service.leader()?;
    let [lagging, other] = [1, 2].map(|steps| NodeId((leader.0 - 1 + steps) % 3 + 1));
    service.cluster.network().partition(&[vec![leader, other], vec![lagging]]);
    let writer = service.clerk_for(&[leader, other]);
    for index in 0..50 {
        let key = index.to_string();
        service.execute(writer, &["SET", &key, &key])?;
    }
    service.run(Duration::from_secs(1))?;
    service.execute(writer, &["SET", "b", "B"])?;
    check_logs(&mut service)?;

    // Make the lagging node part of the quorum.
    service.cluster.network().partition(&[vec![leader, lagging], vec![other]]);
    let writer = service.clerk_for(&[leader, lagging]);
    service.execute(writer, &["SET", "c", "C"])?;
    service.execute(writer, &["SET", "d", "D"])?;
    let reader = service.clerk_for(&[lagging]);
    for (key, value) in [("a", "A"), ("b", "B"), ("1", "1"), ("49", "49"), ("c", "C")] {
        demand_eq!(service.get(reader, key)?, value.as_bytes(), "the lagging node's value");
    }
    let (_, installed) = service.cluster.snapshots(lagging);
    demand!(installed > 0, "{lagging} caught up without a snapshot");
    service.cluster.network().heal();
    service.execute(clerk, &["SET", "e", "E"])?;
    demand_eq!(service.get(clerk, "e")?, b"E".as_slice(), "the final value");
    Ok(())
}

fn snapshot_size(seed: u64) -> Checked {
    let mut service = Service::new(compacting(3, SMALL_LOG), seed);
    let clerk = service.clerk();
    for _ in 0..200 {
        for value in ["0", "1"] {
            service.execute(clerk, &["SET", "x", value])?;
            demand_eq!(service.get(clerk, "x")?, value.as_bytes(), "the value");
        }
    }
    check_logs(&mut service)?;
    service.cluster.commit_states();
    for node in service.cluster.node_ids() {
        let bytes = service.cluster.state_bytes(node).unwrap_or(u64::MAX);
        demand!(bytes <= 500, "a snapshot of {node} has {bytes} bytes");
    }
    // The value must survive a restart from the snapshot.
    for node in service.cluster.node_ids() {
        service.cluster.crash(node, Crash::LoseAll);
    }
    service.start_all()?;
    demand_eq!(service.get(clerk, "x")?, b"1".as_slice(), "the value after a restart");
    Ok(())
}
