//! The gRPC service through which a worker serves its map output to reducers.

use std::sync::Arc;

use kontiki_schedule::{AttemptId, AttemptRef, JobId, TaskId};
use tonic::{Request, Response, Status};

use super::Shared;
use crate::rpc::proto::shuffle_server::Shuffle;
use crate::rpc::proto::{self, BucketReply, BucketRequest, ReadReply, ReadRequest};
use crate::runtime::run_blocking;
use crate::shuffle::{self, ShuffleError, ShuffleFile};

/// The maximum length of one read, in bytes.
pub(super) const READ_BYTES_MAX: u64 = 4 << 20;

pub(super) struct ShuffleService(pub(super) Arc<Shared>);

impl ShuffleService {
    /// Opens a map output and runs `read` on it, on the blocking pool.
    async fn read_file<T: Send + 'static>(
        &self,
        id: AttemptRef,
        read: impl FnOnce(&ShuffleFile) -> Result<T, ShuffleError> + Send + 'static,
    ) -> Result<T, Status> {
        if !self.0.tracker.holds(&id) {
            return Err(Status::not_found("map output not found"));
        }
        let path = self.0.dir.output_path(&id);
        let read = move || ShuffleFile::open(&path, id.task.number).and_then(|file| read(&file));
        let result = run_blocking(read).await;
        let result = result.map_err(|error| Status::internal(error.to_string()))?;
        result.map_err(|error| match error {
            ShuffleError::Lost { reason, .. } => Status::not_found(reason),
            ShuffleError::Damaged { .. } => Status::data_loss(error.to_string()),
        })
    }
}

fn map_attempt(job: u64, map: u32, attempt: u64) -> AttemptRef {
    AttemptRef { job: JobId(job), task: TaskId::map(map), attempt: AttemptId(attempt) }
}

/// Computes the checksum of a bucket reply: a CRC32C over the bucket count and each run's six
/// fields, all as little-endian `u64` values.
pub(super) fn reply_checksum(buckets: u32, runs: &[proto::Run]) -> u32 {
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

fn run_to_proto(run: &shuffle::Run) -> proto::Run {
    proto::Run {
        offset: run.offset,
        stored_bytes: run.stored_bytes,
        decoded_bytes: run.decoded_bytes,
        records: run.records,
        largest_block: run.largest_block,
        blocks: run.blocks,
    }
}

#[tonic::async_trait]
impl Shuffle for ShuffleService {
    async fn bucket(
        &self,
        request: Request<BucketRequest>,
    ) -> Result<Response<BucketReply>, Status> {
        let BucketRequest { job, map, attempt: number, bucket } = request.into_inner();
        let id = map_attempt(job, map, number);
        let reply = self.read_file(id, move |file| {
            let runs: Vec<_> = file.bucket(bucket)?.runs.iter().map(run_to_proto).collect();
            let buckets = file.identity().buckets;
            Ok(BucketReply { buckets, crc: reply_checksum(buckets, &runs), runs })
        });
        Ok(Response::new(reply.await?))
    }

    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadReply>, Status> {
        let ReadRequest { job, map, attempt: number, offset, length } = request.into_inner();
        if length > READ_BYTES_MAX {
            return Err(Status::invalid_argument("read length exceeds the limit"));
        }
        let id = map_attempt(job, map, number);
        let bytes = self.read_file(id, move |file| {
            let mut buf = vec![0; length as usize];
            file.read(offset, &mut buf)?;
            Ok(buf)
        });
        Ok(Response::new(ReadReply { bytes: bytes.await?.into() }))
    }
}
