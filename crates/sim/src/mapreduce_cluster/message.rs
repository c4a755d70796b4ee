//! Messages between the coordinator and the workers.

use kontiki_schedule::{
    Assignment, AttemptRef, Heartbeat, HeartbeatReply, JobId, MapOutput, Registration, Report,
    Verdict, WorkerEpoch, WorkerId,
};
use kontiki_types::Instant;

use super::toy::Counts;

/// A request to the coordinator.
#[derive(Clone, Debug)]
pub(super) enum Request {
    Submit,
    Register(Registration, Instant),
    Heartbeat(Heartbeat, Instant),
    Pull(Heartbeat, u32, Instant),
    Report(WorkerId, WorkerEpoch, AttemptRef, Report),
    Outputs(WorkerId, JobId, u64),
}

/// A response from the coordinator to a worker. An `Instant` is the send time of the request.
#[derive(Clone, Debug)]
pub(super) enum Response {
    Registered(HeartbeatReply, Instant),
    Ack(HeartbeatReply, Instant),
    Unknown,
    Assigned(u64, Vec<Assignment>),
    Verdict(AttemptRef, Verdict),
    Outputs(JobId, u64, Option<(Vec<MapOutput>, u64)>),
}

/// A shuffle message between workers.
#[derive(Clone, Debug)]
pub(super) enum Fetch {
    /// Requests a bucket of the map attempt `of`, for the reduce attempt `by`.
    Request { map_attempt: AttemptRef, bucket: u32, reduce_attempt: AttemptRef },
    /// The response; `data` is `None` if the output is missing.
    Response { map_attempt: AttemptRef, reduce_attempt: AttemptRef, data: Option<Got> },
}

/// A fetched bucket.
#[derive(Clone, Debug)]
pub(super) enum Got {
    Intact(Counts),
    /// The bucket failed its checksum.
    Corrupt,
}
