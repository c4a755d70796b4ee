//! Merge tests, with a full sort as the oracle.

use std::path::PathBuf;

use proptest::prelude::*;

use super::*;
use crate::shuffle::{LocalFetch, ShuffleWriter};
use crate::task::NoMonitor;

type Pair = (Vec<u8>, Vec<u8>);

/// Writes each run as the output of a separate map task.
fn write_runs(dir: &Path, runs: &[Vec<Pair>]) -> (LocalFetch, Vec<Bucket>) {
    let paths: Vec<PathBuf> = (0..runs.len()).map(|map| dir.join(format!("map-{map}"))).collect();
    for (map, run) in runs.iter().enumerate() {
        let identity = FileIdentity { job: 1, map: map as u32, attempt: 1, buckets: 1 };
        let mut writer = ShuffleWriter::create(&paths[map], identity).unwrap();
        for (key, value) in run {
            writer.push(0, key, value).unwrap();
        }
        writer.end_run().unwrap();
        writer.finish().unwrap();
    }
    let fetch = LocalFetch::new(paths);
    let buckets = (0..runs.len()).map(|map| fetch.bucket(map as u32, 0).unwrap()).collect();
    (fetch, buckets)
}

/// Returns the merged pairs and the number of bytes written to scratch files.
fn merge_runs(runs: &[Vec<Pair>], memory_bytes: u64) -> (Vec<Pair>, u64) {
    let dir = tempfile::tempdir().unwrap();
    let (fetch, buckets) = write_runs(dir.path(), runs);
    let context = MergeContext {
        fetch: &fetch,
        dir: dir.path(),
        name: "test",
        memory_bytes,
        monitor: &NoMonitor,
    };
    let sorted = SortedRuns::prepare(&buckets, context).unwrap();
    let mut merge = sorted.merge().unwrap();
    let mut pairs = Vec::new();
    while let Some((key, value)) = merge.current() {
        pairs.push((key.to_vec(), value.to_vec()));
        merge.advance().unwrap();
    }
    drop(merge);
    let scratch_bytes = sorted.scratch_bytes;
    drop(sorted);
    let leftovers: Vec<String> = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| !name.starts_with("map-"))
        .collect();
    assert_eq!(leftovers, Vec::<String>::new(), "scratch files are left");
    (pairs, scratch_bytes)
}

/// Returns the concatenated runs, stably sorted by key.
fn expected(runs: &[Vec<Pair>]) -> Vec<Pair> {
    let mut pairs: Vec<Pair> = runs.concat();
    pairs.sort_by(|a, b| a.0.cmp(&b.0));
    pairs
}

fn add_values(runs: Vec<Vec<Vec<u8>>>) -> Vec<Vec<Pair>> {
    let mut number = 0_u32;
    let mut value = || {
        number += 1;
        number.to_be_bytes().to_vec()
    };
    let with_values = |mut keys: Vec<Vec<u8>>| {
        keys.sort();
        keys.into_iter().map(|key| (key, value())).collect()
    };
    runs.into_iter().map(with_values).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn merge_is_sorted_and_stable(
        keys in prop::collection::vec(
            prop::collection::vec(prop::collection::vec(0_u8..3, 0..12), 0..30),
            0..20,
        ),
        memory_bytes in prop::sample::select(vec![1_u64, 500, 3000, 1 << 20]),
    ) {
        let runs = add_values(keys);
        prop_assert_eq!(merge_runs(&runs, memory_bytes).0, expected(&runs));
    }
}

#[test]
fn merges_many_runs_in_passes() {
    let keys = (0..3000_u32).map(|run| {
        (0..20)
            .map(move |n: u32| (run.wrapping_mul(2_654_435_761) ^ (n << 27)).to_be_bytes().to_vec())
    });
    let runs = add_values(keys.map(Iterator::collect).collect());
    let (pairs, scratch_bytes) = merge_runs(&runs, 60_000);
    assert!(pairs == expected(&runs));
    assert!(scratch_bytes > 0);
    assert_eq!(merge_runs(&runs, 1 << 30).1, 0);
}

#[test]
fn intermediate_pass_is_minimal() {
    // Each run needs a little over 200 bytes, so four of the five fit.
    let runs: Vec<Vec<Pair>> = (0..5).map(|run| vec![(vec![run; 100], vec![run; 100])]).collect();
    let single_run_bytes = merge_runs(&runs[..1], 1).1;
    assert_eq!(single_run_bytes, 0);
    let (pairs, scratch_bytes) = merge_runs(&runs, 1000);
    assert!(pairs == expected(&runs));
    assert!(scratch_bytes > 0 && scratch_bytes < 1000, "{scratch_bytes}");
}
