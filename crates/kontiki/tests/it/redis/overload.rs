//! Regression tests for requests that could crash every node. They are rejected, and a store that
//! they have crashed starts again.

use std::process::Command;

use bytes::Bytes;
use kontiki_client::blocking::Client as Native;
use kontiki_client::{Compare, Op, Options, Version};

use crate::support::{Client, Cluster, kontiki, temp_dir, unpack, until};

const USERS: &[u8] = b"\xffdb\xfe\xfd\x10users";

/// Runs a transaction that sets `marker` and then runs `command` `times` times, with `#` replaced
/// by a counter.
fn exec(client: &mut Client, marker: &str, command: &[&str], times: usize) -> Result<(), String> {
    client.text(&["MULTI"]);
    client.text(&["SET", marker, "1"]);
    for nth in 0..times {
        let words: Vec<_> =
            command.iter().map(|word| word.replace('#', &nth.to_string())).collect();
        client.text(&words.iter().map(String::as_str).collect::<Vec<_>>());
    }
    client.run(&["EXEC"]).map(drop)
}

#[track_caller]
fn assert_rejected<T: std::fmt::Debug>(result: Result<T, String>, limit: &str) {
    let error = result.expect_err("an error");
    assert!(error.contains(limit), "{error}");
}

#[test]
#[ignore = "slow"]
fn exceeding_budget_fails_atomically() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let mut client = cluster.client(0);
    client.text(&["SETRANGE", "{a}big", "1048575", "x"]);
    until("cluster version 3", || {
        let error = exec(&mut client, "{a}probe", &["GET", "{a}big"], 200).err()?;
        error.contains("nothing was written").then_some(())
    });
    client.text(&["DEL", "{a}probe"]);

    // Within one group, and across all three.
    for marker in ["{a}marker", "{b}marker"] {
        assert_rejected(exec(&mut client, marker, &["GET", "{a}big"], 200), "command-bytes-max");
        assert_rejected(exec(&mut client, marker, &["COPY", "{a}big", "{a}#"], 200), "bytes-max");
    }
    let cross_group = exec(&mut client, "marker", &["SETRANGE", "key#", "1048575", "x"], 200);
    assert_rejected(cross_group, "command-bytes-max");
    let script = "for i = 1, 200 do redis.pcall('COPY', KEYS[1], '{a}' .. i) end";
    assert_rejected(client.run(&["EVAL", script, "1", "{a}big"]), "command-bytes-max");
    let script = "for i = 1, 40 do redis.call('SETRANGE', 'key' .. i, 5000000, 'x') end";
    assert_rejected(client.run(&["EVAL", script, "0"]), "command-bytes-max");
    let operands = vec!["{a}big"; 20_000];
    assert_rejected(client.run(&[&["BITOP", "OR", "{b}to"], &operands[..]].concat()), "work-max");
    assert_rejected(client.run(&[&["MGET"], &operands[..]].concat()), "bytes-max");

    // Nothing was written, and no key is left locked.
    assert_eq!(client.text(&["DBSIZE"]), "1");
    assert_eq!(client.text(&["MSET", "marker", "1", "key1", "1", "{b}1", "1", "{c}1", "1"]), "OK");
}

#[test]
#[ignore = "slow"]
fn rejects_reserved_and_overlong_keys_on_every_port() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 1);
    let mut client = cluster.client(0);
    client.text(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all"]);
    let script = r"return redis.call('GET', '\255db\254\253\16users')";
    assert_rejected(client.run(&["EVAL", script, "0"]), "reserved");
    let long = "k".repeat(62_000);
    let script = "return redis.call('SET', ARGV[1], 1)";
    assert_rejected(client.run(&["EVAL", script, "0", &long]), "limit of 60000");
    assert_rejected(client.run(&["WATCH", &long]), "limit of 60000");

    let native = Native::connect([&cluster.nodes[0].grpc], Options::default()).expect("a client");
    let (users, value) = (Bytes::from_static(USERS), Bytes::from_static(b"x"));
    let set = |key: &Bytes| Op::Set { key: key.clone(), value: value.clone() };
    let compare = Compare { key: users.clone(), version: Version::ABSENT };
    let errors = [
        native.get(users.clone()).err(),
        native.set(users.clone(), value.clone()).err(),
        native.delete(users.clone()).err(),
        native.batch([set(&users)]).err(),
        native.transaction([compare], [set(&value)]).err(),
    ];
    for error in errors {
        assert!(error.expect("an error").to_string().contains("reserved"));
    }
    assert!(native.batch([set(&long.into())]).is_err());
    assert_eq!(client.text(&["AUTH", "app", "secret"]), "OK");
}

/// In the fixture, a script has incremented `{a}runs` and written a key of 62,000 bytes. It then ran
/// with a key of 70,000 bytes, on which 0.2.0 fails at every start.
#[test]
fn recovers_from_crash_loop_of_version_2() {
    let (_root, dir) = temp_dir();
    unpack("crash-2-overlong-key", &dir);
    let (data, overlong) = (dir.join("store"), "k".repeat(62_000));

    let has_data = |cluster: &Cluster| {
        let mut client = cluster.client(0);
        assert_eq!(client.text(&["GET", "{a}runs"]), "1");
        let read = "return redis.call('GET', '{a}' .. ARGV[1])";
        assert_eq!(client.text(&["EVAL", read, "0", &overlong]), "kept");
        assert_eq!(client.text(&["DBSIZE"]), "2");
    };
    let cluster = Cluster::with_nodes(1, &data, &dir, 1);
    has_data(&cluster);

    let (backup, restored) = (dir.join("backup"), dir.join("restored"));
    let run = |command: &mut Command| {
        let output = command.output().expect("run the command");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    run(Command::new(kontiki())
        .arg("backup")
        .arg(&backup)
        .args(["--addr", &cluster.nodes[0].grpc]));
    let mut restore = Command::new(kontiki());
    run(restore
        .arg("restore")
        .arg(&backup)
        .args(["--nodes", "1", "--groups", "1", "--dir"])
        .arg(&restored));
    has_data(&Cluster::with_nodes(1, &restored, &dir, 1));
}

#[test]
#[ignore = "slow"]
fn pipelined_huge_write_replies_respect_output_limit() {
    ["slot", "connection"].into_iter().for_each(check_huge_write_replies);
}

/// Checks the buffered replies once some pops have taken effect. The others wait for the client to read.
fn check_huge_write_replies(order: &str) {
    const APPLIED: usize = 30;
    const VALUE_BYTES: usize = 1 << 20;
    const POPS: usize = 150;
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_nodes(1, &dir.join("data"), &dir, 1);
    let (mut client, mut observer) = (cluster.client(0), cluster.client(0));
    let element = |nth: usize| format!("{nth:04}").repeat(VALUE_BYTES / 4);
    for nth in 0..POPS + 1 {
        client.text(&["RPUSH", &format!("queue{}", nth % 30), &element(nth)]);
    }
    client.text(&["CONFIG", "SET", "pipeline-order", order]);
    // Small replies grow the connection's window until it covers the whole pipeline.
    for _ in 0..100 {
        client.text(&["PING"]);
    }
    let pops: String = (0..POPS).map(|nth| format!("LPOP queue{}\r\n", nth % 30)).collect();
    client.send(pops.as_bytes()).expect("send");

    until("the pops to be applied", || {
        let length =
            |queue| observer.text(&["LLEN", &format!("queue{queue}")]).parse::<usize>().ok();
        (0..30).map(length).sum::<Option<usize>>().filter(|left| left + APPLIED <= POPS + 1)
    });
    let list = observer.text(&["CLIENT", "LIST"]);
    let buffered = list.split_whitespace().filter_map(|field| field.strip_prefix("omem="));
    let buffered: usize = buffered.map(|bytes| bytes.parse::<usize>().expect("a number")).sum();
    assert!(buffered < 64 << 20, "{list}");

    for nth in 0..POPS {
        assert!(client.receive() == element(nth), "reply {nth}");
    }
    assert_eq!(client.text(&["LLEN", "queue0"]), "1");
}

/// The fixture's log ends with one run of this script, whose reply 0.2.0 fails to decode at every start.
#[test]
fn replays_nan_script_reply_of_version_2() {
    let script = ["EVAL", "redis.call('INCR', 'runs'); return {double = 0/0}", "0"];
    let (_root, dir) = temp_dir();
    unpack("crash-2-nan-reply", &dir);
    let data = dir.join("store");
    let cluster = Cluster::with_nodes(1, &data, &dir, 1);
    let mut client = cluster.client(0);
    assert_eq!(client.text(&script), "nan");
    assert_eq!(client.text(&["GET", "runs"]), "2");
}

#[test]
#[ignore = "slow"]
fn pipelined_huge_reads_all_complete() {
    const VALUE_BYTES: usize = 8_000_000;
    const READS: usize = 70;
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    cluster.client(0).text(&["SETRANGE", "big", &(VALUE_BYTES - 1).to_string(), "x"]);
    for node in 0..3 {
        let mut client = cluster.client(node);
        client.send("GET big\r\n".repeat(READS).as_bytes()).expect("send");
        for _ in 0..READS {
            assert_eq!(client.receive().len(), VALUE_BYTES);
        }
    }
}
