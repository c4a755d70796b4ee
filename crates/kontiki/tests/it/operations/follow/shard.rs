//! A source that is one shard of a Redis Cluster.

use kontiki_testkit::ports;
use kontiki_testkit::redis::Reference;

use super::fixture::{Migration, run_all};
use crate::support::{Redis, WireClient, until};

#[test]
#[ignore = "slow"]
fn every_mode_names_the_shard() {
    let Some(migration) = Migration::small(Reference::Redis7) else { return };
    let bus = ports::free_address().expect("a port").port().to_string();
    let flags = ["--cluster-enabled", "yes", "--cluster-port", &bus];
    let node = Redis::start_reference(Reference::Redis7, &flags).expect("a server");
    let (mut client, url) = (WireClient::new(&node.address), format!("redis://{}", node.address));
    run_all(&mut client, "CONFIG SET cluster-require-full-coverage no");
    run_all(&mut client, "CLUSTER ADDSLOTSRANGE 0 8191");
    until("the cluster", || (client.run("SET bar 1") == ["+OK"]).then_some(()));

    let expected = "one shard of a Redis Cluster";
    for flag in ["--follow", "--cutover", "--mirror"] {
        let output = migration.fails(&format!("{url} {flag}"), expected);
        assert!(output.contains("each primary"), "{output}");
    }
    let output = migration.succeeds(&url, &format!("1 keys imported from {expected}"));
    assert!(output.contains("8192 of 16384 slots") && output.contains("--replace"), "{output}");

    // Only the second key belongs to this shard.
    run_all(&mut migration.store(), "SET foo 1");
    migration.succeeds(&format!("{url} --compare"), expected);
    run_all(&mut migration.store(), "SET {bar}2 1");
    migration.fails(&format!("{url} --compare"), "1 equal, 1 different");

    run_all(&mut client, "ACL SETUSER default -cluster");
    migration.succeeds(&format!("{url} --replace"), expected);
    run_all(&mut client, "ACL SETUSER default +cluster -info");
    migration.succeeds(&format!("{url}/0 --replace"), expected);
    run_all(&mut client, "CLUSTER ADDSLOTSRANGE 8192 16383");
    migration.succeeds(&format!("{url}/0 --replace"), "1 keys imported, 0 left out");
}
