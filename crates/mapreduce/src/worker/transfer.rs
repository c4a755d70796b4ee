//! The stream of a `Copy` call: from shuffle files to chunks, and from chunks to a spool.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

use super::directory::output_name;
use crate::rpc::proto::{self, BucketPiece, BucketReply, CopyChunk, CopyRequest};
use crate::shuffle::{
    Bucket, BucketVerifier, FileIdentity, Run, ShuffleError, ShuffleFile, Spool, SpoolSegment,
};

const CHUNK_BYTES: u64 = 256 << 10;

/// The most pieces in a chunk. Each may cost a seek, and the reducer must not time out.
const PIECES_MAX: usize = 128;

/// Computes the checksum of a bucket reply: a CRC32C over the bucket count and each run's six
/// fields, all as little-endian `u64` values.
fn reply_checksum(buckets: u32, runs: &[proto::Run]) -> u32 {
    let mut crc = crc32c::crc32c(&u64::from(buckets).to_le_bytes());
    for run in runs {
        let numbers = [run.offset, run.stored_bytes, run.decoded_bytes, run.records]
            .into_iter()
            .chain([u64::from(run.largest_block), u64::from(run.blocks)]);
        for number in numbers {
            crc = crc32c::crc32c_append(crc, &number.to_le_bytes());
        }
    }
    crc
}

fn run_to_proto(run: &Run) -> proto::Run {
    proto::Run {
        offset: run.offset,
        stored_bytes: run.stored_bytes,
        decoded_bytes: run.decoded_bytes,
        records: run.records,
        largest_block: run.largest_block,
        blocks: run.blocks,
    }
}

pub(super) fn index_to_proto(bucket: &Bucket) -> BucketReply {
    let (buckets, runs): (_, Vec<_>) =
        (bucket.file.buckets, bucket.runs.iter().map(run_to_proto).collect());
    BucketReply { buckets, crc: reply_checksum(buckets, &runs), runs }
}

pub(super) fn index_from_proto(
    file: FileIdentity,
    bucket: u32,
    reply: &BucketReply,
) -> Result<Bucket, ShuffleError> {
    if reply_checksum(reply.buckets, &reply.runs) != reply.crc {
        return Err(ShuffleError::Damaged {
            map: file.map,
            offset: 0,
            what: "run list CRC mismatch".into(),
        });
    }
    let runs = reply.runs.iter().map(|run| Run {
        offset: run.offset,
        stored_bytes: run.stored_bytes,
        decoded_bytes: run.decoded_bytes,
        records: run.records,
        largest_block: run.largest_block,
        blocks: run.blocks,
    });
    Ok(Bucket { file, bucket, runs: runs.collect() })
}

/// Returns the map and the attempt at a position of a request.
fn requested(request: &CopyRequest, position: u32) -> Option<(u32, u64)> {
    Some((*request.maps.get(position as usize)?, *request.attempts.get(position as usize)?))
}

/// The sending side, which blocks on the disk.
pub(super) struct ChunkReader {
    dir: PathBuf,
    request: CopyRequest,
    position: u32,
    /// The file at `position`, and its ranges that have yet to be sent.
    open: Option<(ShuffleFile, VecDeque<Range<u64>>)>,
}

impl ChunkReader {
    pub(super) fn new(dir: PathBuf, request: CopyRequest) -> Self {
        Self { dir, request, position: 0, open: None }
    }

    fn read_piece(
        &mut self,
        map: u32,
        attempt: u64,
        bytes_max: u64,
    ) -> Result<BucketPiece, ShuffleError> {
        let mut piece = BucketPiece::default();
        let (file, mut ranges) = match self.open.take() {
            Some(open) => open,
            None => {
                let file = ShuffleFile::open(&self.dir.join(output_name(map, attempt)), map)?;
                let bucket = file.bucket(self.request.bucket)?;
                piece.index = Some(index_to_proto(&bucket));
                (
                    file,
                    bucket
                        .runs
                        .iter()
                        .map(|run| run.offset..run.offset + run.stored_bytes)
                        .collect(),
                )
            }
        };
        if let Some(Range { start, end }) = ranges.pop_front() {
            let mut data = vec![0; bytes_max.min(end - start) as usize];
            file.read(start, &mut data)?;
            piece.data = data.into();
            if start + bytes_max < end {
                ranges.push_front(start + bytes_max..end);
            }
        }
        self.open = (!ranges.is_empty()).then_some((file, ranges));
        Ok(piece)
    }
}

impl Iterator for ChunkReader {
    type Item = CopyChunk;

    fn next(&mut self) -> Option<CopyChunk> {
        let (mut pieces, mut room) = (Vec::new(), CHUNK_BYTES);
        while room > 0
            && pieces.len() < PIECES_MAX
            && let Some((map, attempt)) = requested(&self.request, self.position)
        {
            let failed = |error: ShuffleError| BucketPiece {
                error: Some(error.to_string()),
                ..BucketPiece::default()
            };
            let piece = self.read_piece(map, attempt, room).unwrap_or_else(failed);
            room -= piece.data.len() as u64;
            pieces.push(BucketPiece { position: self.position, ..piece });
            self.position += u32::from(self.open.is_none());
        }
        (!pieces.is_empty()).then_some(CopyChunk { pieces })
    }
}

/// The receiving side.
pub(super) struct ChunkWriter<'a> {
    request: &'a CopyRequest,
    spool: &'a Spool,
    current: Option<(SpoolSegment, BucketVerifier)>,
    /// The verified copy or the error for each bucket so far, in the order of the request.
    pub(super) buckets: Vec<Result<SpoolSegment, String>>,
}

impl<'a> ChunkWriter<'a> {
    pub(super) fn new(request: &'a CopyRequest, spool: &'a Spool) -> Self {
        Self { request, spool, current: None, buckets: Vec::new() }
    }

    /// Verifies and stores a piece. Fails only if the spool cannot be written.
    pub(super) fn write(&mut self, piece: &BucketPiece) -> io::Result<()> {
        if piece.position as usize != self.buckets.len() {
            // It is the rest of a corrupt bucket.
            return Ok(());
        }
        match self.verify(piece) {
            Err(error) => self.buckets.push(Err(error)),
            Ok((mut segment, verifier)) => {
                self.spool.append(&mut segment, &piece.data)?;
                if verifier.is_complete(&segment.bucket) {
                    self.buckets.push(Ok(segment));
                } else {
                    self.current = Some((segment, verifier));
                }
            }
        }
        Ok(())
    }

    fn verify(&mut self, piece: &BucketPiece) -> Result<(SpoolSegment, BucketVerifier), String> {
        let (segment, mut verifier) = match (self.current.take(), &piece.error) {
            (_, Some(error)) => return Err(error.clone()),
            (Some(current), None) => current,
            (None, None) => {
                let first = piece.index.as_ref().zip(requested(self.request, piece.position));
                let (index, (map, attempt)) = first.ok_or("a bucket lacks its index")?;
                let file =
                    FileIdentity { job: self.request.job, map, attempt, buckets: index.buckets };
                let bucket = index_from_proto(file, self.request.bucket, index)
                    .map_err(|error| error.to_string())?;
                (self.spool.allocate(bucket), BucketVerifier::default())
            }
        };
        verifier.update(&segment.bucket, &piece.data).map_err(|error| error.to_string())?;
        Ok((segment, verifier))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use kontiki_types::SplitMix64;

    use super::*;
    use crate::shuffle::{Fetch, RunReader, ShuffleWriter, SpooledPartition};

    /// Writes two runs with values of these sizes to each of two buckets. Returns those of bucket 1.
    fn write_output(dir: &Path, map: u32, sizes: &[usize]) -> Vec<Vec<u8>> {
        let file = FileIdentity { job: 1, map, attempt: 7, buckets: 2 };
        let mut writer = ShuffleWriter::create(&dir.join(output_name(map, 7)), file).unwrap();
        let (mut random, mut values) = (SplitMix64::new(map.into()), Vec::new());
        for _ in 0..2 {
            for bucket in 0..2 {
                for size in sizes {
                    let value: Vec<u8> = (0..*size).map(|_| random.number() as u8).collect();
                    writer.push(bucket, b"key", &value).unwrap();
                    values.extend((bucket == 1).then_some(value));
                }
            }
            writer.end_run().unwrap();
        }
        writer.finish().unwrap();
        values
    }

    /// Copies bucket 1 of each map in pieces of at most `step` bytes. Returns the intact copies' values.
    fn copy(dir: &Path, maps: u32, memory_bytes: u64, step: usize) -> Vec<Option<Vec<Vec<u8>>>> {
        let request = CopyRequest {
            worker: 1,
            job: 1,
            bucket: 1,
            maps: (0..maps).collect(),
            attempts: vec![7; maps as usize],
        };
        let spool = Spool::create(&dir.join("spool"), memory_bytes).unwrap();
        let mut writer = ChunkWriter::new(&request, &spool);
        for mut piece in
            ChunkReader::new(dir.into(), request.clone()).flat_map(|chunk| chunk.pieces)
        {
            while piece.data.len() > step {
                writer
                    .write(&BucketPiece { data: piece.data.split_to(step), ..piece.clone() })
                    .unwrap();
            }
            writer.write(&piece).unwrap();
        }
        assert_eq!(writer.buckets.len(), maps as usize);
        let segments =
            writer.buckets.into_iter().flatten().map(|it| (it.bucket.file.map, it)).collect();
        let partition = SpooledPartition { segments, spool: spool.into() };
        let read = |bucket: Bucket| {
            let mut values = Vec::new();
            for run in bucket.runs {
                let mut reader = RunReader::new(&partition, &bucket.file, 1, run, 0);
                while reader.advance().expect("a verified copy") {
                    values.push(reader.value().to_vec());
                }
            }
            values
        };
        (0..maps).map(|map| partition.bucket(map, 1).ok().map(read)).collect()
    }

    #[test]
    fn copy_equals_the_original_in_memory_and_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let sizes: [&[usize]; 4] = [&[5, 70_000, 9], &[], &[300_000, 1], &[0]];
        let mut expected: Vec<_> = (0..)
            .zip(sizes)
            .map(|(map, sizes)| Some(write_output(dir.path(), map, sizes)))
            .collect();
        expected.push(None);
        for (memory_bytes, step) in [(0, usize::MAX), (200_000, 4099), (1 << 20, 13)] {
            assert!(copy(dir.path(), 5, memory_bytes, step) == expected, "{memory_bytes}");
        }
    }

    #[test]
    fn corruption_costs_only_its_own_bucket() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = [0, 1].map(|map| Some(write_output(dir.path(), map, &[3, 4])));
        let path = dir.path().join(output_name(0, 7));
        let intact = std::fs::read(&path).unwrap();
        for offset in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[offset] ^= 1 << (offset % 8);
            std::fs::write(&path, bytes).unwrap();
            let copies = copy(dir.path(), 2, 0, 7);
            assert!((copies[0].is_none() || copies[0] == first) && copies[1] == second, "{offset}");
        }
    }
}
