//! Tests of `redis-mode` and the cluster port.

use super::*;

fn with_cluster_ports() -> FakeHost {
    let mut routing_table = routing_table([1, 2, 3]);
    for (info, _) in routing_table.nodes.values_mut().filter(|(info, _)| info.id != NodeId(2)) {
        info.resp_cluster = format!("10.0.0.{}:7160", info.id.0);
    }
    FakeHost { routing_table: Arc::new(routing_table), ..FakeHost::default() }
}

/// Returns how many groups a `DBSIZE` counts, and the mode that `HELLO` reports.
fn scope(mut client: Client) -> (usize, &'static str) {
    let is_cluster = client.reply("HELLO").contains("cluster");
    client.send("DBSIZE");
    let groups = match &client.take_requests()[..] {
        [(_, operation::GATEWAY, _)] => THIRDS.len(),
        parts => parts.len(),
    };
    (groups, if is_cluster { "cluster" } else { "standalone" })
}

#[test]
fn port_determines_keyspace_view() {
    for first in ["PING", "READONLY", "CLUSTER SLOTS"] {
        let mut ordinary = Client::with(with_cluster_ports());
        ordinary.reply(first);
        assert_eq!(scope(ordinary), (3, "standalone"), "{first}");
        let mut cluster = Client::with(with_cluster_ports());
        cluster.connection = cluster.connection.on_cluster_port();
        cluster.reply(first);
        assert_eq!(scope(cluster), (1, "cluster"), "{first}");
    }
}

#[test]
fn commands_never_narrow_the_view() {
    for first in ["PING", "READONLY", "CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES"] {
        let mut client = plain_client();
        client.reply(first);
        assert_eq!(scope(client), (3, "standalone"), "{first}");
    }
}

#[test]
fn slot_map_advertises_cluster_port() {
    let mut client = Client::with(with_cluster_ports());
    let nodes = client.reply("CLUSTER NODES");
    assert!(nodes.contains("10.0.0.1:7160@") && nodes.contains("10.0.0.2:7000@"), "{nodes}");
    assert_eq!(client.reply("SET a 1"), "-MOVED 15495 10.0.0.3:7160\r\n");
    assert_eq!(client.reply("SET c 1"), "-MOVED 7365 10.0.0.2:7000\r\n");
}

#[test]
fn data_connections_on_the_cluster_port_are_not_redirected() {
    let mut client = Client::with(with_cluster_ports());
    client.connection = client.connection.on_cluster_port();
    assert!(client.connection.is_cluster_library_connection(&client.host));
    client.send("SET a 1");
    assert_eq!(client.single_request().1, Target::Slot(slot(A)));
}

#[test]
fn standalone_mode_refuses_cluster_commands() {
    let mut client = Client::with(FakeHost { redis_mode: RedisMode::Standalone, ..host() });
    let refusal = "-ERR This instance has cluster support disabled\r\n";
    for command in ["CLUSTER SLOTS", "CLUSTER INFO", "CLUSTER HELP", "READONLY", "ASKING"] {
        assert_eq!(client.reply(command), refusal, "{command}");
    }
    client.reply("MULTI");
    client.reply("CLUSTER NODES");
    assert_eq!(client.reply("EXEC"), format!("*1\r\n{refusal}"));
    assert_eq!(scope(client), (3, "standalone"));
}

#[test]
fn cluster_mode_applies_to_all_clients() {
    let mut client = Client::with(FakeHost { redis_mode: RedisMode::Cluster, ..host() });
    assert_eq!(client.reply("SET a 1"), "-MOVED 15495 10.0.0.3:7000\r\n");
    assert_eq!(scope(client), (1, "cluster"));
}
