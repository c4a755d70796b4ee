//! Messages between the coordinator and the workers.

use kontiki_schedule::driver::Call;
use kontiki_schedule::{
    Assignment, AttemptRef, CopyReport, Heartbeat, HeartbeatReply, MapOutput, Registration, Report,
    Verdict, WorkerEpoch, WorkerId,
};
use kontiki_types::Instant;

use super::toy::Counts;

/// A request to the coordinator.
#[derive(Clone, Debug)]
pub(super) enum Request {
    /// The call of a run's driver.
    Call(usize, Call),
    Register(Registration, Instant),
    Heartbeat(Heartbeat, Instant),
    Pull(Heartbeat, u32, Instant),
    Report(WorkerId, WorkerEpoch, AttemptRef, Report),
    /// A reducer's report, with its position in the list of map outputs.
    Copy(WorkerId, AttemptRef, CopyReport, u64),
    JobCommitted(WorkerId, AttemptRef),
}

/// A response from the coordinator to a worker. An `Instant` is the send time of the request.
#[derive(Clone, Debug)]
pub(super) enum Response {
    Registered(HeartbeatReply, Instant),
    Ack(HeartbeatReply, Instant),
    Unknown,
    Assigned(u64, Vec<Assignment>),
    Verdict(AttemptRef, Verdict),
    Copy(AttemptRef, CopyReply),
    CommitJob(AttemptRef),
}

/// The reply to a reducer's report.
#[derive(Clone, Debug)]
pub(super) struct CopyReply {
    /// The map outputs from position `since` to `next`.
    pub(super) outputs: Vec<MapOutput>,
    pub(super) since: u64,
    pub(super) next: u64,
    pub(super) may_reduce: bool,
}

/// A shuffle message between workers, on behalf of a reduce attempt.
#[derive(Clone, Debug)]
pub(super) enum Fetch {
    Request(AttemptRef, Vec<MapOutput>),
    /// The buckets, with `None` for a missing or corrupt one.
    Response(AttemptRef, Vec<(MapOutput, Option<Counts>)>),
}
