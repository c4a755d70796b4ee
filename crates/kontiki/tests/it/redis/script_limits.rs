//! The time and memory limits of scripts, on a real node.

use std::path::Path;
use std::process::Command;
use std::thread;

use crate::support::{Client, Cluster, kontiki, temp_dir, until};

const MEMORY_BYTES: u64 = 128 << 20;

/// Starts one node, on which a script may use 48 MiB, and all slow scripts together 56 MiB.
fn node(dir: &Path, groups: u32) -> Cluster {
    let mut program = Command::new(kontiki());
    program.env("KONTIKI_MEMORY", MEMORY_BYTES.to_string());
    Cluster::with_program(program, 1, &dir.join("data"), dir, groups)
}

fn peak_bytes(client: &mut Client) -> Option<u64> {
    let info = client.text(&["INFO", "memory"]);
    info.lines().find_map(|line| line.strip_prefix("used_memory_peak:"))?.trim().parse().ok()
}

/// Runs the scripts concurrently, each on its own connection, and returns their replies.
fn run_concurrently(cluster: &Cluster, scripts: &[String]) -> Vec<Result<Option<String>, String>> {
    thread::scope(|scope| {
        let start = |(number, script): (usize, &String)| {
            let (mut client, script) = (cluster.client(0), script.clone());
            scope.spawn(move || client.run(&["EVAL", &script, "1", &format!("key{number}")]))
        };
        let threads: Vec<_> = scripts.iter().enumerate().map(start).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    })
}

#[test]
#[ignore = "slow"]
fn script_memory_limit_aborts_without_effect() {
    let (_root, dir) = temp_dir();
    let cluster = node(&dir, 3);
    let scripts = [
        "return t",
        "return #cmsgpack.pack(t)",
        "return #table.concat(t)",
        "return redis.call('exists', unpack(t))",
        "return #string.rep('x', 2000):gsub('x', {x = s})",
        "for i = 1, 2000 do redis.call('publish', 'c', s) end",
        "for i = 1, 2000 do t[i] = s .. i end",
        "for i = 1, 2000 do redis.call('setrange', '{' .. KEYS[1] .. '}' .. i, 2^20, 'x') end",
    ];
    let scripts = scripts.map(|script| {
        format!(
            "redis.call('set', KEYS[1], 1)
             local s, t = string.rep('x', 2^20), {{}}
             for i = 1, 2000 do t[i] = s end {script}"
        )
    });
    // Which limit a script hits first depends on the others.
    for (script, reply) in scripts.iter().zip(run_concurrently(&cluster, &scripts)) {
        assert!(reply.is_err(), "{script}");
    }
    let mut client = cluster.client(0);
    let error = client.run(&["EVAL", &scripts[0], "1", "key0"]).expect_err("too large");
    assert!(error.contains("a script may use at most 50331648 bytes"), "{error}");
    assert_eq!(client.text(&["DBSIZE"]), "0");
    if let Some(peak) = peak_bytes(&mut client) {
        // Scripts are stopped once the node exceeds 20/16 of its memory. They notice with a delay,
        // in which they can still fill their pool of 7/16, and one of them may have begun at the
        // limit with its allowance of 1/16. Without limits, each would take 2 GiB.
        assert!(peak < MEMORY_BYTES * 28 / 16, "{} MiB", peak >> 20);
    }
}

#[test]
#[ignore = "slow"]
fn scripts_queue_for_shared_memory() {
    let (_root, dir) = temp_dir();
    let cluster = node(&dir, 1);
    let script = "local s, t = string.rep('x', 2^20), {}
                  for i = 1, 30 do t[i] = s .. i end
                  return redis.call('incr', KEYS[1])";
    let replies = run_concurrently(&cluster, &vec![script.to_owned(); 4]);
    assert_eq!(replies, vec![Ok(Some("1".to_owned())); 4]);
}

#[test]
#[ignore = "slow"]
fn long_library_call_can_be_killed() {
    let (_root, dir) = temp_dir();
    let cluster = node(&dir, 1);
    let (mut victim, mut other) = (cluster.client(0), cluster.client(0));
    for script in [
        "table.insert({}, -2^31, 1)",
        "local t = {} for i = 1, 20 do t = {t, t, t, t} end return cmsgpack.pack(t)",
        "return loadstring('return x' .. string.rep(' or x', 1e5))",
    ] {
        thread::scope(|scope| {
            let running = scope.spawn(|| victim.run(&["EVAL", script, "0"]));
            until("a script to kill", || {
                assert_eq!(other.text(&["EVAL", "return 1", "0"]), "1");
                other.run(&["SCRIPT", "KILL"]).ok()
            });
            let error = running.join().expect("no panic").expect_err("killed");
            assert!(error.starts_with("ERR Script killed by user"), "{script}: {error}");
        });
    }
}
