//! A full disk: deletions and restarts still succeed, and writes resume once there is space.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use kontiki_testkit::process::Process;
use kontiki_testkit::root::Mount;
use kontiki_testkit::skip::{report_skip, skipped};

use crate::support::{Client, Cluster, Nodes, await_probe, kontiki, temp_dir, until};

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

/// Writes at full speed until the disk is full, and returns the number of values written.
fn fill(client: &mut Client) -> usize {
    let value = value(1);
    for number in 0..4000 {
        match client.run(&["SET", &format!("key:{number}"), &value]) {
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

/// Leaves `free_mib` free, writes values until the disk is full, and deletes them all. The store must
/// then accept writes, as it did before with the same other files.
fn check_emptied_store_accepts_writes(nodes: usize, free_mib: u64, value_kib: usize) {
    let (_root, dir) = temp_dir();
    let Some(disk) = Mount::tmpfs(&dir.join("disk"), 1200) else { return };
    let cluster = Cluster::with_nodes(nodes, &disk.path().join("data"), &dir, 1);
    let reserve = |node| fs::metadata(cluster.directory(node).join("spare-space"));
    let is_allocated = |node| reserve(node).is_ok_and(|file| file.len() >= 64 << 20);
    until("the reserves", || (0..nodes).all(is_allocated).then_some(()));
    let other = File::create(disk.path().join("other")).expect("a file");
    let taken = (1200 << 20) - dir_bytes(disk.path()).min(1200 << 20) - (free_mib << 20);
    io::copy(&mut io::repeat(1).take(taken), &mut &other).expect("room");

    let (mut client, value) = (cluster.client(0), value(1).repeat(value_kib / 256));
    let mut keys = (0..).map(|number| format!("key:{number}"));
    until("a full disk", || {
        client.run(&["SET", &keys.next()?, &value]).err().filter(|it| it.starts_with("MISCONF"))
    });
    until("the deletion", || client.run(&["FLUSHALL"]).ok());
    until("a write", || client.run(&["SET", "key", "value"]).ok());
}

#[test]
#[ignore = "slow"]
fn emptied_store_accepts_writes() {
    check_emptied_store_accepts_writes(1, 130, 40 << 10);
    check_emptied_store_accepts_writes(1, 100, 256);
}

#[test]
#[ignore = "slow"]
fn emptied_followers_free_their_logs() {
    check_emptied_store_accepts_writes(3, 250, 10 << 10);
}

// So do ramfs and many FUSE file systems.
#[test]
#[ignore = "slow"]
fn file_system_that_reports_no_blocks_is_not_full() {
    let (_root, dir) = temp_dir();
    let Some(disk) = Mount::tmpfs(&dir.join("disk"), 0) else { return };
    let cluster = Cluster::with_nodes(3, &disk.path().join("data"), &dir, 1);
    let mut client = cluster.client(0);
    // That spans two checks of the free space, and a change of segments.
    for number in 0..25 {
        set(&mut client, &format!("key:{number}"), &value(1));
        thread::sleep(Duration::from_millis(100));
    }
    let metrics = await_probe(&cluster.nodes[0].http, "/metrics", 200, "kontiki_disk_full 0");
    assert!(!metrics.contains("kontiki_disk_free_bytes"), "an alert would take it for full");
}

// A hung file system would block the thread that serves all clients.
#[test]
#[ignore = "slow"]
fn event_loop_does_not_measure_the_disk() {
    let mut nodes = Nodes::new();
    nodes.start(1, 1, &[]);
    nodes.await_ready();
    // Without `-f`, this traces only the main thread, which runs the event loop.
    let (trace, pid) = (nodes.dir.join("trace"), nodes.process(1).id().to_string());
    let mut strace = Command::new("strace");
    strace.args(["-e", "trace=/statfs|epoll_p?wait", "-p", &pid, "-o"]).arg(&trace);
    let Ok(mut strace) = Process::spawn(strace.stderr(Stdio::null())) else {
        return skipped("strace is not installed");
    };
    let calls = || fs::read_to_string(&trace).unwrap_or_default();
    until("the tracer", || (calls().contains("epoll") || !strace.is_running()).then_some(()));
    if !strace.is_running() {
        return report_skip("strace may not attach to the node");
    }
    await_probe(&nodes.http(1), "/metrics", 200, "kontiki_disk_free_bytes");
    await_probe(&nodes.http(1), "/api/overview", 200, "disk_free_bytes");
    assert!(!calls().contains("statfs"), "{}", calls());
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
