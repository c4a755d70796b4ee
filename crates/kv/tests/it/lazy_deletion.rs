//! Version 5's lazy flushes, trims and renames, compared with the eager ones of version 4.

use crate::support::random_log::Random;
use kontiki_commands::command::scripts::{KeepScript, LOADED_BYTES_MAX};
use kontiki_commands::command::{Parsed, Write, parse_in};
use kontiki_commands::{Proposal, sha1_hex};
use kontiki_kv::{KeyView, Limit};
use kontiki_types::{ClusterVersion, LogTime};
use kontiki_values::{Reply, Store};

use crate::storage::pages::{from_snapshot, restarted};
use crate::support::group::{Group, args};

fn run(group: &mut Group, database: u8, lines: &str) -> Reply {
    let parse = |line: &str| match line.strip_prefix("LOAD ") {
        Some(text) => KeepScript { text: text.to_owned().into(), is_loaded: text < "3" }.into(),
        None => parse_in(database, &args(line), 0).unwrap(),
    };
    let commands: Vec<Parsed> = lines.split(';').map(parse).collect();
    match &commands[..] {
        [Parsed::Read(read)] => group.execute_read(read),
        [Parsed::Write(write)] => group.execute(write),
        _ => group.execute(&Write::Exec { watched: Vec::new(), commands }),
    }
}

/// Replaces each cursor by whether its scan goes on, since version 6 has shorter ones.
fn without_cursors(reply: Reply) -> Reply {
    let Reply::Array(items) = reply else { return reply };
    match &items[..] {
        [Reply::Bulk(cursor), page @ Reply::Array(_)] if cursor.iter().all(u8::is_ascii_digit) => {
            Reply::Array(vec![Reply::Boolean(cursor != "0"), page.clone()])
        }
        _ => Reply::Array(items.into_iter().map(without_cursors).collect()),
    }
}

/// Runs random commands at both versions, and on a replica that restarts and installs snapshots.
/// Compares their replies, and the sizes that count against `maxmemory`.
fn compare(steps: u64, databases: u64, line: fn(&mut Random) -> String) {
    let (mut random, mut eager) = (Random::new(steps), Group::new());
    eager.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::FOURTH)]);
    let (mut lazy, mut replica) = (Group::upgraded(), Group::upgraded());
    let backup = |group: &Group| {
        let view = KeyView::open(group.machine.store().view().unwrap(), group.machine.applied());
        view.unwrap().page(b"", 0, u64::MAX, None, u64::MAX).unwrap().rows
    };
    for step in 0..steps {
        let (database, line) = (random.below(databases) as u8, line(&mut random));
        if line == "KEYS *" {
            eager = restarted(&eager);
        }
        let mut sizes = Vec::new();
        let [expected, replies @ ..] = [&mut eager, &mut lazy, &mut replica].map(|group| {
            group.machine.set_limit(Limit { bytes: u64::MAX, ..Limit::default() });
            if step % 50 == 0 {
                group.tick(step);
            }
            // Expired keys count until they are deleted, which the versions do at different times.
            sizes.extend(group.machine.size().filter(|_| step % 50 <= 5));
            // This entry advances log time, and reclaims nothing.
            if step % 10 == 5 {
                group.apply(&[Proposal::upgrade(LogTime(step), ClusterVersion::FOURTH)]);
            }
            without_cursors(run(group, database, &line))
        });
        assert!(replies.iter().all(|reply| *reply == expected), "{step}: {line:.80}");
        assert!(sizes.iter().all(|size| *size == sizes[0]), "{step}: {sizes:?}");
        if step % 67 == 0 {
            assert_eq!(lazy.machine.differences(&replica.machine).unwrap(), [""; 0], "{step}");
            assert!(backup(&lazy) == backup(&eager), "{step}");
            replica = if step % 2 == 0 { restarted(&replica) } else { from_snapshot(&lazy) };
        }
    }
    for group in [&mut eager, &mut lazy] {
        while let Some(due) = group.machine.next_due() {
            group.tick(due.0);
        }
        while group.machine.run_gc_step().unwrap() {}
        assert_eq!(group.machine.dead_rows().unwrap(), 0);
    }
    assert_eq!(lazy.machine.key_counts().unwrap(), eager.machine.key_counts().unwrap());
}

#[test]
fn flushes_match_eager_ones() {
    fn line(random: &mut Random) -> String {
        let [key, other] = [(); 2].map(|()| format!("{{{}}}{}", random.below(3), random.below(4)));
        let (ttl, script) = (1 + random.below(60), random.below(6).to_string());
        match random.below(40) {
            0..3 => "FLUSHDB".into(),
            3 if ttl < 10 => "FLUSHALL".into(),
            3 => format!(
                "MSET {}",
                (0..ttl).map(|n| format!("{key}:{n} v")).collect::<Vec<_>>().join(" ")
            ),
            4..8 => format!("SET {key} v PX {ttl}"),
            8..11 => format!("HSETEX {key} PX {ttl} FIELDS 1 {script} v"),
            11..13 => format!("HSET {key} large {}", "v".repeat(20_000)),
            13..15 => format!("PEXPIRE {key} {ttl}"),
            15..17 => format!("RENAME {key} {other}"),
            17 => format!("MOVE {key} 3"),
            18 => format!("DEL {key}"),
            19 => "SWAPDB 0 3".into(),
            20..23 => format!("{};{};{}", line(random), line(random), line(random)),
            // This transaction exceeds its budget, and is rolled back.
            23 if ttl < 10 => format!(
                "FLUSHDB;SCRIPT FLUSH;KEYS *;SETRANGE {key} 999999 v{}",
                format!(";GET {key}").repeat(70)
            ),
            23..26 => "KEYS *".into(),
            26..29 => "DBSIZE".into(),
            29 => "SCAN 0 COUNT 2".into(),
            30 => "SCRIPT FLUSH".into(),
            31..33 => format!("LOAD {script}"),
            33..35 => format!("SCRIPT EXISTS {}", sha1_hex(script.as_bytes())),
            35..37 => format!("HLEN {key}"),
            _ => format!("INCR {key}"),
        }
    }
    compare(4000, 3, line);
}

#[test]
fn trims_match_rebuilds() {
    compare(130, 1, |random| {
        let [start, count] = [random.below(200), random.below(150)];
        let mut add = |command: &str| {
            let mut line =
                |n: u64| format!("{command} {n}{}", "v".repeat(random.below(7000) as usize));
            (0..2 * count).map(&mut line).chain(["DBSIZE".into()]).collect::<Vec<_>>().join(";")
        };
        match start % 10 {
            0 | 1 => add("RPUSH list"),
            2 | 3 => add("XADD stream * field"),
            4 => add("ZADD set 1"),
            5 => format!("LTRIM list {start} -{};LRANGE list 0 -1", count + 1),
            6 => format!("LPOP list {count};RPOP list {start}"),
            7 => format!("XTRIM stream MAXLEN {};XRANGE stream - +", 5 * start),
            8 => format!("XTRIM stream MAXLEN ~ 0 LIMIT {};XINFO STREAM stream", count + 1),
            _ => format!("ZREMRANGEBYRANK set {} {start};ZRANGE set 0 -1;ZSCAN set 0", count / 4),
        }
    });
}

#[test]
fn loaded_scripts_are_limited_until_a_flush() {
    let mut group = Group::upgraded();
    let text = vec![b' '; LOADED_BYTES_MAX as usize - 256];
    let may_load = |group: &Group, text: &[u8]| {
        let mut may_load = false;
        group.machine.inspect(&mut |state, _| may_load = state.may_load_script(text)).unwrap();
        may_load
    };
    run(&mut group, 0, "LOAD 1");
    assert!(!may_load(&restarted(&group), &text));
    run(&mut group, 0, "SCRIPT FLUSH");
    assert!(may_load(&group, &text));
    group.tick(1);
    assert_eq!(group.machine.next_due(), None);
    assert!(group.machine.store().rows().all(|(key, _)| !key.starts_with(&[0x45, 1])));
}
