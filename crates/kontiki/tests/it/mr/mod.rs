//! MapReduce on real processes, with kills, suspensions and data corruption.

mod cancellation;
mod chains;
mod corruption;
mod each;
mod failover;
mod faulty_workers;
mod foreign_data;
mod hadoop;
mod input_formats;
mod inputs;
mod kills;
mod labs;
mod machines;
mod names;
mod observability;
mod old_releases;
mod own_job;
mod ownership;
#[cfg(feature = "s3")]
mod s3;
mod shuffle;
mod slow_workers;
mod slowdown;
mod store;
mod store_rows;
mod streaming;
mod support;
mod tables;
mod words;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::Path;

use kontiki_testkit::wait::until;

use crate::support::{figure, kontiki, scaled};

/// Returns an unseeded random number below `end`. These tests kill real processes, so runs are not
/// reproducible anyway.
fn random(end: u64) -> u64 {
    let mut hasher = RandomState::new().build_hasher();
    hasher.write_u64(end);
    hasher.finish() % end.max(1)
}

/// Returns the lines of all `mr-out-*` files in a directory, sorted in byte order.
fn merged_output(output: &Path) -> Vec<u8> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(output).expect("the output directory") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with("mr-out-") {
            all.extend(std::fs::read(&path).expect("an output"));
        }
    }
    sorted(&all)
}

fn sorted(text: &[u8]) -> Vec<u8> {
    let mut lines: Vec<&[u8]> = text.split_inclusive(|byte| *byte == b'\n').collect();
    lines.sort_unstable();
    lines.concat()
}

/// Asserts that the directory contains only complete output files.
fn assert_no_partial_output(output: &Path) {
    let names: BTreeSet<String> = std::fs::read_dir(output)
        .expect("the output directory")
        .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
        .collect();
    let is_expected = |name: &String| name.starts_with("mr-out-") || name == ".output.json";
    assert!(names.iter().all(is_expected), "{names:?}");
}
