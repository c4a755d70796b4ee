//! Values that exceed a log entry, at the default settings.

use std::process::Command;

use bytes::Bytes;
use kontiki_client::blocking::Client as Native;
use kontiki_testkit::shape::Shape;

use crate::support::{Client, Cluster, kontiki, temp_dir};

const MIB: usize = 1 << 20;

/// Returns a value in which a misplaced chunk would show.
fn value(bytes: usize) -> String {
    let mut value: String = (0..=bytes / 4096).map(|nth| format!("{nth:08}").repeat(512)).collect();
    value.truncate(bytes);
    value
}

fn run(arguments: &[&str]) {
    let output = Command::new(kontiki()).args(arguments).output().expect("the command runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "slow"]
fn large_values_are_written_read_migrated_and_restored() {
    let (_root, dir) = temp_dir();
    // Each group lacks a replica on one of the nodes.
    let shape = Shape { replicas: 2, ..Shape::new(3, 3) };
    let cluster = Cluster::with_shape(Command::new(kontiki()), shape, &dir.join("data"), &dir);
    let mut clients: Vec<Client> = (0..3).map(|node| cluster.client(node)).collect();
    let (large, medium) = (value(32 * MIB), value(10 * MIB));

    assert_eq!(clients[0].text(&["SET", "{a}string", &large]), "OK");
    assert_eq!(clients[1].text(&["HSET", "{a}hash", "small", "1", "large", &medium]), "2");
    assert_eq!(clients[2].text(&["RPUSH", "{a}list", "small", &medium, &medium]), "3");
    assert_eq!(clients[0].text(&["MSET", "{a}pair", &medium, "{b}pair", &medium]), "OK");
    let script = "return redis.call('SET', KEYS[1], ARGV[1])";
    assert_eq!(clients[1].text(&["EVAL", script, "1", "{a}script", &medium]), "OK");
    assert_eq!(clients[2].text(&["SETBIT", "{a}bits", &(32 * MIB * 8 - 1).to_string(), "1"]), "0");
    assert!(clients[2].run(&["APPEND", "{a}bits", "x"]).is_err());
    let copy = "return redis.call('RESTORE', KEYS[2], 0, redis.call('DUMP', KEYS[1]))";
    assert_eq!(clients[0].text(&["EVAL", copy, "2", "{a}hash", "{a}copy"]), "OK");

    // Together, these take nearly all of the node's memory for transactions.
    assert_eq!(clients[0].text(&["MULTI"]), "OK");
    for _ in 0..14 {
        assert_eq!(clients[0].text(&["SET", "{a}queued", &medium[..3 * MIB]]), "QUEUED");
    }
    assert_eq!(clients[0].text(&["DISCARD"]), "OK");

    let native = Native::connect([&cluster.nodes[1].grpc], Default::default()).expect("a client");
    let (key, bytes) = (Bytes::from("{a}native"), Bytes::from(medium.clone()));
    let version = native.set(key.clone(), bytes.clone()).expect("a version");
    native.put_if_version(key, bytes, version).expect("the version is current");

    let refusal = clients[0].run(&["SET", "{a}string", &value(45 * MIB)]).expect_err("a refusal");
    assert!(refusal.contains("more than request-bytes-max"), "{refusal}");

    let check = |client: &mut Client| {
        assert!(client.text(&["GET", "{a}string"]) == large);
        for key in ["{a}pair", "{b}pair", "{a}script", "{a}native"] {
            assert!(client.text(&["GET", key]) == medium, "{key}");
        }
        assert!(client.text(&["HGET", "{a}copy", "large"]) == medium);
        assert!(client.text(&["LINDEX", "{a}list", "1"]) == medium);
        assert_eq!(client.text(&["BITPOS", "{a}bits", "1"]), (32 * MIB * 8 - 1).to_string());
    };
    clients.iter_mut().for_each(check);
    let slot = clients[0].text(&["CLUSTER", "KEYSLOT", "{a}"]);
    cluster.cluster(0, &["move", "--slots", &slot, "--to", "1"]);
    assert!(clients[0].text(&["RPOP", "{a}list"]) == medium);

    let [backup, restored] =
        ["backup", "restored"].map(|name| dir.join(name).display().to_string());
    run(&["backup", &backup, "--addr", &cluster.nodes[0].grpc]);
    drop(cluster);
    run(&["restore", &backup, "--nodes", "1", "--groups", "1", "--dir", &restored]);
    check(&mut Cluster::with_nodes(1, restored.as_ref(), &dir, 1).client(0));
}

#[test]
#[ignore = "slow"]
fn large_messages_keep_their_order() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 1);
    let (mut publisher, message) = (cluster.client(0), value(10 * MIB));
    let mut subscriber = cluster.client(1);
    subscriber.text(&["SUBSCRIBE", "results"]);
    for payload in [&message, "after"] {
        assert_eq!(publisher.text(&["PUBLISH", "results", payload]), "1");
    }
    assert!(subscriber.receive().ends_with(&message) && subscriber.receive().ends_with("after"));

    publisher.text(&["MULTI"]);
    publisher.text(&["SETEX", "result", "3600", &message]);
    publisher.text(&["PUBLISH", "results", &message]);
    assert_eq!(publisher.text(&["EXEC"]), "OK\n1");
    assert!(subscriber.receive().ends_with(&message));
}
