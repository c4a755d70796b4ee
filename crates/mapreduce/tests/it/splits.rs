//! Tests that output does not depend on split boundaries.

use kontiki_mapreduce::apps::{Grep, Indexer, Sort, WordCount};
use kontiki_mapreduce::input::{InputFile, MapTask, Part};
use kontiki_mapreduce::task::{Compiled, Program};

use super::{FIXTURE, input_file, run_tasks, sequential, sorted, tasks};

/// Splits a file into two tasks at offset `offset`.
fn split_at(file: &InputFile, offset: u64) -> Vec<MapTask> {
    let part = |start, end| Part {
        keys: None,
        file: 0,
        name: file.name.clone(),
        codec: file.codec,
        file_bytes: file.bytes,
        start,
        end,
    };
    vec![
        MapTask { number: 0, parts: vec![part(0, offset)] },
        MapTask { number: 1, parts: vec![part(offset, file.bytes)] },
    ]
}

fn check(program: &dyn Program, maps: &[MapTask], expected: &[u8], case: &str) {
    let (outputs, summary) = run_tasks(program, maps, 1);
    assert!(sorted(&outputs) == expected, "{case}");
    assert_eq!(summary.map_counts.started, maps.len() as u64, "{case}");
}

#[test]
fn split_at_any_byte_gives_same_output() {
    let (_dir, files) = input_file(FIXTURE);
    let mut bytes = FIXTURE.to_vec();
    bytes
        .iter_mut()
        .filter(|byte| **byte == b'?')
        .zip([0, 0xff, 0xc3].repeat(9))
        .for_each(|(byte, raw)| *byte = raw);
    let (_raw_dir, raw_files) = input_file(&bytes);
    let count = Compiled(WordCount);
    let sort = Compiled(Sort::new(Vec::new()));
    let expected_count = sorted(&[sequential(&count, &files)]);
    let expected_sort = sorted(&[sequential(&sort, &raw_files)]);
    for offset in 0..=FIXTURE.len() as u64 {
        let maps = split_at(&files[0], offset);
        check(&count, &maps, &expected_count, &format!("words, cut at {offset}"));
        // Every output file is synced, so save time by sorting for only every third boundary.
        if offset % 3 == 0 {
            check(
                &sort,
                &split_at(&raw_files[0], offset),
                &expected_sort,
                &format!("lines, cut at {offset}"),
            );
        }
    }
}

#[test]
fn any_split_size_gives_same_output() {
    let (_dir, files) = input_file(FIXTURE);
    let index = Compiled(Indexer);
    let expected = sorted(&[sequential(&index, &files)]);
    for split_bytes in (1..64).chain((64..=FIXTURE.len() as u64).step_by(31)) {
        let maps = tasks(&files, split_bytes);
        check(&index, &maps, &expected, &format!("index, splits of {split_bytes}"));
    }
}

#[test]
fn grep_keeps_input_order_for_any_split() {
    let text: String = (0..300).map(|n| format!("line {n} {}\n", ["yes", "no"][n % 2])).collect();
    let (_dir, files) = input_file(text.as_bytes());
    let expected: String =
        text.lines().filter(|line| line.contains("yes")).map(|line| format!("{line}\n")).collect();
    for split_bytes in [7, 100, 1001, 1 << 20] {
        let maps = tasks(&files, split_bytes);
        let grep = Compiled(Grep::new(b"yes", maps.len() as u32));
        let (outputs, _) = run_tasks(&grep, &maps, 4);
        assert_eq!(String::from_utf8(outputs.concat()).unwrap(), expected, "{split_bytes}");
    }
}
