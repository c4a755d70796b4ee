//! Splitting of input files into map tasks.

use super::BatchReader;
use crate::error::TaskError;
use crate::input_plan::{Codec, InputFile, MapTask, Part};

/// The default split size in bytes.
pub const SPLIT_BYTES: u64 = 64 << 20;

/// The task count above which small files are grouped. Below it, each file gets its own task, so
/// that a few small files are still mapped in parallel.
const TASKS_UNPACKED_MAX: usize = 256;

/// Splits files into tasks of about `split_bytes` (at least 1), in input order.
pub fn plan(files: &[InputFile], split_bytes: u64) -> Vec<MapTask> {
    let split_bytes = split_bytes.max(1);
    let mut parts = Vec::new();
    for (number, file) in files.iter().enumerate() {
        split_file(number as u32, file, split_bytes, &mut parts);
    }
    let packed = if parts.len() <= TASKS_UNPACKED_MAX {
        parts.into_iter().map(|part| vec![part]).collect()
    } else {
        pack(parts, split_bytes)
    };
    let numbered = packed.into_iter().enumerate();
    numbered.map(|(number, parts)| MapTask { number: number as u32, parts }).collect()
}

/// Splits files into tasks of `lines` lines each, like Hadoop's `NLineInputFormat`. A file that is
/// not splittable makes one task.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn plan_lines(files: &[InputFile], lines: usize) -> Result<Vec<MapTask>, TaskError> {
    let mut parts = Vec::new();
    for (number, file) in files.iter().enumerate().filter(|(_, file)| file.bytes > 0) {
        let mut whole = Vec::new();
        split_file(number as u32, file, u64::MAX / 2, &mut whole);
        let Some(whole) = whole.pop() else { continue };
        let mut start = 0;
        if file.codec == Codec::Plain && file.keys.is_none() {
            let mut reader = BatchReader::open(&whole, 0, 1 << 30)?;
            let mut count = 0;
            while let Some(batch) = reader.next_batch()? {
                for line in batch.raw_records() {
                    if count == lines.max(1) {
                        parts.push(Part { start, end: line.offset, ..whole.clone() });
                        (start, count) = (line.offset, 0);
                    }
                    count += 1;
                }
            }
        }
        parts.push(Part { start, ..whole });
    }
    Ok((0..).zip(parts).map(|(number, part)| MapTask { number, parts: vec![part] }).collect())
}

fn split_file(number: u32, file: &InputFile, split_bytes: u64, parts: &mut Vec<Part>) {
    if let Some(keys) = &file.keys {
        let ranges = keys.ranges(file.bytes.div_ceil(split_bytes));
        let count = ranges.len() as u64;
        parts.extend((0..).zip(ranges).map(|(index, range)| Part {
            file: number,
            name: file.name.clone(),
            codec: file.codec,
            file_bytes: file.bytes,
            start: file.bytes / count * index,
            end: if index + 1 == count { file.bytes } else { file.bytes / count * (index + 1) },
            keys: Some(range),
        }));
        return;
    }
    let mut start = 0;
    loop {
        let rest = file.bytes - start;
        // Let the last part be up to 10% larger, to avoid a tiny trailing split.
        let is_last = file.codec != Codec::Plain || rest <= split_bytes + split_bytes / 10;
        let end = if is_last { file.bytes } else { start + split_bytes };
        parts.push(Part {
            file: number,
            name: file.name.clone(),
            codec: file.codec,
            file_bytes: file.bytes,
            start,
            end,
            keys: None,
        });
        if is_last {
            return;
        }
        start = end;
    }
}

/// Groups adjacent parts into tasks, up to a size that still leaves enough tasks for parallelism.
fn pack(parts: Vec<Part>, split_bytes: u64) -> Vec<Vec<Part>> {
    let total: u64 = parts.iter().map(Part::bytes).sum();
    let target = (total / TASKS_UNPACKED_MAX as u64).clamp(1, split_bytes);
    let parts_max = parts.len().div_ceil(TASKS_UNPACKED_MAX);
    let mut tasks: Vec<Vec<Part>> = Vec::new();
    let mut bytes = 0;
    for part in parts {
        let length = part.bytes();
        match tasks.last_mut() {
            Some(task) if bytes + length <= target || (length == 0 && task.len() < parts_max) => {
                task.push(part);
                bytes += length;
            }
            _ => {
                tasks.push(vec![part]);
                bytes = length;
            }
        }
    }
    tasks
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(name: &str, bytes: u64) -> InputFile {
        InputFile {
            name: name.into(),
            bytes,
            codec: Codec::from_extension(name.as_bytes()),
            keys: None,
        }
    }

    fn ranges(files: &[InputFile], split_bytes: u64) -> Vec<Vec<(u32, u64, u64)>> {
        let tasks = plan(files, split_bytes);
        assert!(tasks.iter().enumerate().all(|(at, task)| task.number as usize == at));
        let parts = |task: &MapTask| {
            task.parts.iter().map(|part| (part.file, part.start, part.end)).collect()
        };
        tasks.iter().map(parts).collect()
    }

    #[test]
    fn splits_only_large_files() {
        assert_eq!(
            ranges(&[file("a", 250), file("b", 3), file("c", 105)], 100),
            [
                vec![(0, 0, 100)],
                vec![(0, 100, 200)],
                vec![(0, 200, 250)],
                vec![(1, 0, 3)],
                vec![(2, 0, 105)]
            ]
        );
    }

    #[test]
    fn compressed_files_are_not_split() {
        assert_eq!(ranges(&[file("a.gz", 250)], 100), [vec![(0, 0, 250)]]);
    }

    #[test]
    fn groups_many_small_files() {
        let files: Vec<InputFile> = (0..10_000).map(|_| file("x", 1000)).collect();
        let tasks = plan(&files, SPLIT_BYTES);
        assert!((200..=300).contains(&tasks.len()), "{}", tasks.len());
        let files: Vec<u32> =
            tasks.iter().flat_map(|task| task.parts.iter().map(|part| part.file)).collect();
        assert_eq!(files, (0..10_000).collect::<Vec<u32>>());
    }

    proptest! {
        #[test]
        fn parts_cover_every_byte_in_order(
            sizes in prop::collection::vec(0_u64..5000, 0..600),
            split_bytes in 1_u64..6000,
        ) {
            let files: Vec<InputFile> = sizes.iter().map(|bytes| file("x", *bytes)).collect();
            let mut at = (0, 0);
            for (number, start, end) in ranges(&files, split_bytes).into_iter().flatten() {
                if number != at.0 {
                    prop_assert_eq!(at, (number - 1, sizes[number as usize - 1]));
                    at = (number, 0);
                }
                prop_assert_eq!(start, at.1);
                prop_assert!(end >= start && end - start <= split_bytes + split_bytes / 10);
                at.1 = end;
            }
            if let Some(last) = sizes.last() {
                prop_assert_eq!(at, (sizes.len() as u32 - 1, *last));
            }
        }
    }
}
