//! The gRPC services through which a worker serves its map output.

use std::sync::Arc;

use kontiki_schedule::{AttemptId, AttemptRef, JobId, TaskId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::WorkerContext;
use super::transfer::{ChunkReader, index_to_proto};
use crate::rpc::proto::partitions_server::Partitions;
use crate::rpc::proto::shuffle_server::Shuffle;
use crate::rpc::proto::{
    BucketReply, BucketRequest, CopyChunk, CopyRequest, ReadReply, ReadRequest,
};
use crate::runtime::{run_blocking, spawn};
use crate::shuffle::{ShuffleError, ShuffleFile};

/// The maximum length of one read, in bytes.
pub(super) const READ_BYTES_MAX: u64 = 4 << 20;

pub(super) struct ShuffleService(pub(super) Arc<WorkerContext>);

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

#[tonic::async_trait]
impl Shuffle for ShuffleService {
    async fn bucket(
        &self,
        request: Request<BucketRequest>,
    ) -> Result<Response<BucketReply>, Status> {
        let BucketRequest { job, map, attempt: number, bucket } = request.into_inner();
        let id = map_attempt(job, map, number);
        let reply = self.read_file(id, move |file| Ok(index_to_proto(&file.bucket(bucket)?)));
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

#[tonic::async_trait]
impl Partitions for ShuffleService {
    type CopyStream = ReceiverStream<Result<CopyChunk, Status>>;

    async fn copy(
        &self,
        request: Request<CopyRequest>,
    ) -> Result<Response<Self::CopyStream>, Status> {
        let request = request.into_inner();
        if request.worker != self.0.tracker.worker.0 {
            return Err(Status::unavailable("another worker answers at its address"));
        }
        let mut reader = ChunkReader::new(self.0.dir.job_dir(JobId(request.job)), request);
        let (sender, chunks) = mpsc::channel(1);
        // A slow reducer holds no thread, and only one chunk.
        spawn(async move {
            while let Ok(permit) = sender.reserve().await
                && let Ok((Some(chunk), rest)) = run_blocking(move || (reader.next(), reader)).await
            {
                permit.send(Ok(chunk));
                reader = rest;
            }
        });
        Ok(Response::new(ReceiverStream::new(chunks)))
    }
}
