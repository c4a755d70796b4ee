//! A source that is one shard of a Redis Cluster.

use kontiki_testkit::ports;
use kontiki_testkit::redis::Reference;

use super::fixture::{Migration, run_all};
use crate::support::{Redis, WireClient, until};

#[test]
#[ignore = "nightly"]
fn nightly_every_mode_names_the_shard() {
    let Some(migration) = Migration::small(Reference::Redis7) else { return };
    let bus = ports::free_address().expect("a port").port().to_string();
    let flags = ["--cluster-enabled", "yes", "--cluster-port", &bus];
    let node = Redis::start_reference(Reference::Redis7, &flags).expect("a server");
    let (mut client, url) = (WireClient::new(&node.address), format!("redis://{}", node.address));
    run_all(&mut client, "CONFIG SET cluster-require-full-coverage no");
    run_all(&mut client, "CLUSTER ADDSLOTSRANGE 0 8191");
    until("the cluster", || (client.run("SET bar 1") == ["+OK"]).then_some(()));

    let expected = "one shard of a Redis Cluster";
    for flags in [" --follow", " --cutover", " --mirror", " --mirror --allow-partial", ""] {
        migration.fails(&format!("{url}{flags}"), expected);
    }
    let line = format!("{url} --allow-partial");
    let output = migration.succeeds(&line, &format!("1 key imported from {expected}"));
    assert!(output.contains("8192 of 16384 slots"), "{output}");

    // Only the second key belongs to this shard.
    run_all(&mut migration.store(), "SET foo 1");
    migration.succeeds(&format!("{url} --compare"), expected);
    run_all(&mut migration.store(), "SET {bar}2 1");
    migration.fails(&format!("{url} --compare"), "1 equal, 1 different");

    run_all(&mut client, "ACL SETUSER default -cluster");
    migration.fails(&format!("{url} --replace"), "+cluster|nodes");
    migration.succeeds(&format!("{url} --replace --allow-partial"), expected);
    run_all(&mut client, "ACL SETUSER default +cluster -info");
    migration.fails(&format!("{url}/0 --replace"), expected);
    run_all(&mut client, "CLUSTER ADDSLOTSRANGE 8192 16383");
    migration.succeeds(&format!("{url}/0 --replace"), "1 key imported, 0 left out");
}

#[test]
#[ignore = "slow"]
fn whole_cluster_is_imported_and_compared_from_any_node() {
    let Some(migration) = Migration::small(Reference::Redis7) else { return };
    let buses = [(); 3].map(|()| ports::free_address().expect("a port").port().to_string());
    let nodes = buses.each_ref().map(|bus| {
        let flags = ["--cluster-enabled", "yes", "--cluster-port", bus];
        Redis::start_reference(Reference::Redis7, &flags).expect("a server")
    });
    let mut clients = nodes.each_ref().map(|node| WireClient::new(&node.address));
    let urls = nodes.each_ref().map(|node| format!("redis://{}", node.address));
    run_all(&mut clients[0], "CLUSTER ADDSLOTSRANGE 0 8191");
    run_all(&mut clients[1], "CLUSTER ADDSLOTSRANGE 8192 16383");
    migration.fails(&format!("{} --cluster", urls[0]), "8192 of 16384 slots");
    for (next, client) in [1, 2, 0].into_iter().zip(&mut clients) {
        run_all(
            client,
            &format!("CLUSTER MEET {} {}", nodes[next].address.replace(':', " "), buses[next]),
        );
        client.call(&["FUNCTION", "LOAD", super::fixture::LIBRARY]);
    }
    for client in &mut clients {
        until("the cluster", || client.run("CLUSTER INFO")[0].contains("state:ok").then_some(()));
    }
    run_all(&mut clients[0], "SET bar 1");
    run_all(&mut clients[1], "SET foo 1");
    migration.succeeds(&urls[2], "2 keys imported, 0 left out");
    run_all(&mut clients[1], "RENAME foo {foo}2");
    // From here on, one shard is scanned.
    run_all(&mut clients[1], "ACL SETUSER default -replconf");
    migration.fails(&format!("{} --compare", urls[0]), "2 equal, 2 different");
    migration.succeeds(&format!("{} --mirror", urls[0]), "1 key unchanged\n1 key imported");
    migration.succeeds(&format!("{} --compare", urls[1]), "3 equal, 0 different");

    let id = clients[0].run("CLUSTER MYID").concat();
    run_all(&mut clients[1], &format!("CLUSTER SETSLOT 9000 MIGRATING {}", &id[1..]));
    migration.fails(&format!("{} --mirror", urls[2]), "is migrating a slot");
    migration.fails("URL --cluster --replace", "cluster support disabled");
}
