//! The MapReduce task scheduler, as a sans-IO state machine.
//!
//! It decides which worker runs which attempt, whose output is accepted, and what must be durable
//! before a reply is sent. It uses no I/O, clock or threads, and its only randomness comes from a
//! seed.
//!
//! # Driving the scheduler
//! 1. Create it with [`Scheduler::recover`] from the journal's records, or with [`Scheduler::new`].
//! 2. For each event, call the matching method with a monotonic `now`: [`Scheduler::submit`],
//!    [`Scheduler::register`], [`Scheduler::pull`], [`Scheduler::heartbeat`], [`Scheduler::report`]
//!    and so on. Call [`Scheduler::tick`] at [`Scheduler::next_deadline`].
//! 3. Then call [`Scheduler::poll`] until it returns `None`, and execute the outputs in order. Pass
//!    [`Output::Write`] to [`persist`], which is the only source of the receipt for
//!    [`Scheduler::persisted`]. All other outputs can be sent immediately, because the scheduler
//!    withholds them until the batches that they depend on are durable.
//!
//! # Model
//! A *job* consists of map and reduce *tasks*. Each execution of a task is an *attempt*, which runs
//! on one *worker* under a *lease*. Workers pull work, reporting their running attempts and free
//! slots. Messages in either direction may be lost, delayed or duplicated.
//!
//! - All map tasks complete before any reduce task starts. With a [`CopyPhase`], a reducer keeps what
//!   it has copied, and lends its slot to the lost maps that it waits for.
//! - Map output stays on the worker that produced it, and is valid while that worker is alive. When
//!   the worker is lost, so are all its outputs, and their map tasks are re-executed.
//! - A task that writes job output (a reduce, or a map in a map-only job) writes it under a
//!   temporary name and then requests permission to commit. One attempt gets the *grant*, moves its
//!   output into place, and reports it as *committed*.
//! - A straggler or a task without progress gets a speculative *backup* attempt, and the first attempt
//!   to finish wins.
//! - If a map's second output differs from its first, the reduce phase restarts.
//! - Jobs share the slots fairly. A failed task is retried on another worker, and a worker that keeps
//!   failing is avoided. [`JobLimits`] adds backoff, and contains tasks that kill their workers.
//!
//! # Invariants
//! - At most one attempt per task holds a grant. Another gets one only after the holder is known to
//!   be dead or its worker's lease has expired.
//! - Everything acknowledged to a worker or client is durable: submissions, accepted outputs,
//!   grants, commits and job outcomes.
//! - A task's counters are counted exactly once, however many of its attempts are accepted: a map's
//!   from its first accepted attempt, and a reduce's from its last.
//! - An attempt that reports complete output is accepted even if it was considered lost, unless
//!   another attempt was accepted first, or its input has changed.
//! - Memory use is proportional to the tasks, workers and running attempts, never to maps ×
//!   reduces.
//!
//! # Omitted on purpose
//! Reduce tasks do not start copying before the map phase ends. There is no locality-aware
//! placement. Running tasks are not preempted.

pub mod bisect;
mod config;
mod copy_phase;
mod counters;
mod digest;
pub mod driver;
mod durations;
mod health;
mod ids;
mod job;
mod outcome;
mod output;
mod persist;
mod record;
mod restarts;
mod retry;
mod scheduler;
mod task;
mod worker;

pub use config::{Config, JobLimits, JobSpec, SLOTS_MAX, TASKS_MAX};
pub use copy_phase::{CopyPhase, CopyReport, CopyStage, UnreachableWorker};
pub use counters::{COUNTERS_MAX, Counters, NAME_BYTES_MAX};
pub use digest::MapDigest;
pub use ids::{
    AttemptId, AttemptRef, JobId, ParseJobIdError, Phase, TaskId, WorkerEpoch, WorkerId,
};
pub use job::{ERROR_BYTES_MAX, TaskError};
pub use outcome::Outcome;
pub use output::{Assignment, MapOutput, Output, Verdict, Work};
pub use persist::{Journal, NoJournal, Receipt, WriteBatch, persist};
pub use record::{BadRecord, Record};
pub use retry::backoff;
pub use scheduler::{
    AttemptStatus, JobStatus, PhaseStatus, RecoverError, Scheduler, SubmitError, WaitReason,
    WorkerStatus,
};
pub use task::PhaseCounts;
pub use worker::{
    Cause, Failure, Heartbeat, HeartbeatReply, HeldOutput, Registration, Report, RunningAttempt,
    STATUS_BYTES_MAX, UnknownWorker, truncate,
};

use task::Task;
