//! Function libraries: they match redis-server's replies, are immediately visible on all nodes, and
//! are durable.

use std::process::Command;
use std::time::Duration;

use kontiki_testkit::resp;

use crate::support::{Cluster, Redis, kontiki, run, temp_dir, until};

/// Request sequences. Each runs on its own connection, and starts without libraries or keys.
const SEQUENCES: &[&[&[&str]]] = &[
    &[
        &["FUNCTION", "LOAD", ADD],
        &["FCALL", "ADD", "1", "k", "5"],
        &["FCALL_RO", "add", "1", "k", "5"],
        &["FUNCTION", "LIST"],
        &["FUNCTION", "LIST", "LIBRARYNAME", "NUM*", "WITHCODE"],
        &["FUNCTION", "LIST", "LIBRARYNAME", "other"],
        &["FUNCTION", "STATS"],
        &["FUNCTION", "LOAD", ADD],
        &["FLUSHALL"],
        &["FCALL", "add", "1", "k", "7"],
        &["FUNCTION", "DELETE", "numbers"],
        &["FUNCTION", "DELETE", "numbers"],
        &["FCALL", "add", "1", "k", "7"],
        &["DBSIZE"],
    ],
    &[
        &["FUNCTION", "LOAD", FLAGS],
        &["FUNCTION", "LIST"],
        &["FCALL_RO", "look", "1", "k"],
        &["FCALL", "look", "1", "k"],
        &["FUNCTION", "FLUSH", "SYNC"],
        &["FUNCTION", "LIST"],
    ],
    &[
        &["MULTI"],
        &["FUNCTION", "LOAD", ADD],
        &["FCALL", "add", "1", "k", "5"],
        &["FLUSHALL"],
        &["FCALL", "add", "1", "k", "5"],
        &["FUNCTION", "FLUSH"],
        &["FCALL", "add", "1", "k", "5"],
        &["EXEC"],
    ],
    &[
        &["SELECT", "3"],
        &["FUNCTION", "LOAD", ADD],
        &["FCALL", "add", "1", "k", "5"],
        &["KEYS", "*"],
        &["FLUSHDB"],
        &["SELECT", "0"],
        &["FCALL", "add", "1", "k", "5"],
        &["SCAN", "0"],
        &["RANDOMKEY"],
        &["FLUSHDB"],
        &["FCALL", "add", "1", "k", "5"],
    ],
    &[
        &["FUNCTION", "LOAD", "return 1"],
        &["FUNCTION", "LOAD", "OTHER", ADD],
        &["FUNCTION", "LOAD", "#!lua\n"],
        &["FUNCTION", "LOAD", "#!lua name=a\nx ="],
        &["FUNCTION", "LOAD", "#!lua name=a\nredis.call('PING')"],
        &["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('a b', function() end)"],
        &["FUNCTION", "FLUSH", "LATER"],
        &["FUNCTION", "FLUSH", "SYNC", "ASYNC"],
        &["FUNCTION", "LIST", "WITHOUTCODE"],
        &["FUNCTION", "RESTORE", "text"],
        &["FUNCTION", "RESTORE", "text", "OVER"],
        &["FUNCTION", "KILL"],
        &["FUNCTION", "NOSUCH"],
        &["FCALL", "nosuch", "x"],
    ],
    &[
        &["FUNCTION", "LOAD", ANY],
        &["FCALL", "any", "1", "k", "return {keys, args}"],
        &["FCALL", "any", "x", "k", "return 1"],
        &["FCALL", "any", "3", "k", "return 1"],
        &["FCALL", "any", "-1", "k", "return 1"],
        &["FCALL", "any", "0", "return KEYS"],
        &["FCALL", "any", "0", "return redis.call('NOSUCH')"],
        &["FCALL", "any", "0", "return redis.pcall('NOSUCH')"],
        &["FCALL", "any", "0", "return redis.call('EVAL', 'return 1', '0')"],
        &["FCALL", "any", "0", "return redis.error_reply('MY error')"],
        &["FCALL", "any", "0", "error('x')"],
        &["FCALL", "any", "0", "error({err = 'MY error'})"],
        &["FCALL", "any", "0", "return {double = 1.5}"],
        &["FCALL", "any", "0", "return {map = {a = 1}}"],
        &["FCALL", "any", "0", "redis.setresp(3) return redis.call('HGETALL', 'none')"],
        &["FCALL", "any", "0", "return type(redis.register_function)"],
        &["FCALL", "any", "0", "redis.call('SELECT', 5) return redis.call('SET', 'k', 'in 5')"],
        &["FCALL", "any", "0", "return redis.call('SELECT', 16)"],
        &["FCALL", "any", "0", "return redis.call('SELECT', 'x')"],
        &["GET", "k"],
        &["SELECT", "5"],
        &["GET", "k"],
    ],
];

const ADD: &str = "#!lua name=numbers
redis.register_function('add', function(keys, args) return redis.call('INCRBY', keys[1], args[1]) end)";

const FLAGS: &str = "#!lua name=flags
redis.register_function{function_name = 'look', description = 'reads', flags = {'no-writes', 'allow-stale'},
  callback = function(keys) return redis.call('GET', keys[1]) end}";

const ANY: &str = "#!lua name=any
redis.register_function('any', function(keys, args)
  return assert(loadstring('local keys, args = ... ' .. args[#args], '@any'))(keys, args)
end)";

/// Pipelines a sequence and returns the replies.
fn pipeline_replies(address: &str, protocol: &str, sequence: &[&[&str]]) -> String {
    const END: &str = "$7\r\nthe-end\r\n";
    let first: [&[&str]; 3] = [&["FUNCTION", "FLUSH"], &["FLUSHALL"], &["HELLO", protocol]];
    let start_marker: &[&str] = &["ECHO", "begun"];
    let mut request = Vec::new();
    for words in
        first.iter().chain([&start_marker]).chain(sequence).chain([&&["ECHO", "the-end"][..]])
    {
        resp::encode(words, &mut request);
    }
    let mut client = resp::Client::connect_with(address, Duration::from_secs(60)).expect("connect");
    client.send_raw(&request).expect("sent");
    let text = client.read_through(END).expect("all replies");
    text.split_once("begun\r\n").expect("the beginning").1.to_owned()
}

#[test]
fn function_replies_match_redis() {
    let Some(redis) = Redis::start() else { return };
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 1);
    for sequence in SEQUENCES {
        for protocol in ["2", "3"] {
            let theirs = pipeline_replies(&redis.address, protocol, sequence);
            let ours = pipeline_replies(&cluster.nodes[0].resp, protocol, sequence);
            assert_eq!(ours, theirs, "{sequence:?} in RESP{protocol}");
        }
    }
}

/// Checks the function's result through every node, on keys of any group.
fn check_on_all_nodes(cluster: &Cluster, answer: &str) {
    for node in 0..cluster.nodes.len() {
        let mut client = cluster.client(node);
        for key in 0..4 {
            let reply = until("a reply", || {
                let reply = client.run(&["FCALL", "answer", "1", &format!("key:{key}")]);
                // Right after startup, there is no leader yet.
                reply.unwrap_or_else(|error| (!error.contains("leader")).then_some(error))
            });
            assert_eq!(reply, answer, "key:{key} at node {}", node + 1);
        }
    }
}

fn library(answer: &str) -> String {
    format!("#!lua name=a\nredis.register_function('answer', function(keys) return '{answer}' end)")
}

fn check_library_durability(groups: u32) {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, groups);
    for (node, answer) in ["one", "two", "three"].into_iter().enumerate() {
        let loaded = cluster.client(node).text(&["FUNCTION", "LOAD", "REPLACE", &library(answer)]);
        assert_eq!(loaded, "a");
        check_on_all_nodes(&cluster, answer);
    }
    assert_eq!(cluster.client(1).text(&["FLUSHALL"]), "OK");
    assert_eq!(cluster.client(2).text(&["DBSIZE"]), "0");
    check_on_all_nodes(&cluster, "three");
    let backup = dir.join("backup");
    let mut command = Command::new(kontiki());
    let (success, output) =
        run(command.args(["backup", "--addr", &cluster.nodes[0].grpc]).arg(&backup))
            .expect("kontiki");
    assert!(success, "{output}");
    cluster.kill_all();

    let cluster = Cluster::up(&dir, groups);
    check_on_all_nodes(&cluster, "three");
    drop(cluster);

    let restored = dir.join("restored");
    let mut command = Command::new(kontiki());
    command.args(["restore", "--groups", &groups.to_string(), "--dir"]).args([&restored, &backup]);
    let (success, output) = run(&mut command).expect("kontiki");
    assert!(success, "{output}");
    check_on_all_nodes(&Cluster::up_in(&restored, &dir, groups), "three");
}

#[test]
#[ignore = "nightly"]
fn nightly_library_is_replicated_and_durable_in_one_group() {
    check_library_durability(1);
}

#[test]
#[ignore = "slow"]
fn library_is_replicated_and_durable_when_sharded() {
    check_library_durability(3);
}

/// A script runs on its group's leader, whichever node received it.
#[test]
#[ignore = "slow"]
fn monitor_shows_script_calls_on_any_node() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    for node in 0..3 {
        let (mut monitor, mut client) = (cluster.client(node), cluster.client(node));
        assert_eq!(monitor.text(&["MONITOR"]), "OK");
        for key in ["one", "two", "three", "four"] {
            client.text(&["EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", "1", key, "x"]);
            // A script that is re-executed is shown again.
            for expected in ["\"EVAL\"", &format!("[0 lua] \"SET\" \"{key}\" \"x\"")] {
                until(expected, || monitor.receive().contains(expected).then_some(()));
            }
        }
        // Clients cannot use the nodes' internal monitor channel.
        let script = "return redis.call('SPUBLISH', '\\255monitor', '')";
        assert_eq!(client.text(&["EVAL", script, "0"]), "0");
    }
}

#[test]
#[ignore = "slow"]
fn script_swaps_and_flushes_sharded_store() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 3);
    let mut client = cluster.client(0);
    for database in ["0", "1"] {
        client.text(&["SELECT", database]);
        client.text(&["MSET", "a", database, "b", database]);
    }
    client.text(&["EVAL", "return redis.call('SWAPDB', 0, 1)", "1", "a"]);
    assert_eq!(client.text(&["MGET", "a", "b"]), "0\n0");
    client.text(&["EVAL", "return redis.call('FLUSHALL')", "1", "a"]);
    for database in ["0", "1"] {
        client.text(&["SELECT", database]);
        assert_eq!(client.text(&["DBSIZE"]), "0");
    }
}
