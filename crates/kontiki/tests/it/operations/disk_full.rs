//! A full disk: deletions and restarts still succeed, and writes resume once there is space.

use std::fs::{self, File};
use std::io::Write;

use kontiki_testkit::root::Mount;

use crate::support::{Client, Cluster, temp_dir, until};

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
