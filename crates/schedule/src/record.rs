//! Journal records, which hold only the state that must survive a coordinator restart.
//!
//! Assignments, leases, heartbeats, failures and lost outputs are not journaled. Workers report
//! their attempts and outputs when they reconnect. Later reports are ignored.
//!
//! # Format
//! A record is a kind byte followed by its fields. Integers are LEB128, byte strings are prefixed
//! with their length, and lists with their count. Each record is one entry in the log, which
//! provides the checksums. Kind numbers are never reused, and an unknown kind is rejected.

use kontiki_types::{ByteReader, put_varint};

use crate::{AttemptId, AttemptRef, Counters, JobId, JobSpec, Outcome, Phase, TaskId, WorkerId};

/// A journal record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// A coordinator started on this journal.
    Started {
        /// The coordinator's epoch, which counts starts from 1.
        epoch: u32,
    },
    /// A job was submitted.
    Submitted {
        /// The job's id.
        job: JobId,
        /// The job's specification.
        spec: JobSpec,
    },
    /// A map attempt's output was accepted.
    Accepted {
        /// The map attempt.
        attempt: AttemptRef,
        /// The worker that holds the output.
        worker: WorkerId,
        /// The counters to add to the job's, unless the task was already counted.
        counters: Counters,
    },
    /// An attempt was granted permission to commit its output.
    Granted {
        /// The attempt.
        attempt: AttemptRef,
    },
    /// An attempt committed its output.
    Committed {
        /// The attempt.
        attempt: AttemptRef,
        /// The counters to add to the job's, unless the task was already counted.
        counters: Counters,
    },
    /// A job ended.
    Ended {
        /// The job.
        job: JobId,
        /// The job's outcome.
        outcome: Outcome,
    },
    /// A job's accumulated counters, in a checkpoint. With reserved names, they are the digest of a lost
    /// map instead, or record a restart of the reduce phase.
    Counted {
        /// The job.
        job: JobId,
        /// The counter values.
        counters: Counters,
        /// The tasks that were counted but whose output has since been lost.
        lost: Vec<TaskId>,
    },
}

/// An error decoding a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadRecord {
    /// An unknown kind, from another version or from corruption.
    UnknownKind(u8),
    /// The record is truncated, has trailing bytes, or contains an invalid value.
    Malformed,
}

impl std::fmt::Display for BadRecord {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::UnknownKind(kind) => write!(f, "unknown record kind {kind}"),
            Self::Malformed => f.write_str("malformed record"),
        }
    }
}

impl std::error::Error for BadRecord {}

const STARTED: u8 = 1;
const SUBMITTED: u8 = 2;
const ACCEPTED: u8 = 3;
const GRANTED: u8 = 4;
const COMMITTED: u8 = 5;
const ENDED: u8 = 6;
const COUNTED: u8 = 7;

impl Record {
    /// Encodes the record.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = RecordEncoder(Vec::new());
        match self {
            Self::Started { epoch } => {
                out.kind(STARTED);
                out.varint(u64::from(*epoch));
            }
            Self::Submitted { job, spec } => {
                out.kind(SUBMITTED);
                out.varint(job.0);
                out.spec(spec);
            }
            Self::Accepted { attempt, worker, counters } => {
                out.kind(ACCEPTED);
                out.attempt(attempt);
                out.varint(worker.0);
                out.counters(counters);
            }
            Self::Granted { attempt } => {
                out.kind(GRANTED);
                out.attempt(attempt);
            }
            Self::Committed { attempt, counters } => {
                out.kind(COMMITTED);
                out.attempt(attempt);
                out.counters(counters);
            }
            Self::Ended { job, outcome } => {
                out.kind(ENDED);
                out.varint(job.0);
                out.outcome(outcome);
            }
            Self::Counted { job, counters, lost } => {
                out.kind(COUNTED);
                out.varint(job.0);
                out.counters(counters);
                out.varint(lost.len() as u64);
                for task in lost {
                    out.task(*task);
                }
            }
        }
        out.0
    }

    /// Decodes a record, which must span all of `bytes`.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid result of [`Record::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, BadRecord> {
        let (kind, rest) = bytes.split_first().ok_or(BadRecord::Malformed)?;
        if !(STARTED..=COUNTED).contains(kind) {
            return Err(BadRecord::UnknownKind(*kind));
        }
        let mut bytes = RecordDecoder(ByteReader::new(rest));
        let record = bytes.record(*kind).ok_or(BadRecord::Malformed)?;
        if bytes.0.is_empty() { Ok(record) } else { Err(BadRecord::Malformed) }
    }
}

struct RecordEncoder(Vec<u8>);

impl RecordEncoder {
    fn kind(&mut self, kind: u8) {
        self.0.push(kind);
    }

    fn varint(&mut self, number: u64) {
        put_varint(&mut self.0, number);
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.varint(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    fn task(&mut self, task: TaskId) {
        self.varint(u64::from(task.number) << 1 | u64::from(task.phase == Phase::Reduce));
    }

    fn attempt(&mut self, attempt: &AttemptRef) {
        self.varint(attempt.job.0);
        self.task(attempt.task);
        self.varint(attempt.attempt.0);
    }

    fn spec(&mut self, spec: &JobSpec) {
        self.bytes(spec.name.as_bytes());
        for number in [spec.maps, spec.reduces, spec.failures_max, spec.skip_bad_records.into()] {
            self.varint(u64::from(number));
        }
        self.varint(spec.token);
        self.bytes(&spec.payload);
    }

    fn counters(&mut self, counters: &Counters) {
        self.varint(counters.len() as u64);
        for (group, name, sum) in counters.iter() {
            self.bytes(group.as_bytes());
            self.bytes(name.as_bytes());
            // Zigzag encoding keeps small numbers of either sign short.
            self.varint((sum << 1 ^ sum >> 63) as u64);
        }
    }

    fn outcome(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Done => self.varint(0),
            Outcome::Failed(message) => {
                self.varint(1);
                self.bytes(message.as_bytes());
            }
            Outcome::Cancelled => self.varint(2),
        }
    }
}

struct RecordDecoder<'a>(ByteReader<'a>);

impl RecordDecoder<'_> {
    fn record(&mut self, kind: u8) -> Option<Record> {
        Some(match kind {
            STARTED => Record::Started { epoch: self.varint_u32()? },
            SUBMITTED => Record::Submitted { job: self.job()?, spec: self.spec()? },
            ACCEPTED => Record::Accepted {
                attempt: self.attempt()?,
                worker: WorkerId(self.varint()?),
                counters: self.counters()?,
            },
            GRANTED => Record::Granted { attempt: self.attempt()? },
            COMMITTED => Record::Committed { attempt: self.attempt()?, counters: self.counters()? },
            ENDED => Record::Ended { job: self.job()?, outcome: self.outcome()? },
            COUNTED => Record::Counted {
                job: self.job()?,
                counters: self.counters()?,
                lost: self.tasks()?,
            },
            _ => return None,
        })
    }

    /// Reads a varint, and rejects overlong encodings.
    fn varint(&mut self) -> Option<u64> {
        let start = self.0.position();
        let number = self.0.varint().ok()?;
        let shortest = (number | 1).ilog2() as usize / 7 + 1;
        (self.0.position() - start == shortest).then_some(number)
    }

    fn varint_u32(&mut self) -> Option<u32> {
        u32::try_from(self.varint()?).ok()
    }

    fn bytes(&mut self) -> Option<&[u8]> {
        let length = usize::try_from(self.varint()?).ok()?;
        self.0.take(length)
    }

    fn text(&mut self) -> Option<String> {
        String::from_utf8(self.bytes()?.to_vec()).ok()
    }

    fn job(&mut self) -> Option<JobId> {
        self.varint().map(JobId)
    }

    fn task(&mut self) -> Option<TaskId> {
        let number = self.varint()?;
        let phase = if number & 1 == 0 { Phase::Map } else { Phase::Reduce };
        Some(TaskId { phase, number: u32::try_from(number >> 1).ok()? })
    }

    fn tasks(&mut self) -> Option<Vec<TaskId>> {
        let count = self.varint()?;
        // Do not preallocate, since the count is untrusted.
        (0..count).map(|_| self.task()).collect()
    }

    fn attempt(&mut self) -> Option<AttemptRef> {
        let (job, task) = (self.job()?, self.task()?);
        Some(AttemptRef { job, task, attempt: AttemptId(self.varint()?) })
    }

    fn spec(&mut self) -> Option<JobSpec> {
        let name = self.text()?;
        let (maps, reduces, failures_max) =
            (self.varint_u32()?, self.varint_u32()?, self.varint_u32()?);
        let skip_bad_records = match self.varint_u32()? {
            0 => false,
            1 => true,
            _ => return None,
        };
        let token = self.varint()?;
        let payload = self.bytes()?.to_vec();
        Some(JobSpec { name, maps, reduces, failures_max, skip_bad_records, token, payload })
    }

    fn counters(&mut self) -> Option<Counters> {
        let count = self.varint()?;
        let mut counters = Counters::new();
        for _ in 0..count {
            let (group, name, sum) = (self.text()?, self.text()?, self.varint()?);
            counters.add(&group, &name, (sum >> 1) as i64 ^ -((sum & 1) as i64));
        }
        Some(counters)
    }

    fn outcome(&mut self) -> Option<Outcome> {
        Some(match self.varint()? {
            0 => Outcome::Done,
            1 => Outcome::Failed(self.text()?),
            2 => Outcome::Cancelled,
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn counters() -> impl Strategy<Value = Counters> {
        vec(("\\PC{0,5}", "[a-z]{0,3}", any::<i64>()), 0..4).prop_map(|list| {
            let mut counters = Counters::new();
            for (group, name, sum) in list {
                counters.add(&group, &name, sum);
            }
            counters
        })
    }

    fn attempt() -> impl Strategy<Value = AttemptRef> {
        (any::<u64>(), any::<bool>(), any::<u32>(), any::<u64>()).prop_map(
            |(job, map, number, attempt)| {
                let task = if map { TaskId::map(number) } else { TaskId::reduce(number) };
                AttemptRef { job: JobId(job), task, attempt: AttemptId(attempt) }
            },
        )
    }

    fn record() -> impl Strategy<Value = Record> {
        let outcome = prop_oneof![
            Just(Outcome::Done),
            "\\PC*".prop_map(Outcome::Failed),
            Just(Outcome::Cancelled)
        ];
        let spec = ("\\PC*", any::<(u32, u32, u32, bool, u64)>(), vec(any::<u8>(), 0..40))
            .prop_map(|(name, (maps, reduces, failures_max, skip_bad_records, token), payload)| {
                JobSpec { name, maps, reduces, failures_max, skip_bad_records, token, payload }
            });
        prop_oneof![
            any::<u32>().prop_map(|epoch| Record::Started { epoch }),
            (any::<u64>(), spec)
                .prop_map(|(job, spec)| Record::Submitted { job: JobId(job), spec }),
            (attempt(), any::<u64>(), counters()).prop_map(|(attempt, worker, counters)| {
                Record::Accepted { attempt, worker: WorkerId(worker), counters }
            }),
            attempt().prop_map(|attempt| Record::Granted { attempt }),
            (attempt(), counters())
                .prop_map(|(attempt, counters)| Record::Committed { attempt, counters }),
            (any::<u64>(), outcome)
                .prop_map(|(job, outcome)| Record::Ended { job: JobId(job), outcome }),
            (any::<u64>(), counters(), vec(attempt(), 0..4)).prop_map(|(job, counters, lost)| {
                let lost = lost.into_iter().map(|attempt| attempt.task).collect();
                Record::Counted { job: JobId(job), counters, lost }
            }),
        ]
    }

    proptest! {
        #[test]
        fn record_round_trips(record in record()) {
            let bytes = record.encode();
            prop_assert_eq!(Record::decode(&bytes), Ok(record));
            for end in 0..bytes.len() {
                prop_assert!(Record::decode(&bytes[..end]).is_err());
            }
            prop_assert!(Record::decode(&[&bytes[..], &[0]].concat()).is_err());
        }

        #[test]
        fn arbitrary_bytes_decode_or_fail(mut bytes in vec(any::<u8>(), 0..60), kind in 0..9_u8) {
            if let Some(first) = bytes.first_mut() {
                *first = kind;
            }
            // Counters may be unordered or duplicated, so a decoded record need not re-encode to
            // the same bytes. It must still round-trip to the same record.
            if let Ok(record) = Record::decode(&bytes) {
                prop_assert_eq!(Record::decode(&record.encode()), Ok(record));
            }
        }
    }

    #[test]
    fn rejects_unknown_kind() {
        assert_eq!(Record::decode(&[200, 1]), Err(BadRecord::UnknownKind(200)));
        assert_eq!(Record::decode(&[]), Err(BadRecord::Malformed));
    }
}
