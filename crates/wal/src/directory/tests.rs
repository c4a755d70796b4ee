use super::*;
use crate::disk::{Crash, SimDisk};

const PATH: &str = "/data/n1";

fn path() -> &'static Path {
    Path::new(PATH)
}

fn format() -> Format {
    Format { cluster: 0xc1, node: NodeId(1), incarnation: Incarnation(0xabc) }
}

fn formatted() -> SimDisk {
    let disk = SimDisk::new();
    Directory::format(&disk, path(), format()).unwrap();
    disk
}

fn open(disk: &SimDisk) -> Result<Directory<SimDisk>, DirectoryError> {
    Directory::open(disk.clone(), path(), Expected::default())
}

#[test]
fn formats_only_once() {
    let disk = SimDisk::new();
    assert!(matches!(open(&disk), Err(DirectoryError::NotFormatted(_))));
    Directory::format(&disk, path(), format()).unwrap();
    let again = Directory::format(&disk, path(), format());
    assert!(matches!(again, Err(DirectoryError::Formatted(_))));
    assert_eq!(Directory::identify(&disk, path()).unwrap(), format());
    assert_eq!(open(&disk).unwrap().identity(), &format());
}

#[test]
fn boot_counter_survives_power_loss() {
    let mut disk = formatted();
    for boot in 1..=5 {
        assert_eq!(open(&disk).unwrap().boots(), boot);
        disk = disk.crash(Crash::LoseAll);
    }
}

#[test]
fn metadata_update_is_atomic() {
    for operations in 0..12 {
        let disk = formatted();
        drop(open(&disk));
        disk.cut_power_after(operations);
        let opened = open(&disk);
        let opened = opened.is_ok();
        let disk = disk.crash(Crash::Seed(operations));
        let boots = open(&disk).unwrap().boots();
        assert!(boots == 3 || (boots == 2 && !opened), "{boots} boots");
    }
}

#[test]
fn rejects_other_node_or_cluster() {
    let disk = formatted();
    let node = Expected { node: Some(NodeId(2)), cluster: None };
    let error = Directory::open(disk.clone(), path(), node).err().unwrap();
    let message = error.to_string();
    assert_eq!(message.lines().next(), Some("/data/n1 belongs to node 1, not to node 2"));
    assert!(message.contains("\nhint: "), "{message}");
    let cluster = Expected { cluster: Some(0xc2), node: Some(NodeId(1)) };
    let error = Directory::open(disk, path(), cluster).err().unwrap();
    let text = "/data/n1 belongs to cluster 00000000000000c1, not to cluster 00000000000000c2";
    assert_eq!(error.to_string(), text);
}

#[test]
fn rejects_second_process() {
    let disk = formatted();
    let _directory = open(&disk).unwrap();
    assert!(matches!(open(&disk), Err(DirectoryError::Locked(_))));
}

#[test]
fn rejects_unknown_version() {
    let disk = formatted();
    small_file::write(&disk, path(), NAME, &["kontiki-directory 9".into()]).unwrap();
    let message = open(&disk).err().unwrap().to_string();
    let text = "/data/n1 has directory format version 9; this program reads versions up to";
    assert_eq!(message.lines().next(), Some(&*format!("{text} {}", ClusterVersion::NEWEST)));
}

#[test]
fn cluster_version_never_decreases() {
    let disk = formatted();
    let first_line = |disk: &SimDisk| {
        let text = String::from_utf8(disk.contents(&path().join(NAME)).unwrap()).unwrap();
        text.lines().next().unwrap().to_owned()
    };
    assert_eq!(first_line(&disk), "kontiki-directory 1");
    let mut directory = open(&disk).unwrap();
    assert_eq!(directory.cluster_version(), ClusterVersion::FIRST);
    directory.raise_cluster_version(ClusterVersion::NEWEST).unwrap();
    directory.raise_cluster_version(ClusterVersion::FIRST).unwrap();
    drop(directory);
    let disk = disk.crash(Crash::LoseAll);
    assert_eq!(first_line(&disk), format!("kontiki-directory {}", ClusterVersion::NEWEST));
    assert_eq!(open(&disk).unwrap().cluster_version(), ClusterVersion::NEWEST);
}

#[test]
fn detects_corrupt_metadata() {
    let disk = formatted();
    let file = path().join(NAME);
    let healthy = disk.contents(&file).unwrap();
    for at in 0..healthy.len() {
        let mut bytes = healthy.clone();
        bytes[at] ^= 0x10;
        disk.overwrite(&file, bytes);
        assert!(matches!(open(&disk), Err(DirectoryError::Damaged(_))), "offset {at}");
        disk.overwrite(&file, healthy[..at].to_vec());
        assert!(matches!(open(&disk), Err(DirectoryError::Damaged(_))), "cut at {at}");
    }
}

fn claims(directory: &mut Directory<SimDisk>, group: u32, replica: u64) -> bool {
    directory.use_initials(&[GroupId(group)], ReplicaId(replica)).unwrap() == [GroupId(group)]
}

#[test]
fn initial_configuration_is_used_once() {
    let disk = formatted();
    let members = |replica| vec![Member::new(NodeId(1), Incarnation(0xabc), ReplicaId(replica))];
    let mut directory = open(&disk).unwrap();
    assert!(!claims(&mut directory, 1, 1), "there is none");
    directory.set_initial(GroupId(1), members(1)).unwrap();
    directory.set_initial(GroupId(1), members(9)).unwrap();
    assert_eq!(directory.initial(GroupId(1)), Some(&members(1)[..]));
    assert!(claims(&mut directory, 1, 1));
    assert!(!claims(&mut directory, 1, 1));
    drop(directory);
    let disk = disk.crash(Crash::LoseAll);
    let mut directory = open(&disk).unwrap();
    assert_eq!(directory.initial(GroupId(1)), Some(&members(1)[..]));
    assert!(!claims(&mut directory, 1, 1));
}

#[test]
fn tombstone_survives_restart() {
    let disk = formatted();
    let mut directory = open(&disk).unwrap();
    directory.set_initial(GroupId(2), Vec::new()).unwrap();
    directory.set_removed(GroupId(2), ReplicaId(4)).unwrap();
    drop(directory);
    let disk = disk.crash(Crash::LoseAll);
    let mut directory = open(&disk).unwrap();
    assert!(directory.is_removed(GroupId(2), ReplicaId(4)));
    assert!(!directory.is_removed(GroupId(2), ReplicaId(5)));
    assert!(!claims(&mut directory, 2, 4));
    assert!(claims(&mut directory, 2, 5));
}

#[test]
fn notes_survive_restart() {
    let disk = formatted();
    let mut directory = open(&disk).unwrap();
    directory.set_note("peers", "1=127.0.0.1:7101 2=127.0.0.1:7102").unwrap();
    assert!(matches!(directory.set_note("a b", "x"), Err(DirectoryError::BadNote)));
    assert!(matches!(directory.set_note("a", "x\ny"), Err(DirectoryError::BadNote)));
    drop(directory);
    let directory = open(&disk.crash(Crash::LoseAll)).unwrap();
    assert_eq!(directory.note("peers"), Some("1=127.0.0.1:7101 2=127.0.0.1:7102"));
    assert_eq!(directory.note("other"), None);
}

#[test]
fn rejects_malformed_lines() {
    let good = open(&formatted()).unwrap().state.to_lines();
    assert!(NodeMetadata::parse(ClusterVersion::FIRST, &good[1..]).is_some());
    for line in [
        "",
        "x",
        "boots",
        "boots x",
        "initial 1",
        "initial 1 maybe",
        "initial 1 used 1:2",
        "initial 1 used 1:2:3:4",
        "removed 1",
        "removed 1 x",
        "note a",
        "later 1",
    ] {
        let mut lines = good[1..].to_vec();
        lines.push(line.to_owned());
        assert!(NodeMetadata::parse(ClusterVersion::FIRST, &lines).is_none(), "{line:?}");
    }
    assert!(NodeMetadata::parse(ClusterVersion::FIRST, &good[2..]).is_none(), "without a cluster");
}

// An operator may restart a node whose disk is full.
#[test]
fn works_on_full_disk() {
    const LARGE: u64 = 1 << 40;
    let disk = formatted();
    disk.set_capacity(LARGE);
    disk.set_capacity(LARGE - disk.free_space(path()).unwrap());
    assert_eq!(disk.free_space(path()).unwrap(), 0);
    for boots in 1..10 {
        let mut directory = open(&disk).unwrap_or_else(|error| panic!("boot {boots}: {error}"));
        assert_eq!(directory.boots(), boots);
        directory.set_note("boots", &boots.to_string()).unwrap();
        assert_eq!(directory.note("boots"), Some(&*boots.to_string()));
    }
}
