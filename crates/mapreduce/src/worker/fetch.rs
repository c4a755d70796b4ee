//! The locations of map outputs, and random access to them for inspection.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_objects::runtime::block_on;
use kontiki_schedule::{AttemptId, JobId, MapOutput, WorkerId};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::PeerConnections;
use super::shuffle_service::READ_BYTES_MAX;
use super::transfer::index_from_proto;
use crate::rpc::proto::{BucketRequest, MapOutputsReply, ReadRequest};
use crate::shuffle::{Bucket, Fetch, FileIdentity, ShuffleError};

/// The number of tries before an unresponsive worker's output is reported as lost.
const TRIES_MAX: u32 = 3;
/// The timeout of one fetch request.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The location of a map task's output.
#[derive(Clone, Debug)]
pub(super) struct OutputLocation {
    pub(super) attempt: AttemptId,
    worker: WorkerId,
    address: String,
}

/// The known locations of a job's map outputs.
#[derive(Clone, Debug, Default)]
pub(super) struct OutputLocations {
    by_map: BTreeMap<u32, OutputLocation>,
    /// The latest address of each worker.
    pub(super) addresses: BTreeMap<WorkerId, String>,
    /// The position up to which the coordinator's output list has been read.
    pub(super) next: u64,
}

impl OutputLocations {
    pub(super) fn update(&mut self, reply: crate::rpc::proto::MapOutputsReply) {
        self.next = reply.next;
        for output in reply.outputs {
            let (attempt, worker) = (AttemptId(output.attempt), WorkerId(output.worker));
            self.addresses.insert(worker, output.address.clone());
            let location = OutputLocation { attempt, worker, address: output.address };
            self.by_map.insert(output.map, location);
        }
    }

    pub(super) fn outputs(&self) -> impl Iterator<Item = MapOutput> {
        self.by_map.iter().map(|(&map, it)| MapOutput {
            map,
            attempt: it.attempt,
            worker: it.worker,
        })
    }
}

/// A blocking reader of other workers' map output. It must not be used on its runtime's threads.
struct RemoteFetcher {
    job: JobId,
    runtime: Handle,
}

impl RemoteFetcher {
    /// Calls a worker, retrying with exponential backoff.
    fn call_with_retries<T, F: Future<Output = Result<T, Status>>>(
        &self,
        map: u32,
        location: &OutputLocation,
        call: impl Fn() -> F,
    ) -> Result<T, ShuffleError> {
        let retry_loop = async {
            let mut tries = 0;
            loop {
                tries += 1;
                let response = timeout(FETCH_TIMEOUT, call()).await;
                let status = match response {
                    Ok(Ok(reply)) => return Ok(reply),
                    Ok(Err(status)) => status,
                    Err(_) => Status::deadline_exceeded("request timed out"),
                };
                match status.code() {
                    Code::NotFound => return Err(lost(map, location, status.message())),
                    Code::DataLoss => {
                        let reason = status.message().to_owned();
                        return Err(ShuffleError::Damaged { map, offset: 0, what: reason });
                    }
                    _ if tries == TRIES_MAX => return Err(lost(map, location, status.message())),
                    _ => sleep(Duration::from_millis(100 << tries)).await,
                }
            }
        };
        block_on(&self.runtime, retry_loop)
    }

    fn bucket(
        &self,
        peers: &PeerConnections,
        map: u32,
        location: &OutputLocation,
        bucket: u32,
    ) -> Result<Bucket, ShuffleError> {
        let request = BucketRequest { job: self.job.0, map, attempt: location.attempt.0, bucket };
        let reply = self.call_with_retries(map, location, || async {
            let mut worker = peers.client(&location.address)?;
            worker.bucket(request).await.map(tonic::Response::into_inner)
        })?;
        let file = FileIdentity {
            job: self.job.0,
            map,
            attempt: location.attempt.0,
            buckets: reply.buckets,
        };
        index_from_proto(file, bucket, &reply)
    }

    fn read(
        &self,
        peers: &PeerConnections,
        map: u32,
        location: &OutputLocation,
        offset: u64,
        buf: &mut [u8],
    ) -> Result<(), ShuffleError> {
        let mut position = offset;
        for part in buf.chunks_mut(READ_BYTES_MAX as usize) {
            let request = ReadRequest {
                job: self.job.0,
                map,
                attempt: location.attempt.0,
                offset: position,
                length: part.len() as u64,
            };
            let reply = self.call_with_retries(map, location, || async {
                let mut worker = peers.client(&location.address)?;
                worker.read(request).await.map(tonic::Response::into_inner)
            })?;
            if reply.bytes.len() != part.len() {
                let reason =
                    format!("received {} bytes, expected {}", reply.bytes.len(), part.len());
                return Err(ShuffleError::Damaged { map, offset: position, what: reason });
            }
            part.copy_from_slice(&reply.bytes);
            position += part.len() as u64;
        }
        Ok(())
    }
}

fn lost(map: u32, location: &OutputLocation, message: &str) -> ShuffleError {
    let reason = format!("worker {} at {}: {message}", location.worker, location.address);
    ShuffleError::Lost { map, reason }
}

fn location_of(locations: &OutputLocations, map: u32) -> Result<&OutputLocation, ShuffleError> {
    let lost = || ShuffleError::Lost { map, reason: "no known location".into() };
    locations.by_map.get(&map).ok_or_else(lost)
}

/// A snapshot of a job's available map outputs, for inspection by a client. It must not be used on
/// the threads of the runtime that created it.
pub struct MapOutputs {
    peers: PeerConnections,
    remote: RemoteFetcher,
    locations: OutputLocations,
}

impl MapOutputs {
    pub(crate) fn new(peers: PeerConnections, job: u64, reply: MapOutputsReply) -> Self {
        let mut locations = OutputLocations::default();
        locations.update(reply);
        Self {
            peers,
            remote: RemoteFetcher { job: JobId(job), runtime: Handle::current() },
            locations,
        }
    }
}

impl Fetch for MapOutputs {
    fn bucket(&self, map: u32, bucket: u32) -> Result<Bucket, ShuffleError> {
        self.remote.bucket(&self.peers, map, location_of(&self.locations, map)?, bucket)
    }

    fn read(&self, map: u32, offset: u64, buf: &mut [u8]) -> Result<(), ShuffleError> {
        self.remote.read(&self.peers, map, location_of(&self.locations, map)?, offset, buf)
    }
}
