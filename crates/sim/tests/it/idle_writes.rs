//! The costs of requests that change nothing: log entries, and waits on the virtual clock.

use std::time::Duration;

use kontiki_commands::sha1_hex;
use kontiki_resp::Reply;
use kontiki_sim::store_cluster::{ClientId, StoreCluster, StoreConfig};
use kontiki_types::NodeId;

use crate::calls::call;

const POLL: &str = "return(redis.call('rpop',KEYS[1]))or(redis.call('rpop',KEYS[2]))";

/// Starts a store. With `is_spread`, each group has a node of its own, and node 1 has no data.
fn store(shards: u32, is_spread: bool) -> StoreCluster {
    let mut config = StoreConfig { shards, ships_to_small_values: false, ..StoreConfig::default() };
    if is_spread {
        (config.voters, config.nodes_of_group) = (u64::from(shards) + 1, 1);
    }
    let mut cluster = StoreCluster::new(config, 1);
    cluster.run(Duration::from_secs(3)).unwrap();
    cluster
}

/// Returns the number of entries in all logs.
fn entries(cluster: &StoreCluster) -> u64 {
    let applied =
        |group| cluster.running().into_iter().filter_map(|it| cluster.applied_of(group, it)).max();
    cluster.groups().into_iter().filter_map(applied).map(|index| index.0).sum()
}

fn time_of(cluster: &mut StoreCluster, client: ClientId, pipeline: &str) -> Duration {
    let start = cluster.now();
    call(cluster, client, pipeline);
    cluster.now().since(start)
}

#[test]
fn repeated_writes_without_effect_are_not_logged() {
    let sha1 = sha1_hex(POLL.as_bytes());
    let library =
        format!("#!lua~name=idle\nredis.register_function('poll',function(KEYS){POLL}end)");
    for (shards, is_spread) in [(0, false), (3, false), (3, true)] {
        let mut cluster = store(shards, is_spread);
        let other = cluster.client(NodeId(2));
        let setup = format!("SET lock me; SCRIPT LOAD {POLL}; FUNCTION LOAD {library}");
        call(&mut cluster, other, &setup);
        call(&mut cluster, other, "XGROUP CREATE events g $ MKSTREAM");
        for (node, polls) in [
            (1, &["SET lock you NX", "RPOP {a}queue"][..]),
            (2, &[&*format!("EVALSHA {sha1} 2 {{a}}queue {{a}}other")]),
            (3, &[&*format!("EVAL {POLL} 2 {{a}}queue {{b}}other")]),
            (1, &["FCALL poll 2 {a}queue {b}other"]),
            (2, &["MULTI; GET lock; RPOP {a}queue; EXEC"]),
            (3, &["LMOVE {a}queue {b}taken LEFT LEFT"]),
            (1, &["XREADGROUP GROUP g c STREAMS events >", "RPOP {a}queue"]),
        ] {
            let client = cluster.client(NodeId(node));
            let round = |cluster: &mut StoreCluster| -> Vec<Reply> {
                polls.iter().map(|poll| call(cluster, client, poll)).collect()
            };
            // The first round may cache a script or create a consumer.
            let idle = [(); 2].map(|()| round(&mut cluster))[1].clone();
            cluster.run(Duration::from_millis(200)).unwrap();
            let before = entries(&cluster);
            for _ in 0..8 {
                assert_eq!(round(&mut cluster), idle);
            }
            assert_eq!(entries(&cluster), before, "{shards}, {is_spread}: {polls:?}");

            call(&mut cluster, other, "RPUSH {a}queue job");
            assert_ne!(round(&mut cluster), idle, "{polls:?}");
            assert_eq!(call(&mut cluster, other, "LLEN {a}queue"), Reply::Integer(0));
        }
    }
}

#[test]
fn publishing_is_a_change() {
    let mut cluster = store(0, false);
    let client = cluster.client(NodeId(1));
    let script = "EVAL if(ARGV[1]=='yes')then(redis).call('publish','news',1)end 0";
    (0..4).for_each(|_| drop(call(&mut cluster, client, &format!("{script} no"))));
    let before = entries(&cluster);
    (0..4).for_each(|_| drop(call(&mut cluster, client, &format!("{script} yes"))));
    assert_eq!(entries(&cluster), before + 4);
}

#[test]
fn script_reads_listed_keys_in_few_round_trips() {
    let mut cluster = store(3, true);
    let client = cluster.client(NodeId(1));
    let pairs: Vec<_> = (0..300).map(|key| format!("token:{key} 1")).collect();
    call(&mut cluster, client, &format!("MSET {}", pairs.join(" ")));
    for list in ["redis.call('keys','*')", "redis.call('scan',0,'count',1000)[2]"] {
        let script = |body: &str| format!("EVAL for~_,key~in~ipairs({list})do~{body}~end 0");
        let listing = time_of(&mut cluster, client, &script("local~_=key"));
        let reading = time_of(&mut cluster, client, &script("redis.call('get',key)"));
        assert!(reading < 2 * listing, "{list}: {reading:?} against {listing:?}");
    }
}

#[test]
fn pipeline_ignores_the_expiry_of_other_fields() {
    let mut cluster = store(3, false);
    let client = cluster.client(NodeId(1));
    let fields =
        (0..600).map(|field| format!("HSETEX {{b}}busy PX {} FIELDS 1 {field} v", 500 + 2 * field));
    let fields: Vec<_> = fields.collect();
    call(&mut cluster, client, "HSET {b}busy keep 1; HSET {b}quiet keep 1");
    call(&mut cluster, client, &fields.join("; "));
    cluster.run(Duration::from_millis(550)).unwrap();
    let [busy, quiet] = ["busy", "quiet"].map(|hash| {
        let reads = format!("GET {{a}}key; HGET {{b}}{hash} keep; HGET {{b}}{hash} absent");
        (0..5).map(|_| time_of(&mut cluster, client, &[&*reads; 20].join("; "))).sum::<Duration>()
    });
    assert!(busy < 2 * quiet, "{busy:?} against {quiet:?}");
    assert_ne!(
        call(&mut cluster, client, "HLEN {b}busy"),
        Reply::Integer(1),
        "the expiry has ended"
    );
}
