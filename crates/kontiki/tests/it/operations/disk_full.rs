//! A full disk: deletions and restarts still succeed, and writes resume once there is space.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use kontiki_testkit::root::Mount;

use crate::support::{Client, Cluster, kontiki, temp_dir, until};

/// Small enough to fill quickly. The node reserves a sixteenth for deletions, which is enough for
/// this test's deletions and the resulting state.
const DISK_MIB: u64 = 640;
const VALUE_BYTES: usize = 256 << 10;
const DELETIONS: usize = 500;

/// Returns text that compresses poorly.
fn value(seed: u64) -> String {
    let mut state = seed | 1;
    let mut text = String::with_capacity(VALUE_BYTES + 16);
    while text.len() < VALUE_BYTES {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        text += &format!("{:016x}", state ^ (state >> 29));
    }
    text
}

/// Writes until the disk is full, and returns the number of values written.
fn fill(client: &mut Client) -> usize {
    for number in 0..4000 {
        match client.run(&["SET", &format!("key:{number}"), &value(number as u64)]) {
            Ok(_) => {}
            Err(error) => {
                assert!(error.starts_with("MISCONF"), "{error}");
                return number;
            }
        }
    }
    panic!("the disk is never full");
}

#[test]
#[ignore = "slow"]
fn full_disk_allows_deletes_and_restart() {
    let (_root, dir) = temp_dir();
    let Some(disk) = Mount::tmpfs(&dir.join("disk"), DISK_MIB) else { return };
    let data = disk.path().join("data");
    let cluster = Cluster::with_nodes(1, &data, &dir, 1);
    let mut client = cluster.client(0);
    let values = fill(&mut client);
    assert!(values > 20, "full after {values} values");
    for number in 0..DELETIONS {
        let deleted = client.text(&["DEL", &format!("key:{number}"), "no such key"]);
        assert_eq!(deleted, if number < values { "1" } else { "0" });
    }
    drop(client);
    cluster.kill_all();
    // The worst case: a compaction has spent the reserve, and another program takes what remains.
    let _ = fs::remove_file(data.join("node-1/spare-space"));
    let mut filler = File::create(disk.path().join("other")).expect("a file");
    while filler.write_all(&[1; 1 << 12]).is_ok() {}
    drop(filler);
    let cluster = Cluster::with_nodes(1, &data, &dir, 1);
    let mut client = cluster.client(0);
    assert_eq!(client.text(&["DBSIZE"]), values.saturating_sub(DELETIONS).to_string());
    client.text(&["FLUSHALL"]);
    fs::remove_file(disk.path().join("other")).expect("it is there");
    until("a write", || client.run(&["SET", "key", "value"]).ok());
    assert_eq!(client.text(&["GET", "key"]), "value");
}

/// The values that [`check_frees_space`] deletes: 160 MiB, over three times the reserve.
const DOOMED_VALUES: usize = 640;
/// The values that it keeps. Their slots lie among those of the others.
const KEPT_VALUES: usize = 40;

/// Returns the size of the files under `path`, which may be deleted meanwhile.
fn dir_bytes(path: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => dir_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    fs::read_dir(path).into_iter().flatten().flatten().map(size).sum()
}

/// Stores values in database 1 with `store`, and lets another program fill the disk. After `delete`,
/// the node must free their space by itself, and keep database 0.
fn check_frees_space(
    groups: u32,
    store: impl Fn(&mut Client, &str, &str),
    delete: impl FnOnce(&mut Cluster, &mut Client),
) {
    let (_root, dir) = temp_dir();
    let Some(disk) = Mount::tmpfs(&dir.join("disk"), 800) else { return };
    let data = disk.path().join("data");
    let mut program = Command::new(kontiki());
    // With little memory, nearly all values are in tables.
    program.env("KONTIKI_MEMORY", "128MiB");
    let mut cluster = Cluster::with_program(program, 1, &data, &dir, groups);
    let (mut client, value) = (cluster.client(0), value(1));
    for number in 0..KEPT_VALUES {
        client.text(&["SET", &format!("kept:{number}"), &value]);
    }
    client.text(&["SELECT", "1"]);
    (0..DOOMED_VALUES).for_each(|number| store(&mut client, &format!("key:{number}"), &value));

    let mut filler = File::create(disk.path().join("other")).expect("a file");
    until("a full disk", || {
        // A compaction may free space at any time, so keep taking all but a little.
        while filler.write_all(value.as_bytes()).is_ok() {}
        let length = filler.metadata().expect("its size").len();
        filler.set_len(length.saturating_sub(8 << 20)).expect("truncating needs no space");
        filler.seek(SeekFrom::End(0)).expect("a seek");
        thread::sleep(Duration::from_millis(200));
        client.run(&["SET", "probe", "1"]).err().filter(|error| error.starts_with("MISCONF"))
    });
    delete(&mut cluster, &mut client);

    let (state, doomed_bytes) = (data.join("node-1/state"), (DOOMED_VALUES * VALUE_BYTES) as u64);
    until("reclamation", || (dir_bytes(&state) < doomed_bytes / 2).then_some(()));
    let mut client = cluster.client(0);
    until("a write", || client.run(&["SET", "probe", "1"]).ok());
    for number in 0..KEPT_VALUES {
        assert!(client.text(&["GET", &format!("kept:{number}")]) == value, "kept:{number}");
    }
}

fn set(client: &mut Client, key: &str, value: &str) {
    client.text(&["SET", key, value]);
}

fn flush_database(_: &mut Cluster, client: &mut Client) {
    client.text(&["FLUSHDB"]);
}

#[test]
#[ignore = "slow"]
fn flushdb_frees_more_than_the_reserve() {
    check_frees_space(1, set, flush_database);
}

#[test]
#[ignore = "nightly"]
fn nightly_flushdb_frees_space_in_several_groups_after_a_crash() {
    check_frees_space(3, set, |cluster, client| {
        flush_database(cluster, client);
        cluster.kill(0);
        cluster.restart(0).expect("a restart on a full disk");
    });
}

#[test]
#[ignore = "nightly"]
fn nightly_deleting_many_keys_frees_space() {
    check_frees_space(1, set, |_, client| {
        for number in 0..DOOMED_VALUES {
            assert_eq!(client.text(&["DEL", &format!("key:{number}")]), "1");
        }
    });
}

#[test]
#[ignore = "nightly"]
fn nightly_unlinking_a_large_key_frees_space() {
    let add_field = |client: &mut Client, field: &str, value: &str| {
        client.text(&["HSET", "large", field, value]);
    };
    check_frees_space(1, add_field, |_, client| assert_eq!(client.text(&["UNLINK", "large"]), "1"));
}

#[test]
#[ignore = "nightly"]
fn nightly_expiry_frees_space() {
    let set_expiring = |client: &mut Client, key: &str, value: &str| {
        client.text(&["SET", key, value, "EX", "45"]);
    };
    check_frees_space(1, set_expiring, |_, _| {});
}
