//! Tests of `wc` and `indexer` on the fixture, against an independent implementation
//! (`bench/mr/words.py`).

use kontiki_mapreduce::apps::{Indexer, WordCount};
use kontiki_mapreduce::task::Compiled;

use super::{FIXTURE, input_file, run_tasks, sequential, sorted, tasks};

const COUNTS: &[u8] = include_bytes!("fixture-wc.txt");
const INDEX: &[u8] = include_bytes!("fixture-index.txt");

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn fixture_matches_reference_implementation() {
    let (dir, files) = input_file(FIXTURE);
    let (outputs, _) = run_tasks(&Compiled(WordCount), &tasks(&files, 1 << 20), 10);
    assert_eq!(lossy(&sorted(&outputs)), lossy(COUNTS));
    let actual = sequential(&Compiled(WordCount), &files);
    assert_eq!(lossy(&sorted(&[actual])), lossy(COUNTS));
    // The index names the file by its input path.
    let input_path = dir.path().join("in.txt").to_str().unwrap().to_owned();
    let expected = lossy(INDEX).replace("fixture.txt", &input_path);
    let (outputs, _) = run_tasks(&Compiled(Indexer), &tasks(&files, 1 << 20), 10);
    assert_eq!(lossy(&sorted(&outputs)), expected);
    let actual = sequential(&Compiled(Indexer), &files);
    assert_eq!(lossy(&sorted(&[actual])), expected);
}

#[test]
fn words_are_hash_partitioned() {
    let (_dir, files) = input_file(b"alpha beta gamma delta epsilon zeta eta theta iota kappa");
    let (outputs, _) = run_tasks(&Compiled(WordCount), &tasks(&files, 1 << 20), 10);
    // The partition is the word's FNV-1a hash without its sign bit, modulo 10.
    for (reduce, output) in outputs.iter().enumerate() {
        let text = lossy(output);
        for line in text.lines() {
            let word = line.split(' ').next().unwrap();
            let hash = word.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
                (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
            });
            assert_eq!((hash & 0x7fff_ffff) as usize % 10, reduce, "{word}");
        }
    }
}
