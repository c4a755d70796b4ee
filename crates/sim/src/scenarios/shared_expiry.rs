//! Two keys of different groups that expire together, while transactions across those groups run.
//!
//! Each transaction takes a number from a counter in the second group, and either tests the first key
//! or renews both. Observers read the second key with the counter. Once they have seen it gone, the
//! transaction with the next number must not find the first key. A slow link makes many expiries fall
//! between the prepares of the two groups.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_types::GroupId;

use crate::invariants::{Checked, Violation};
use crate::store_cluster::{Call, StoreCluster, StoreConfig};

/// The shared expiry scenario.
#[derive(Clone, Copy, Debug)]
pub struct SharedExpiry;

const LEASES: [&str; 2] = ["{b}lease", "{c}lease"];
const COUNTER: &str = "{c}counter";
/// With three groups, the fourth may coordinate. It has no keys, so its commit checks no expiry.
const THIRD_GROUP: &str = "{d}";
const STEPS: u64 = 4000;
const STEP: Duration = Duration::from_millis(1);
const LINK_DELAY_MAX: Duration = Duration::from_millis(40);

impl SharedExpiry {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A property is violated.
    pub fn run(&self, seed: u64) -> Checked {
        let config = StoreConfig { shards: 4, voters: 5, nodes_of_group: 1, ..Default::default() };
        let mut cluster = StoreCluster::new(config, seed);
        cluster.run(Duration::from_secs(3))?;
        let nodes = cluster.node_ids();
        let [gateway, slow] = [4, 2].map(|group| cluster.leader_of(GroupId(group)));
        let (Some(gateway), Some(slow)) = (gateway, slow) else {
            return Err(Violation::new("A group elects a leader", String::new()));
        };
        let delay = cluster.random().time(STEP, LINK_DELAY_MAX);
        cluster.network().slow_one_way(gateway, slow, delay);
        let writer = cluster.client(gateway);
        let observers: Vec<_> = nodes.iter().map(|node| cluster.client(*node)).collect();
        // The numbers of the transactions that found the first key, and that followed the second's end.
        let (mut found, mut too_late, mut is_alive) = (BTreeSet::new(), BTreeSet::new(), false);
        for _ in 0..STEPS {
            for call in cluster.take_completed() {
                let replies = match call.reply() {
                    Some(Reply::Array(replies)) => &replies[..],
                    _ => {
                        return Err(Violation::new(
                            "A request succeeds without a fault",
                            format!("{call:?}"),
                        ));
                    }
                };
                match replies {
                    [Reply::Integer(1), Reply::Integer(number), _] => _ = found.insert(*number),
                    [Reply::Null, Reply::Bulk(last)] => {
                        too_late
                            .extend(String::from_utf8_lossy(last).parse().map(|it: i64| it + 1));
                    }
                    _ => {}
                }
                if call.client == writer {
                    is_alive = replies.first() != Some(&Reply::Integer(0));
                }
            }
            if cluster.is_idle(writer) {
                let millis = cluster.random().between(100, 300);
                cluster.call(writer, &transaction((!is_alive).then_some(millis)));
            }
            for &observer in &observers {
                if cluster.is_idle(observer) {
                    cluster.call(observer, &Call::new(&["MGET", LEASES[1], COUNTER]));
                }
            }
            cluster.run(STEP)?;
        }
        if found.is_empty() || too_late.is_empty() {
            return Err(Violation::new(
                "Keys live until they expire",
                format!("{found:?} {too_late:?}"),
            ));
        }
        found.intersection(&too_late).next().map_or(Ok(()), |number| {
            let seen = format!("transaction {number} finds a key whose twin had expired before it");
            Err(Violation::new("Keys with one deadline expire together", seen))
        })
    }
}

/// Returns a transaction that renews both keys for some milliseconds, or else tests the first.
fn transaction(renewal: Option<u64>) -> Call {
    let call = Call::new(&["MULTI"]);
    let call = match renewal.map(|millis| millis.to_string()) {
        Some(millis) => {
            LEASES.iter().fold(call, |call, key| call.then(&["SET", key, "", "PX", &millis]))
        }
        None => call.then(&["EXISTS", LEASES[0]]),
    };
    call.then(&["INCR", COUNTER]).then(&["SET", THIRD_GROUP, ""]).then(&["EXEC"])
}
