//! Damage to the end of a single node's log. No peer has the writes, so the node must either have
//! them or refuse to start.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use kontiki_testkit::process::Process;

use crate::support::{Nodes, TIMEOUT, kontiki, run};

const VALUE: &str = "the last acknowledged value";

/// Writes a value in each of two runs of a node, killing it at once, and returns the newest segment.
fn write_and_kill(nodes: &mut Nodes) -> PathBuf {
    for value in ["an old value", VALUE] {
        nodes.start(1, 1, &[]);
        nodes.await_ready();
        nodes.client(1).text(&["SET", "key", value]);
        nodes.kill(1);
    }
    let files = fs::read_dir(nodes.data(1).join("log")).expect("a log").flatten();
    let segments = files.filter(|file| file.file_name().to_string_lossy().starts_with("segment-"));
    segments.map(|file| file.path()).max().expect("a segment")
}

fn assert_refused(nodes: &Nodes, segment: &str) {
    let mut verify = Command::new(kontiki());
    let (is_sound, report) = run(verify.arg("verify").arg(nodes.data(1))).expect("a binary");
    assert!(!is_sound && report.contains(segment), "{report}");
    let mut node = Process::start(nodes.command(1, 1, &[]), &nodes.dir.join("refused"));
    let (status, error) = (node.wait(TIMEOUT), node.stderr());
    assert!(!status.success() && error.contains(segment), "{error}");
    assert!(error.contains("restore a backup"), "{error}");
}

#[test]
fn lost_newest_segment_is_refused() {
    let mut nodes = Nodes::new();
    let (segment, elsewhere) = (write_and_kill(&mut nodes), nodes.dir.join("segment"));
    fs::rename(&segment, &elsewhere).expect("a segment");
    assert_refused(&nodes, &segment.file_name().expect("a name").to_string_lossy());
    // The refusal has changed nothing.
    fs::rename(&elsewhere, &segment).expect("a segment");
    nodes.start(1, 1, &[]);
    nodes.await_ready();
    assert_eq!(nodes.client(1).text(&["GET", "key"]), VALUE);
}

#[test]
fn flipped_bit_in_the_last_write_is_refused() {
    let mut nodes = Nodes::new();
    let segment = write_and_kill(&mut nodes);
    let mut bytes = fs::read(&segment).expect("a segment");
    let at = bytes.windows(VALUE.len()).position(|it| it == VALUE.as_bytes()).expect("the value");
    bytes[at] ^= 1;
    // The seal may have been written before the kill. The refusal must not depend on it.
    let seal = bytes[at..].windows(4).take(4096).position(|it| it == b"KFRM");
    seal.into_iter().for_each(|offset| bytes[at + offset..].fill(0));
    fs::write(&segment, bytes).expect("a segment");
    assert_refused(&nodes, &segment.file_name().expect("a name").to_string_lossy());
}

#[test]
fn lost_log_directory_is_refused() {
    let mut nodes = Nodes::new();
    write_and_kill(&mut nodes);
    fs::remove_dir_all(nodes.data(1).join("log")).expect("a log");
    assert_refused(&nodes, "is missing");
}

#[test]
fn lost_identity_is_not_replaced() {
    let mut nodes = Nodes::new();
    write_and_kill(&mut nodes);
    let identity = nodes.data(1).join("node");
    fs::remove_file(&identity).expect("a file");
    let mut node = Process::start(nodes.command(1, 1, &[]), &nodes.dir.join("refused"));
    let (status, error) = (node.wait(TIMEOUT), node.stderr());
    assert!(!status.success() && error.contains("identity is lost"), "{error}");
    assert!(!identity.exists());
}
