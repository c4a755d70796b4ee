//! A full disk: deletions and restarts still succeed, and writes resume once there is space.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_testkit::skip::report_skip;

use crate::support::{Client, Cluster, temp_dir, until};

/// Small enough to fill quickly. The node reserves a sixteenth for deletions, which is enough for
/// this test's deletions and the resulting state.
const DISK: &str = "size=640m";
const VALUE_BYTES: usize = 256 << 10;
const DELETIONS: usize = 500;

/// A small tmpfs, unmounted on drop.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts the file system, which requires root.
    fn mount(path: &Path) -> Option<Self> {
        fs::create_dir(path).expect("a directory");
        let mut mount = Command::new("mount");
        let mounted = mount.args(["-t", "tmpfs", "-o", DISK, "tmpfs"]).arg(path).output();
        mounted.is_ok_and(|output| output.status.success()).then(|| Self(path.to_path_buf()))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, since an exiting process may still be using it.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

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
    let Some(disk) = SmallDisk::mount(&dir.join("disk")) else {
        report_skip("a small disk can be mounted only by root");
        return;
    };
    let data = disk.0.join("data");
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
    let mut filler = File::create(disk.0.join("other")).expect("a file");
    while filler.write_all(&[1; 1 << 12]).is_ok() {}
    drop(filler);
    let cluster = Cluster::with_nodes(1, &data, &dir, 1);
    let mut client = cluster.client(0);
    assert_eq!(client.text(&["DBSIZE"]), values.saturating_sub(DELETIONS).to_string());
    client.text(&["FLUSHALL"]);
    fs::remove_file(disk.0.join("other")).expect("it is there");
    until("a write", || client.run(&["SET", "key", "value"]).ok());
    assert_eq!(client.text(&["GET", "key"]), "value");
}
