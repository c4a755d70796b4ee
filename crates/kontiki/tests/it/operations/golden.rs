//! On-disk compatibility: the current version must open files written by earlier releases, without
//! losing data.
//!
//! `tests/golden/version-1` (commit ea28346), `version-2` (3559ac7), `version-3` (97f334e2),
//! `version-4` (611dd214), `version-5` (be10e32a) and `version-6` (650845d6) are data directories of
//! single-node clusters. Each was killed after slot migrations, with some writes in tables and some only
//! in the log. All but the first have a `.backup` of the same data. `KONTIKI_REWRITE=1` regenerates them
//! with the binaries from `cargo xtask released`.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use kontiki_testkit::resp;

use crate::support::{Client, Cluster, Release, golden, kontiki, temp_dir, until};

/// The offset at which a segment's header records the file's length (docs/internals/formats.md).
const LENGTH_OFFSET: u64 = 4096 + 64;
/// 1 January 2100.
const YEAR_2100_MS: &str = "4102444800000";

fn is_segment(file: &Path) -> bool {
    file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("segment-"))
}

/// Copies a directory recursively, and calls `on_file` on each copied file.
fn copy(from: &Path, to: &Path, on_file: &impl Fn(&Path)) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let to = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy(&path, &to, on_file);
        } else {
            fs::copy(&path, &to).expect("a file");
            on_file(&to);
        }
    }
}

fn write(client: &mut Client, keys: std::ops::Range<usize>) {
    for number in keys {
        client.text(&["SET", &format!("key:{number}"), &format!("value {number}")]);
        client.text(&["INCR", "count"]);
    }
}

/// Returns a release's binary if the golden files are to be regenerated.
fn rewriter(release: Release) -> Option<PathBuf> {
    std::env::var_os("KONTIKI_REWRITE").and_then(|_| release.program())
}

fn rewrite_version_1(program: &Path) {
    let (_root, dir) = temp_dir();
    let data = dir.join("data");
    let first = Cluster::with_program(Command::new(program), 1, &data, &dir, 2);
    write(&mut first.client(0), 0..100);
    drop(first);
    let second = Cluster::with_program(Command::new(program), 1, &data, &dir, 2);
    second.cluster(0, &["move", "--slots", "0-1023", "--to", "2"]);
    let mut client = second.client(0);
    write(&mut client, 100..120);
    client.text(&["SET", "goes", "in 2100", "PXAT", YEAR_2100_MS]);
    client.text(&["DEL", "key:7"]);
    second.kill_all();
    save_golden(&data, "version-1");
}

/// Saves a cluster's directory as golden files, trimming the trailing zeros of its segments.
fn save_golden(data: &Path, name: &str) {
    let _ = fs::remove_dir_all(golden(name));
    copy(data, &golden(name), &|file| {
        if is_segment(file) {
            let bytes = fs::read(file).expect("a segment");
            let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            fs::write(file, &bytes[..end]).expect("a file");
        } else if file.to_string_lossy().contains("/spare-")
            || ["reserve", "startup-space"].iter().any(|ballast| file.ends_with(ballast))
        {
            fs::remove_file(file).expect("a file");
        }
    });
}

/// Copies a golden directory into `dir`, verifies it, and starts it.
fn open(name: &str, dir: &Path) -> Cluster {
    let data = dir.join("data");
    copy(&golden(name), &data, &|file| {
        if is_segment(file) {
            let file = File::options().read(true).write(true).open(file).expect("a segment");
            let mut length = [0; 8];
            file.read_exact_at(&mut length, LENGTH_OFFSET).expect("a header");
            file.set_len(u64::from_le_bytes(length)).expect("space");
        }
    });
    let verify = Command::new(kontiki()).arg("verify").arg(data.join("node-1")).output();
    let verify = verify.expect("run the command");
    assert!(verify.status.success(), "{}", String::from_utf8_lossy(&verify.stdout));
    Cluster::with_nodes(1, &data, dir, 2)
}

#[test]
fn opens_version_1_directory() {
    if let Some(program) = rewriter(Release::First) {
        rewrite_version_1(&program);
    }
    let (_root, dir) = temp_dir();
    let store = open("version-1", &dir);
    let mut client = store.client(0);
    for number in (0..120).filter(|number| *number != 7) {
        assert_eq!(client.text(&["GET", &format!("key:{number}")]), format!("value {number}"));
    }
    assert_eq!(client.run(&["GET", "key:7"]), Ok(None));
    assert_eq!(client.text(&["PEXPIRETIME", "goes"]), YEAR_2100_MS);
    assert_eq!(client.text(&["DBSIZE"]), "121");
    assert_eq!(client.text(&["INCR", "count"]), "121");
    let slots = store.cluster(0, &["slots"]);
    assert!(slots.contains("0-1023"), "{slots}");
}

/// Writes that are flushed to tables, followed by those that stay in the log.
const BEFORE_RESTART: [&str; 9] = [
    "SET text hello",
    "SET goes later PXAT 4102444800000",
    "RPUSH list a b",
    "SADD set 7",
    "HSET hash field value",
    "ZADD sorted 1.5 a",
    "XADD stream 1-1 field value",
    "PFADD distinct a b c",
    "ACL SETUSER app on >secret ~app:* +@all",
];
const AFTER_RESTART: [&str; 9] = [
    "RPUSH list c",
    "ZADD sorted -2 b",
    "XGROUP CREATE stream workers 0",
    "XREADGROUP GROUP workers me STREAMS stream >",
    "HSET large:hash 5 changed",
    "MSET a 1 b 2 c 3",
    "ACL SETUSER app ~hash",
    "SELECT 9",
    "HSET hash field other",
];

/// Writes collections that are stored in pages.
const LARGE: &str = "
    for at = 1, 600 do
        redis.call('HSET', 'large:hash', at, string.rep('v', 30))
        redis.call('ZADD', 'large:sorted', at, 'member' .. at)
        redis.call('RPUSH', 'large:list', string.rep('e', 30) .. at)
    end
    return 0";

/// The files of a release that has all data types.
struct Golden {
    name: &'static str,
    release: Release,
    /// Makes the writes that are specific to the release. `is_restarted` tells whether they stay in
    /// the log.
    write: fn(&mut Client, is_restarted: bool),
    check: fn(&mut Client),
}

impl Golden {
    fn backup(&self) -> PathBuf {
        golden(&format!("{}.backup", self.name))
    }
}

/// Has a key that only scripts of version 2 could write.
const VERSION_2: Golden = Golden {
    name: "version-2",
    release: Release::Second,
    write: |client, is_restarted| {
        if !is_restarted {
            client.text(&[
                "EVAL",
                "return redis.call('SET', string.rep('k', 62000), 'overlong')",
                "0",
            ]);
        }
    },
    check: |client| {
        assert!(client.text(&["KEYS", "kk*"]) == "k".repeat(62_000), "the overlong key");
        assert_eq!(client.text(&["DBSIZE"]), "15");
    },
};

/// Has the entries of coordinated transactions, in another database. `{d}` and `{b}` are in different
/// groups.
const VERSION_3: Golden = Golden {
    name: "version-3",
    release: Release::Third,
    write: |client, is_restarted| {
        let script = "redis.call('INCR', '{d}count') return redis.call('INCR', '{b}count')";
        client.text(&["COPY", "large:list", "{d}list", "DB", "4", "REPLACE"]);
        client.text(&["SELECT", "4"]);
        client.text(&["EVAL", script, "0"]);
        if is_restarted {
            client.text(&["SETRANGE", "{d}staged", "70000", "x"]);
            client.text(&["RENAME", "{d}staged", "{b}staged"]);
        }
        for write in ["MULTI", "LMOVE {d}list {b}list LEFT RIGHT", "INCR {d}count", "EXEC"] {
            line(client, write);
        }
        for write in ["RENAME {d}list {b}moved", "SWAPDB 4 5", "SWAPDB 5 4", "SELECT 0"] {
            line(client, write);
        }
    },
    check: |client| {
        for (read, expected) in [
            ("DBSIZE", "14"),
            ("SELECT 4", "OK"),
            ("DBSIZE", "5"),
            ("MGET {d}count {b}count", "4\n2"),
            ("LLEN {b}list", "2"),
            ("LLEN {b}moved", "599"),
            ("GETRANGE {b}staged 70000 -1", "x"),
            ("SELECT 0", "OK"),
        ] {
            assert_eq!(line(client, read), expected, "{read}");
        }
    },
};

/// Adds field deadlines, a run, a watch marker, a patched string, a logged message and later commands
/// to the data of version 3.
const VERSION_4: Golden = Golden {
    name: "version-4",
    release: Release::Fourth,
    write: |client, is_restarted| {
        (VERSION_3.write)(client, is_restarted);
        let field = if is_restarted { "2" } else { "1" };
        client.text(&["COPY", "large:hash", "fields:large", "DB", "6"]);
        client.text(&["SELECT", "6"]);
        client.text(&["HSETEX", "fields", "PXAT", YEAR_2100_MS, "FIELDS", "1", field, "value"]);
        client.text(&["HPEXPIREAT", "fields:large", YEAR_2100_MS, "FIELDS", "1", field]);
        let mut run = Vec::new();
        (0..3).for_each(|_| resp::encode(&["INCR", "run"], &mut run));
        client.try_pipeline(&run, 3).expect("the replies");
        client.text(&["EVAL", "return redis.call('PUBLISH', 'channel', 'message')", "0"]);
        client.text(&["SETRANGE", "patched", &format!("{field}0000"), "x"]);
        client.text(&["MSETEX", "2", "{d}goes", field, "{b}goes", field, "PXAT", YEAR_2100_MS]);
        client.text(&["XADD", "trimmed", "DELREF", "MAXLEN", "1", field, "field", "value"]);
        for write in ["WATCH absent", "MULTI", "INCR watched", "EXEC", "SELECT 0"] {
            line(client, write);
        }
    },
    check: |client| {
        (VERSION_3.check)(client);
        let deadlines = format!("{YEAR_2100_MS}\n{YEAR_2100_MS}");
        for (read, expected) in [
            ("SELECT 6", "OK"),
            ("DBSIZE", "8"),
            ("HPEXPIRETIME fields FIELDS 2 1 2", deadlines.as_str()),
            ("HPEXPIRETIME fields:large FIELDS 3 1 2 3", format!("{deadlines}\n-1").as_str()),
            ("MGET run watched {d}goes {b}goes", "6\n2\n2\n2"),
            ("PEXPIRETIME {b}goes", YEAR_2100_MS),
            ("BITCOUNT patched", "8"),
            ("GETRANGE patched 20000 -1", "x"),
            ("XRANGE trimmed - +", "2-0\nfield\nvalue"),
            ("SELECT 0", "OK"),
        ] {
            assert_eq!(line(client, read), expected, "{read}");
        }
    },
};

/// Adds flushed keys and scripts, a renamed collection, a consumer's active time and a script's numbers
/// to the data of version 4.
const VERSION_5: Golden = Golden {
    name: "version-5",
    release: Release::Fifth,
    write: |client, is_restarted| {
        (VERSION_4.write)(client, is_restarted);
        let round = if is_restarted { "2" } else { "1" };
        client.text(&["SCRIPT", "LOAD", &format!("return {round}")]);
        for write in [
            "SCRIPT FLUSH".to_owned(),
            "COPY large:sorted flushed DB 7".to_owned(),
            "COPY large:sorted {z}new DB 8".to_owned(),
            "SELECT 7".to_owned(),
            format!("MSET {{d}}flushed {round} {{b}}flushed {round}"),
            "FLUSHDB".to_owned(),
            format!("SET kept {round}"),
            "SELECT 8".to_owned(),
            "RENAME {z}new {z}board".to_owned(),
            "ZREMRANGEBYRANK {z}board 0 9".to_owned(),
            format!("XADD jobs {round} field value"),
            format!("XGROUP CREATE jobs group{round} 0"),
            format!("XREADGROUP GROUP group{round} me STREAMS jobs >"),
        ] {
            line(client, &write);
        }
        client.text(&["EVAL", "redis.call('RPUSH', KEYS[1], 19.99) return 0", "1", "prices"]);
        client.text(&["SELECT", "0"]);
    },
    check: |client| {
        (VERSION_4.check)(client);
        for (read, expected) in [
            ("SELECT 7", "OK"),
            ("KEYS *", "kept"),
            ("GET kept", "2"),
            ("SELECT 8", "OK"),
            ("DBSIZE", "3"),
            ("ZCARD {z}board", "590"),
            ("ZRANGE {z}board 0 0", "member11"),
            ("XPENDING jobs group1", "1\n1-0\n1-0\nme\n1"),
            ("XPENDING jobs group2", "2\n1-0\n2-0\nme\n2"),
            ("LRANGE prices 0 -1", "19.99\n19.99"),
            ("SELECT 0", "OK"),
        ] {
            assert_eq!(line(client, read), expected, "{read}");
        }
    },
};

/// Adds a write that spans entries, a string beyond 8 MiB and a slot's name index to the data of version 5.
const VERSION_6: Golden = Golden {
    name: "version-6",
    release: Release::Sixth,
    write: |client, is_restarted| {
        (VERSION_5.write)(client, is_restarted);
        let round = if is_restarted { "2" } else { "1" };
        client.text(&["SELECT", "10"]);
        // After the restart, this exceeds `entry-bytes-max`.
        client.text(&["SET", &format!("spanning:{round}"), &round.repeat(150_000)]);
        if is_restarted {
            // A table would hold all of its bytes, so it stays in the log.
            assert_eq!(client.text(&["SETRANGE", "grown", "9000000", "x"]), "9000001");
            client.text(&["DEL", "grown"]);
        }
        for database in ["11", "12"] {
            client.text(&["SELECT", database]);
            client.text(&["MSET", &format!("{{slot}}a{round}"), "a", "{slot}b", round]);
        }
        for write in ["SELECT 11", "FLUSHDB", "SET {slot}kept 1", "SELECT 0"] {
            line(client, write);
        }
    },
    check: |client| {
        (VERSION_5.check)(client);
        for (read, expected) in [
            ("SELECT 10", "OK"),
            ("DBSIZE", "2"),
            ("GETRANGE spanning:1 149998 -1", "11"),
            ("GETRANGE spanning:2 149998 -1", "22"),
            ("SELECT 11", "OK"),
            ("KEYS *", "{slot}kept"),
            ("SELECT 12", "OK"),
            ("DBSIZE", "3"),
            ("MGET {slot}a1 {slot}a2 {slot}b", "a\na\n2"),
            ("SELECT 0", "OK"),
        ] {
            assert_eq!(line(client, read), expected, "{read}");
        }
    },
};

const LIBRARY: &str = "#!lua name=golden\n\
    redis.register_function('read', function(keys) return redis.call('GET', keys[1]) end)";

/// Reads and their expected replies, with one line per element.
const EXPECTED: [(&str, &str); 21] = [
    ("GET text", "hello"),
    ("PEXPIRETIME goes", YEAR_2100_MS),
    ("LRANGE list 0 -1", "a\nb\nc"),
    ("SMEMBERS set", "7"),
    ("ZRANGE sorted 0 -1 WITHSCORES", "b\n-2\na\n1.5"),
    ("XRANGE stream - +", "1-1\nfield\nvalue"),
    ("XPENDING stream workers", "1\n1-1\n1-1\nme\n1"),
    ("PFCOUNT distinct", "3"),
    ("MGET a b c", "1\n2\n3"),
    ("HLEN large:hash", "600"),
    ("HGET large:hash 5", "changed"),
    ("ZRANK large:sorted member600", "599"),
    ("LLEN large:list", "600"),
    ("LINDEX large:list 300", "eeeeeeeeeeeeeeeeeeeeeeeeeeeeee301"),
    ("FCALL read 1 text", "hello"),
    ("SELECT 9", "OK"),
    ("DBSIZE", "1"),
    ("HGET hash field", "other"),
    ("SELECT 0", "OK"),
    ("AUTH app secret", "OK"),
    ("HGET hash field", "value"),
];

fn line(client: &mut Client, line: &str) -> String {
    let reply = client.run(&line.split(' ').collect::<Vec<_>>());
    reply.unwrap_or_else(|error| panic!("{line}: {error}")).unwrap_or_default()
}

fn assert_succeeds(command: &mut Command) {
    let output = command.output().expect("run the command");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn rewrite(files: &Golden, program: &Path) {
    let (_root, dir) = temp_dir();
    let data = dir.join("data");
    let first = Cluster::with_program(Command::new(program), 1, &data, &dir, 2);
    let mut client = first.client(0);
    BEFORE_RESTART.iter().for_each(|write| drop(line(&mut client, write)));
    client.text(&["EVAL", LARGE, "0"]);
    client.text(&["FUNCTION", "LOAD", LIBRARY]);
    (files.write)(&mut client, false);
    // A group flushes its tables soon after it has deleted the keys of migrated slots.
    first.cluster(0, &["move", "--slots", "4096-8191", "--to", "2"]);
    first.cluster(0, &["move", "--slots", "12288-16383", "--to", "1"]);
    until("the tables of both groups", || {
        thread::sleep(Duration::from_millis(100));
        let groups = fs::read_dir(data.join("node-1/state")).ok()?.flatten();
        (groups.filter(|group| group.path().join("current").exists()).count() >= 2).then_some(())
    });
    drop(first);
    // A transaction is staged in chunks of half an entry.
    let mut command = Command::new(program);
    command.env("KONTIKI_ENTRY_BYTES_MAX", "128KiB");
    let second = Cluster::with_program(command, 1, &data, &dir, 2);
    second.cluster(0, &["move", "--slots", "0-1023", "--to", "2"]);
    let mut client = second.client(0);
    (files.write)(&mut client, true);
    AFTER_RESTART.iter().for_each(|write| drop(line(&mut client, write)));
    let backup = ["backup", "--force", "--addr", &second.nodes[0].grpc];
    // The audit log records the path, which should not name the checkout.
    assert_succeeds(Command::new(program).args(backup).arg("store.backup").current_dir(&dir));
    fs::copy(dir.join("store.backup"), files.backup()).expect("a backup");
    check(files, &second);
    second.kill_all();
    save_golden(&data, files.name);
}

fn check(files: &Golden, store: &Cluster) {
    let mut client = store.client(0);
    (files.check)(&mut client);
    for (read, expected) in EXPECTED {
        assert_eq!(line(&mut client, read), expected, "{read}");
    }
    let error = client.run(&["GET", "text"]).expect_err("not a key of the user");
    assert!(error.starts_with("NOPERM"), "{error}");
}

/// Restores a backup into a new store with a different number of groups.
fn check_restored(files: &Golden, backup: &Path) {
    let (_root, dir) = temp_dir();
    let store = Cluster::with_nodes(1, &dir.join("data"), &dir, 3);
    assert_succeeds(
        Command::new(kontiki()).args(["restore", "--addr", &store.nodes[0].grpc]).arg(backup),
    );
    check(files, &store);
}

fn check_directory_and_backup(files: &Golden) {
    if let Some(program) = rewriter(files.release) {
        rewrite(files, &program);
    }
    let (_root, dir) = temp_dir();
    let store = open(files.name, &dir);
    check(files, &store);
    let slots = store.cluster(0, &["slots"]);
    assert!(slots.contains("0-1023"), "{slots}");
    for name in ["log", "state"] {
        let mode = dir.join("data/node-1").join(name).metadata().expect("a directory").mode();
        assert_eq!(mode & 0o007, 0, "{name} is world-readable");
    }
    check_restored(files, &files.backup());

    // A new backup of the old store must also keep the keys, the users and the functions.
    let backup = dir.join("store.backup");
    assert_succeeds(
        Command::new(kontiki()).args(["backup", "--addr", &store.nodes[0].grpc]).arg(&backup),
    );
    check_restored(files, &backup);
}

#[test]
fn opens_version_2_directory_and_backup() {
    check_directory_and_backup(&VERSION_2);
}

#[test]
fn opens_version_3_directory_and_backup() {
    check_directory_and_backup(&VERSION_3);
}

#[test]
fn opens_version_4_directory_and_backup() {
    check_directory_and_backup(&VERSION_4);
}

#[test]
fn opens_version_5_directory_and_backup() {
    check_directory_and_backup(&VERSION_5);
}

#[test]
fn opens_version_6_directory_and_backup() {
    check_directory_and_backup(&VERSION_6);
}
