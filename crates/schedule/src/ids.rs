//! Ids of jobs, tasks, attempts and workers.

use std::fmt;

/// A job id. The upper half counts the coordinator's submissions. The lower half is random, so that
/// ids are not reused if a coordinator loses its journal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct JobId(pub u64);

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:08x}", self.0 >> 32, self.0 & 0xffff_ffff)
    }
}

impl fmt::Debug for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "job {self}")
    }
}

/// The error from parsing an invalid [`JobId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseJobIdError;

impl fmt::Display for ParseJobIdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("expected a job id like 1-0a1b2c3d")
    }
}

impl std::error::Error for ParseJobIdError {}

impl std::str::FromStr for JobId {
    type Err = ParseJobIdError;

    fn from_str(text: &str) -> Result<Self, ParseJobIdError> {
        let (high, low) = text.split_once('-').ok_or(ParseJobIdError)?;
        let high = u32::from_str_radix(high, 16).map_err(|_| ParseJobIdError)?;
        let low = u32::from_str_radix(low, 16).map_err(|_| ParseJobIdError)?;
        Ok(Self(u64::from(high) << 32 | u64::from(low)))
    }
}

/// A phase of a job. All map tasks complete before any reduce task starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Phase {
    /// The map phase, which turns input splits into intermediate data or, in a map-only job,
    /// output.
    Map,
    /// The reduce phase, which turns each partition of the intermediate data into output.
    Reduce,
}

/// A task of a job: `map 3` reads split 3, `reduce 3` writes `mr-out-3`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId {
    /// The task's phase.
    pub phase: Phase,
    /// The zero-based task number within the phase.
    pub number: u32,
}

impl TaskId {
    /// Returns the id of map task `number`.
    pub const fn map(number: u32) -> Self {
        Self { phase: Phase::Map, number }
    }

    /// Returns the id of reduce task `number`.
    pub const fn reduce(number: u32) -> Self {
        Self { phase: Phase::Reduce, number }
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let phase = match self.phase {
            Phase::Map => "map",
            Phase::Reduce => "reduce",
        };
        write!(f, "{phase} {}", self.number)
    }
}

impl fmt::Debug for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The id of one execution of a task on one worker. It is unique within a job, even across
/// coordinator restarts, because its upper bits hold the coordinator's epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct AttemptId(pub u64);

/// The number of low bits that count attempts within one coordinator epoch.
pub(crate) const ATTEMPT_BITS: u32 = 40;

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0 >> ATTEMPT_BITS, self.0 & ((1 << ATTEMPT_BITS) - 1))
    }
}

impl fmt::Debug for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a{self}")
    }
}

/// A fully qualified attempt id, which a coordinator can interpret even if it has no record of the
/// attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct AttemptRef {
    /// The job.
    pub job: JobId,
    /// The task.
    pub task: TaskId,
    /// The attempt.
    pub attempt: AttemptId,
}

/// A worker id: a random number stored in the worker's directory. A worker that restarts with the
/// same directory keeps its id, so its map outputs remain usable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct WorkerId(pub u64);

impl fmt::Display for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "w{self}")
    }
}

/// One run of a worker's process: a counter that is incremented on every start. A new epoch means
/// that the process has restarted and has no running attempts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct WorkerEpoch(pub u64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_id_round_trips() {
        for number in [0, 1, 0x1_0000_0002, u64::MAX] {
            assert_eq!(JobId(number).to_string().parse(), Ok(JobId(number)));
        }
        for text in ["", "1", "-", "1-x", "1-2-3", "100000000-1"] {
            assert_eq!(text.parse::<JobId>(), Err(ParseJobIdError), "{text}");
        }
    }
}
