//! The compact in-memory run index of a shuffle file that is being written.
//!
//! Thousands of buckets and a small memory budget produce many runs of a few records each. Buckets
//! ascend and runs are contiguous, so each run is delta-encoded against the previous one, in about
//! ten bytes.

use kontiki_types::{ByteReader, put_varint};

use super::format::Run;

/// The runs written so far.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// Sequences of runs, each contiguous in the file and in ascending bucket order.
    lists: Vec<IndexList>,
}

#[derive(Debug, Default)]
struct IndexList {
    /// The file offset of the first run.
    start: u64,
    /// The bucket of the last run, which ends at `end`.
    bucket: u32,
    end: u64,
    encoded: Vec<u8>,
}

impl Index {
    /// Adds a run, which must follow all previous runs in the file.
    pub(super) fn add(&mut self, bucket: u32, run: &Run) {
        let continues = |list: &IndexList| list.bucket <= bucket && list.end == run.offset;
        if !self.lists.last().is_some_and(continues) {
            if let Some(previous) = self.lists.last_mut() {
                previous.encoded.shrink_to_fit();
            }
            self.lists.push(IndexList { start: run.offset, ..IndexList::default() });
        }
        let Some(list) = self.lists.last_mut() else { return };
        let bucket_delta = u64::from(bucket - list.bucket);
        let (largest, blocks) = (u64::from(run.largest_block), u64::from(run.blocks));
        let numbers =
            [bucket_delta, run.stored_bytes, run.decoded_bytes, run.records, largest, blocks];
        for number in numbers {
            put_varint(&mut list.encoded, number);
        }
        (list.bucket, list.end) = (bucket, run.offset + run.stored_bytes);
    }

    /// Returns a cursor for each list, oldest first.
    pub(super) fn cursors(&self) -> Vec<IndexCursor<'_>> {
        let cursors = self.lists.iter().map(|list| {
            let reader = ByteReader::new(&list.encoded);
            let mut cursor = IndexCursor { reader, bucket: 0, offset: list.start, next: None };
            cursor.advance();
            cursor
        });
        cursors.collect()
    }
}

/// A cursor over the runs of one list.
pub(super) struct IndexCursor<'a> {
    reader: ByteReader<'a>,
    bucket: u32,
    offset: u64,
    next: Option<Run>,
}

impl IndexCursor<'_> {
    /// Returns the next run if it belongs to `bucket`.
    pub(super) fn next_in_bucket(&mut self, bucket: u32) -> Option<Run> {
        if self.bucket != bucket {
            return None;
        }
        let run = self.next.take()?;
        self.advance();
        Some(run)
    }

    fn advance(&mut self) {
        let mut numbers = [0; 6];
        for number in &mut numbers {
            let Ok(decoded) = self.reader.varint() else { return };
            *number = decoded;
        }
        let [bucket_delta, stored_bytes, decoded_bytes, records, largest, blocks] = numbers;
        self.bucket += bucket_delta as u32;
        self.next = Some(Run {
            offset: self.offset,
            stored_bytes,
            decoded_bytes,
            records,
            largest_block: largest as u32,
            blocks: blocks as u32,
        });
        self.offset += stored_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(offset: u64, stored_bytes: u64, blocks: u32) -> Run {
        let (decoded_bytes, records) = (stored_bytes * 3, stored_bytes / 2);
        Run { offset, stored_bytes, decoded_bytes, records, largest_block: 1 << 20, blocks }
    }

    #[test]
    fn yields_runs_by_bucket_oldest_first() {
        let mut index = Index::default();
        let runs = [
            (0, run(48, 100, 1)),
            (7, run(148, 1 << 40, 9)),
            (7, run(148 + (1 << 40), 5, 1)),
            // A gap in the file, after which the bucket numbers start over.
            (3, run(1 << 50, 1, 1)),
            (0, run((1 << 50) + 1, 200, 2)),
            (u32::MAX, run((1 << 50) + 201, u64::from(u32::MAX), u32::MAX)),
        ];
        for (bucket, run) in &runs {
            index.add(*bucket, run);
        }
        let mut cursors = index.cursors();
        let mut actual = Vec::new();
        for bucket in [0, 1, 3, 7, u32::MAX] {
            for cursor in &mut cursors {
                while let Some(run) = cursor.next_in_bucket(bucket) {
                    actual.push((bucket, run));
                }
            }
        }
        let mut expected = runs.to_vec();
        expected.sort_by_key(|(bucket, _)| *bucket);
        assert_eq!(actual, expected);
    }

    #[test]
    fn encodes_run_in_about_ten_bytes() {
        let mut index = Index::default();
        let mut offset = 48;
        for bucket in 0..10_000 {
            index.add(bucket, &Run { largest_block: 300, ..run(offset, 180, 1) });
            offset += 180;
        }
        let bytes: usize = index.lists.iter().map(|list| list.encoded.len()).sum();
        assert!(bytes <= 100_000, "{bytes}");
    }
}
