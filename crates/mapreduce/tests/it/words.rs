//! Tests of `wc` and `indexer` on the fixture, against an independent implementation
//! (`bench/mr/words.py`).

use kontiki_mapreduce::apps::{Indexer, WordCount};
use kontiki_mapreduce::task::Compiled;

use super::{FIXTURE, folder_with, run_tasks, sequential, sorted, tasks};

const COUNTS: &[u8] = include_bytes!("fixture-wc.txt");
const INDEX: &[u8] = include_bytes!("fixture-index.txt");

fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn fixture_matches_reference_implementation() {
    let (dir, files) = folder_with(FIXTURE);
    let (outputs, _) = run_tasks(&Compiled(WordCount), &tasks(&files, 1 << 20), 10);
    assert_eq!(shown(&sorted(&outputs)), shown(COUNTS));
    let actual = sequential(&Compiled(WordCount), &files);
    assert_eq!(shown(&sorted(&[actual])), shown(COUNTS));
    // The index names the file by its input path.
    let input_path = dir.path().join("in.txt").to_str().unwrap().to_owned();
    let expected = shown(INDEX).replace("fixture.txt", &input_path);
    let (outputs, _) = run_tasks(&Compiled(Indexer), &tasks(&files, 1 << 20), 10);
    assert_eq!(shown(&sorted(&outputs)), expected);
    let actual = sequential(&Compiled(Indexer), &files);
    assert_eq!(shown(&sorted(&[actual])), expected);
}

#[test]
fn words_are_hash_partitioned() {
    let (_dir, files) = folder_with(b"alpha beta gamma delta epsilon zeta eta theta iota kappa");
    let (outputs, _) = run_tasks(&Compiled(WordCount), &tasks(&files, 1 << 20), 10);
    // The partition is the word's FNV-1a hash without its sign bit, modulo 10.
    for (reduce, output) in outputs.iter().enumerate() {
        let text = shown(output);
        for line in text.lines() {
            let word = line.split(' ').next().unwrap();
            let hash = word.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
                (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
            });
            assert_eq!((hash & 0x7fff_ffff) as usize % 10, reduce, "{word}");
        }
    }
}
