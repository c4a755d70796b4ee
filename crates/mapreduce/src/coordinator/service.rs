//! The coordinator's gRPC service, which forwards each call to the scheduler thread.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kontiki_schedule::{
    JobId, JobSpec, Registration, Report, Scheduler, UnknownWorker, WorkerEpoch, WorkerId,
};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::core::{CallError, CoreHandle};
use crate::job::payload;
use crate::job::profile::JobProfile;
use crate::rpc::address::check_advertised;
use crate::rpc::proto::coordinator_server::Coordinator;
use crate::rpc::proto::{
    self, HeartbeatReply, HeartbeatRequest, JobDescription, JobStatus, MapOutputsReply,
    MapOutputsRequest, PullReply, PullRequest, RegisterRequest, ReportReply, ReportRequest,
    StatusReply, StatusRequest, SubmitRequest, WaitRequest, assignment_to_proto,
    attempt_from_proto, attempt_to_proto, copy_report_from_proto, heartbeat_from_proto,
    held_output_from_proto, report_from_proto, status_to_proto, verdict_to_proto,
};

/// The maximum duration of a long poll.
const WAIT_MAX: Duration = Duration::from_secs(5);

pub(super) struct CoordinatorService {
    /// The scheduler thread, set once this coordinator becomes the leader.
    pub(super) core: Arc<OnceLock<CoreHandle>>,
    pub(super) lease: Duration,
}

type RpcResult<T> = Result<Response<T>, Status>;

fn call_failed(error: CallError) -> Status {
    match error {
        CallError::Busy => Status::resource_exhausted("the coordinator is overloaded"),
        CallError::Stopped => Status::unavailable("the coordinator is shutting down"),
    }
}

fn unknown_worker(_: UnknownWorker) -> Status {
    Status::failed_precondition("the worker is not registered")
}

fn missing_field() -> Status {
    Status::invalid_argument("a required field is missing")
}

fn job_not_found() -> Status {
    Status::not_found("there is no such job")
}

fn map_outputs(scheduler: &Scheduler, job: JobId, since: u64) -> Option<MapOutputsReply> {
    let (list, next) = scheduler.map_outputs(job, since)?;
    // The outputs of a worker that is absent after a restart are listed again when it registers.
    let outputs = list.iter().filter_map(|output| {
        let address = scheduler.address(output.worker)?.to_owned();
        Some(proto::MapOutput {
            map: output.map,
            attempt: output.attempt.0,
            worker: output.worker.0,
            address,
        })
    });
    Some(MapOutputsReply { outputs: outputs.collect(), next })
}

impl CoordinatorService {
    fn core(&self) -> Result<&CoreHandle, Status> {
        let standby_error = || Status::unavailable("this coordinator is a standby");
        self.core.get().ok_or_else(standby_error)
    }

    /// Replies with a job's status. A driver deletes the output of a failed job, so an end must be durable.
    async fn status_reply(&self, status: JobStatus) -> RpcResult<JobStatus> {
        if status.state != 0 {
            self.core()?.flush().await.map_err(call_failed)?;
        }
        Ok(Response::new(status))
    }

    fn heartbeat_reply(&self, reply: &kontiki_schedule::HeartbeatReply) -> HeartbeatReply {
        let cancel = reply.cancel.iter().map(attempt_to_proto).collect();
        HeartbeatReply { cancel, lease_milliseconds: self.lease.as_millis() as u64 }
    }
}

#[tonic::async_trait]
impl Coordinator for CoordinatorService {
    async fn submit(&self, request: Request<SubmitRequest>) -> RpcResult<proto::JobId> {
        let request = request.into_inner();
        proto::check_version("driver", &request.version)?;
        let spec = JobSpec {
            name: request.name,
            maps: request.maps,
            reduces: request.reduces,
            failures_max: request.failures_max,
            skip_bad_records: request.skip_bad_records,
            token: request.token,
            payload: request.payload.to_vec(),
        };
        let profile = JobProfile::from_payload(&request.payload);
        let (sender, submitted) = oneshot::channel();
        let result = self.core()?.call(move |core, now| {
            let output = profile.limits().exclusive_output;
            if let Some(writer) = output.and_then(|it| core.scheduler.writer_of(it, spec.token)) {
                return Err(format!(
                    "job {writer} still writes to {}\nhint: use `kontiki mr wait` or `kontiki mr cancel`",
                    profile.output
                ));
            }
            let job = core.scheduler.submit(spec, now).map_err(|error| error.to_string())?;
            core.adopt(job, profile);
            core.await_submitted(job, sender);
            Ok(job)
        });
        let result = result.await.map_err(call_failed)?;
        result.map_err(Status::invalid_argument)?;
        let job = submitted.await.map_err(|_| call_failed(CallError::Stopped))?;
        Ok(Response::new(proto::JobId { job: job.0 }))
    }

    async fn wait(&self, request: Request<WaitRequest>) -> RpcResult<JobStatus> {
        let request = request.into_inner();
        let (job, (sender, ended)) = (JobId(request.job), oneshot::channel());
        let job_status = move |core: &mut super::core::CoordinatorCore, now| {
            let mut status = status_to_proto(&core.scheduler.job(job, now)?);
            if let Some(reason) = core.scheduler.wait_reason(job, now) {
                status.error = reason.to_string();
            }
            Some(status)
        };
        let initial = self.core()?.call(move |core, now| {
            let status = job_status(core, now)?;
            if status.state == 0 {
                core.await_end(job, sender);
            }
            Some(status)
        });
        let status = initial.await.map_err(call_failed)?.ok_or_else(job_not_found)?;
        if status.state != 0 {
            return self.status_reply(status).await;
        }
        let wait_limit = Duration::from_millis(u64::from(request.milliseconds)).min(WAIT_MAX);
        // The status shows whether the job ended or the wait timed out.
        let _ = timeout(wait_limit, ended).await;
        let status =
            self.core()?.call(job_status).await.map_err(call_failed)?.ok_or_else(job_not_found)?;
        self.status_reply(status).await
    }

    async fn cancel(&self, request: Request<proto::JobId>) -> RpcResult<JobStatus> {
        let job = JobId(request.into_inner().job);
        let status = self.core()?.call(move |core, now| {
            core.scheduler.cancel(job, now);
            core.scheduler.job(job, now)
        });
        let status = status.await.map_err(call_failed)?.ok_or_else(job_not_found)?;
        self.status_reply(status_to_proto(&status)).await
    }

    async fn status(&self, request: Request<StatusRequest>) -> RpcResult<StatusReply> {
        let job = request.into_inner().job;
        let status = self.core()?.call(move |core, now| match job {
            0 => Some(core.cluster_status(now)),
            job => core.job_status(JobId(job), now),
        });
        let status = status.await.map_err(call_failed)?.ok_or_else(job_not_found)?;
        Ok(Response::new(StatusReply {
            json: status.to_string(),
            version: proto::VERSION.to_owned(),
        }))
    }

    async fn register(&self, request: Request<RegisterRequest>) -> RpcResult<HeartbeatReply> {
        let caller = kontiki_net::caller_address(&request);
        let request = request.into_inner();
        proto::check_version("worker", &request.version)?;
        let heartbeat =
            request.sign.as_ref().and_then(heartbeat_from_proto).ok_or_else(missing_field)?;
        if let Some(caller) = caller {
            check_advertised(&request.address, caller.ip()).map_err(Status::aborted)?;
        }
        let held: Option<Vec<_>> = request.held.iter().map(held_output_from_proto).collect();
        let registration = Registration {
            heartbeat,
            address: request.address,
            slots: request.slots,
            held: held.ok_or_else(missing_field)?,
        };
        let reply = self.core()?.call(move |core, now| core.scheduler.register(registration, now));
        let reply = reply.await.map_err(call_failed)?;
        // A delayed registration from a process that is gone, or one from a clone of a running machine.
        let reply = reply.map_err(|_| {
            Status::aborted("a newer worker epoch is registered\nhint: start with an empty --dir")
        })?;
        Ok(Response::new(self.heartbeat_reply(&reply)))
    }

    async fn heartbeat(&self, request: Request<HeartbeatRequest>) -> RpcResult<HeartbeatReply> {
        let heartbeat = heartbeat_from_proto(request.get_ref()).ok_or_else(missing_field)?;
        let reply = self.core()?.call(move |core, now| core.scheduler.heartbeat(&heartbeat, now));
        let reply = reply.await.map_err(call_failed)?.map_err(unknown_worker)?;
        Ok(Response::new(self.heartbeat_reply(&reply)))
    }

    async fn pull(&self, request: Request<PullRequest>) -> RpcResult<PullReply> {
        let request = request.into_inner();
        let heartbeat =
            request.sign.as_ref().and_then(heartbeat_from_proto).ok_or_else(missing_field)?;
        let (worker, epoch, pull) = (heartbeat.worker, heartbeat.epoch, heartbeat.sequence);
        let (sender, receiver) = oneshot::channel();
        let result = self.core()?.call(move |core, now| {
            core.scheduler.pull(&heartbeat, request.free, now)?;
            core.await_assignments(worker, epoch, pull, sender);
            Ok(())
        });
        result.await.map_err(call_failed)?.map_err(unknown_worker)?;
        let mut receiver = receiver;
        let assignments = match timeout(WAIT_MAX, &mut receiver).await {
            Ok(assignments) => assignments.unwrap_or_default(),
            Err(_) => {
                let withdrawn =
                    self.core()?.call(move |core, _| core.withdraw(worker, epoch, pull));
                withdrawn.await.map_err(call_failed)?;
                // Assignments may have arrived between the timeout and the withdrawal.
                receiver.try_recv().unwrap_or_default()
            }
        };
        let assignments = assignments.iter().map(assignment_to_proto).collect();
        Ok(Response::new(PullReply { assignments }))
    }

    async fn report(&self, request: Request<ReportRequest>) -> RpcResult<ReportReply> {
        let request = request.into_inner();
        let attempt = attempt_from_proto(request.attempt.as_ref().ok_or_else(missing_field)?);
        let report = request.report.and_then(report_from_proto).ok_or_else(missing_field)?;
        let stderr = request.stderr;
        let (worker, epoch) = (WorkerId(request.worker), WorkerEpoch(request.life));
        let (sender, verdict) = oneshot::channel();
        let awaits_job_commit = self.core()?.call(move |core, now| {
            if matches!(report, Report::Committed(_)) && core.scheduler.awaits_job_commit(attempt) {
                return true;
            }
            core.await_verdict(worker, attempt, sender);
            core.timeline.record_report(attempt, &report, stderr, now);
            core.scheduler.report(worker, epoch, attempt, report, now);
            false
        });
        if awaits_job_commit.await.map_err(call_failed)? {
            return Ok(Response::new(ReportReply { verdict: proto::VERDICT_COMMIT_JOB }));
        }
        let verdict = match timeout(WAIT_MAX, verdict).await {
            Ok(verdict) => Some(verdict.map_err(|_| call_failed(CallError::Stopped))?),
            Err(_) => None,
        };
        Ok(Response::new(ReportReply { verdict: verdict_to_proto(verdict) }))
    }

    async fn describe(&self, request: Request<proto::JobId>) -> RpcResult<JobDescription> {
        let job = JobId(request.into_inner().job);
        let description = self.core()?.call(move |core, now| {
            let payload = payload::head(core.scheduler.payload(job)?).to_vec();
            let status = core.scheduler.job(job, now)?;
            let (maps, reduces) = (status.maps.total, status.reduces.total);
            Some(JobDescription { maps, reduces, payload: payload.into() })
        });
        let description = description.await.map_err(call_failed)?;
        Ok(Response::new(description.ok_or_else(job_not_found)?))
    }

    async fn map_outputs(&self, request: Request<MapOutputsRequest>) -> RpcResult<MapOutputsReply> {
        let request = request.into_inner();
        let reply = self
            .core()?
            .call(move |core, _| map_outputs(&core.scheduler, JobId(request.job), request.since));
        Ok(Response::new(reply.await.map_err(call_failed)?.ok_or_else(job_not_found)?))
    }

    async fn describe_task(
        &self,
        request: Request<proto::Attempt>,
    ) -> RpcResult<proto::TaskDescription> {
        let id = attempt_from_proto(request.get_ref());
        let task = self.core()?.call(move |core, _| {
            Some(payload::task(core.scheduler.payload(id.job)?, id.task.number)?.to_vec())
        });
        let payload = task.await.map_err(call_failed)?.ok_or_else(job_not_found)?.into();
        Ok(Response::new(proto::TaskDescription { payload }))
    }

    async fn report_copy(
        &self,
        request: Request<proto::CopyReport>,
    ) -> RpcResult<proto::CopyReportReply> {
        let request = request.into_inner();
        let id = attempt_from_proto(request.attempt.as_ref().ok_or_else(missing_field)?);
        let (worker, since) = (WorkerId(request.worker), request.since);
        let report = copy_report_from_proto(request).ok_or_else(missing_field)?;
        let reply = self.core()?.call(move |core, now| {
            let may_reduce = core.scheduler.report_copy(worker, id, &report, now);
            Some(proto::CopyReportReply {
                outputs: Some(map_outputs(&core.scheduler, id.job, since)?),
                may_reduce,
            })
        });
        Ok(Response::new(reply.await.map_err(call_failed)?.ok_or_else(job_not_found)?))
    }

    async fn report_job_commit(
        &self,
        request: Request<proto::JobCommitReport>,
    ) -> RpcResult<proto::Empty> {
        let request = request.into_inner();
        let id = attempt_from_proto(request.attempt.as_ref().ok_or_else(missing_field)?);
        let (worker, result) = (WorkerId(request.worker), request.error.map_or(Ok(()), Err));
        let recorded =
            self.core()?.call(move |core, _| core.scheduler.record_job_commit(worker, id, result));
        recorded.await.map_err(call_failed)?;
        Ok(Response::new(proto::Empty {}))
    }

    async fn leave(&self, request: Request<HeartbeatRequest>) -> RpcResult<proto::LeaveReply> {
        let heartbeat = request.into_inner();
        let (worker, epoch) = (WorkerId(heartbeat.worker), WorkerEpoch(heartbeat.life));
        let result = self.core()?.call(move |core, now| core.scheduler.leave(worker, epoch, now));
        result.await.map_err(call_failed)?;
        Ok(Response::new(proto::LeaveReply {}))
    }
}
