//! Many readers of two groups on one gateway, whose reads share [rounds](kontiki_commands::command::read_round).
//!
//! One writer counts up two keys: odd numbers with an `MSET`, and even ones with a `SET` of the first
//! key and then of the second. Links keep changing their delays, so that a round can take longer than
//! several writes. Each `MGET` must show a state that has existed, and every acknowledged write.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_types::NodeId;

use crate::invariants::{Checked, Violation};
use crate::store_cluster::{Call, CompletedCall, StoreCluster, StoreConfig};

/// The shared reads scenario.
#[derive(Clone, Copy, Debug)]
pub struct SharedReads;

/// Keys of two different groups.
const KEYS: [&str; 2] = ["b", "a"];
const READERS: usize = 8;
const STEPS: u64 = 1500;
const STEP: Duration = Duration::from_millis(1);
const LINK_DELAY_MAX: Duration = Duration::from_millis(30);

impl SharedReads {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A property is violated.
    pub fn run(&self, seed: u64) -> Checked {
        let mut config = StoreConfig { shards: 2, ..StoreConfig::default() };
        if seed.is_multiple_of(2) {
            // Each group has a node of its own, so rounds are forwarded.
            (config.voters, config.nodes_of_group) = (3, 1);
        }
        let mut cluster = StoreCluster::new(config, seed);
        cluster.run(Duration::from_secs(2))?;
        let [gateway, writers_node] = [(); 2].map(|()| any_node(&mut cluster));
        let writer = cluster.client(writers_node);
        let readers = [(); READERS].map(|()| cluster.client(gateway));
        // The keys' values as acknowledged, after the write in flight, and at the start of each read.
        let (mut acknowledged, mut written, mut floors) = ([0; 2], [0; 2], BTreeMap::new());
        for _ in 0..STEPS {
            for call in cluster.take_completed() {
                match floors.remove(&call.client) {
                    Some(floor) => check_read(&call, floor)?,
                    None if call.error().is_none() && call.whole => acknowledged = written,
                    None => return Err(failure(&call)),
                }
            }
            if cluster.is_idle(writer) && cluster.random().chance(150) {
                cluster.call(writer, &next_write(&mut written));
            }
            for reader in readers {
                if cluster.is_idle(reader) && cluster.random().chance(100) {
                    floors.insert(reader, acknowledged);
                    cluster.call(reader, &Call::new(&["MGET", KEYS[0], KEYS[1]]));
                }
            }
            if cluster.random().chance(50) {
                change_a_delay(&mut cluster);
            }
            cluster.run(STEP)?;
        }
        Ok(())
    }
}

fn any_node(cluster: &mut StoreCluster) -> NodeId {
    let nodes = cluster.node_ids();
    *cluster.random().pick(&nodes).expect("there are nodes")
}

fn change_a_delay(cluster: &mut StoreCluster) {
    let (from, to) = (any_node(cluster), any_node(cluster));
    let delay = match cluster.random().chance(300) {
        true => cluster.random().time(Duration::ZERO, LINK_DELAY_MAX),
        false => Duration::ZERO,
    };
    cluster.network().slow_one_way(from, to, delay);
}

/// Returns the next write, and updates the keys' `values`.
fn next_write(values: &mut [u64; 2]) -> Call {
    let next = values[1] + 1;
    let text = next.to_string();
    if !next.is_multiple_of(2) {
        *values = [next; 2];
        return Call::new(&["MSET", KEYS[0], &text, KEYS[1], &text]);
    }
    let key = usize::from(values[0] == next);
    values[key] = next;
    Call::new(&["SET", KEYS[key], &text])
}

/// Checks an `MGET` that was sent after the values `floor` were acknowledged.
fn check_read(call: &CompletedCall, floor: [u64; 2]) -> Checked {
    let number = |reply: &Reply| match reply {
        Reply::Null => Some(0),
        Reply::Bulk(text) => std::str::from_utf8(text).ok()?.parse::<u64>().ok(),
        _ => None,
    };
    let Some(Reply::Array(values)) = call.reply() else { return Err(failure(call)) };
    let [Some(first), Some(second)] = values.iter().map(number).collect::<Vec<_>>()[..] else {
        return Err(failure(call));
    };
    let seen = format!("MGET returns {first} and {second}, after {floor:?} were acknowledged");
    if first < floor[0] || second < floor[1] {
        return Err(Violation::new("A read sees every acknowledged write", seen));
    }
    if first != second && !(first == second + 1 && first.is_multiple_of(2)) {
        return Err(Violation::new("A read of several groups is atomic", seen));
    }
    Ok(())
}

fn failure(call: &CompletedCall) -> Violation {
    Violation::new("A request succeeds without a fault", format!("{call:?}"))
}
