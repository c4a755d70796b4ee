//! On-disk compatibility: the current version must open files written by earlier releases, without
//! losing data.
//!
//! `tests/golden/version-N` is the data directory of a single node of cluster version N, with the stored
//! forms that the version introduced. Each was killed while idle, after slot migrations, with some writes
//! in tables and some only in the log. All but the first have a `.backup` of the same data.
//! [`super::busy_clusters`] has clusters that were killed under load.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{Client, Cluster, golden, kontiki, temp_dir};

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

/// The files of a release that has all data types.
struct Golden {
    name: &'static str,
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
    check: |client| {
        assert!(client.text(&["KEYS", "kk*"]) == "k".repeat(62_000), "the overlong key");
        assert_eq!(client.text(&["DBSIZE"]), "15");
    },
};

/// Has the entries of coordinated transactions, in another database. `{d}` and `{b}` are in different
/// groups.
const VERSION_3: Golden = Golden {
    name: "version-3",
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
