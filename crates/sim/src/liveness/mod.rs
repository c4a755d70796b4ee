//! Liveness during permanent faults, after TigerBeetle's liveness mode.
//!
//! A seed picks a *core*: healthy, fully connected nodes with a majority of every group. The nodes
//! outside it get faults that do not heal. After [`SETTLING_TIME`], a majority of each group must be
//! ready, and every ready node must serve every key promptly, in transactions too. `kontiki chaos`
//! applies the same rule to real processes.

mod simulated;

use std::time::Duration;

use kontiki_net::proto::{GroupHealth, HealthResponse};
use kontiki_types::{NodeId, SLOTS, Slot};

use crate::history::Request;
use crate::invariants::{Checked, Violation};
use crate::labs::Lab;

/// The time within which a store must work around a fault.
pub const SETTLING_TIME: Duration = Duration::from_secs(10);

/// The named scenarios.
pub const SCENARIOS: &[Lab] = &[
    Lab {
        name: "liveness",
        about: "an unsharded store serves beside nodes that stay sick",
        run: |seed| simulated::run(seed, false),
    },
    Lab {
        name: "liveness-shards",
        about: "a sharded store serves beside nodes that stay sick",
        run: |seed| simulated::run(seed, true),
    },
];

/// Checks that the `ready` nodes are a majority of each group in a verdict.
///
/// # Errors
/// They are not.
pub fn check_majorities(health: &HealthResponse, ready: &[NodeId]) -> Checked {
    let lacks_majority = |group: &&GroupHealth| {
        let voters = || group.replicas.iter().filter(|replica| replica.voter);
        2 * voters().filter(|voter| ready.contains(&NodeId(voter.node))).count() <= voters().count()
    };
    health.groups.iter().find(lacks_majority).map_or(Ok(()), |group| {
        let message = format!("{ready:?} are no majority of group {}", group.id);
        Err(Violation::new("A majority of each group is ready", message))
    })
}

/// Returns the requests that a ready node must serve: a write to each of `groups` even ranges of
/// slots, and a read, a transaction and a script on all of them.
pub fn probes(groups: u32) -> Vec<Request> {
    let key_in = |range: u32| {
        let is_inside = |key: &String| {
            u32::from(Slot::of(key.as_bytes()).get()) * groups / u32::from(SLOTS) == range
        };
        (0..u32::MAX).map(|number| format!("liveness:{number}")).find(is_inside)
    };
    let keys: Vec<String> = (0..groups).filter_map(key_in).collect();
    let writes = keys.iter().map(|key| vec!["INCR".into(), key.clone().into()]);
    let read: Vec<&str> = ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
    let script =
        ["EVAL", "return redis.call('SET', KEYS[1], redis.call('DBSIZE'))", "1", "liveness"];
    let spanning = [
        Request::command(&read),
        Request::Transaction(writes.clone().collect()),
        Request::command(&script),
    ];
    writes.map(Request::Command).chain(spanning).collect()
}
