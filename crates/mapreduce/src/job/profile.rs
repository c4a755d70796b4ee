//! The part of a job description that the coordinator reads: facts for the status page, and
//! scheduling limits.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::{SystemTime, UNIX_EPOCH};

use chrono::{DateTime, SecondsFormat};
use kontiki_objects::is_url;
use kontiki_schedule::JobLimits;
use serde::{Deserialize, Serialize};

use crate::input::MapTask;
use crate::job::spec::Application;
use crate::storage::store::is_store;

/// The number of input files that a profile names.
const NAMES_MAX: usize = 3;

/// A job's profile.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct JobProfile {
    pub(crate) command: String,
    pub(crate) input: String,
    pub(crate) output: String,
    /// The time at which the driver described the job, in seconds since the Unix epoch.
    pub(crate) started: u64,
    #[serde(rename = "has_no_backups")]
    pub(crate) has_no_map_backups: bool,
    pub(crate) has_no_reduce_backups: bool,
    pub(crate) has_job_commit: bool,
    pub(crate) running_max: Option<u32>,
    pub(crate) pool: Option<u64>,
    pub(crate) item_retries: Option<u32>,
    /// The first task and item number of each run of consecutive items in a wave.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) item_runs: Vec<(u32, u64)>,
}

impl JobProfile {
    pub(crate) fn new(application: &Application, maps: &[MapTask], output: &[u8]) -> Self {
        let mut files: Vec<_> = maps.iter().flat_map(|map| &map.parts).collect();
        files.dedup_by_key(|part| part.file);
        let names = files.iter().take(NAMES_MAX).map(|part| String::from_utf8_lossy(&part.name));
        let mut input = names.collect::<Vec<_>>().join(", ");
        if files.len() > NAMES_MAX {
            input += &format!(" and {} more", files.len() - NAMES_MAX);
        }
        Self {
            command: application.describe(),
            input,
            output: String::from_utf8_lossy(output).into_owned(),
            started: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
            ..Self::default()
        }
    }

    /// Extracts the profile from an encoded description. Those in early journals have none.
    pub(crate) fn from_payload(payload: &[u8]) -> Self {
        #[derive(Deserialize)]
        struct Description {
            profile: JobProfile,
        }
        serde_json::from_slice(super::payload::head(payload))
            .map(|Description { profile }| profile)
            .unwrap_or_default()
    }

    /// Returns the number of the item that a map task runs, if the job is a wave.
    pub(crate) fn item_of(&self, task: u32) -> Option<u64> {
        let runs = self.item_runs.partition_point(|(first, _)| *first <= task);
        let (first, item) = self.item_runs.get(runs.checked_sub(1)?)?;
        item.checked_add(task.checked_sub(*first)?.into())
    }

    pub(crate) fn limits(&self) -> JobLimits {
        let mut limits = JobLimits::distributed(self.item_retries);
        limits.pool = self.pool;
        (limits.has_copy_phase, limits.has_job_commit) = (true, self.has_job_commit);
        limits.has_no_map_backups = self.has_no_map_backups;
        limits.has_no_reduce_backups = self.has_no_reduce_backups;
        limits.running_max = self.running_max;
        limits.has_irrevocable_commits = is_store(self.output.as_bytes());
        limits.exclusive_output = self.object_prefix();
        limits
    }

    /// Returns a hash of the output's URL, if it is in an object store, which has no fence.
    fn object_prefix(&self) -> Option<u64> {
        let url = self.output.as_bytes();
        let (scheme, rest) =
            self.output.split_once("://").filter(|_| is_url(url) && !is_store(url))?;
        let scheme = if ["s3a", "s3n"].contains(&scheme) { "s3" } else { scheme };
        let (host, key) = rest.split_once('/').unwrap_or((rest, ""));
        let host = if (scheme, host) == ("file", "localhost") { "" } else { host };
        let prefix = (scheme, host, key.trim_matches('/'));
        Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(prefix))
    }

    /// Formats the start time in RFC 3339, if it is known.
    pub(crate) fn start_time(&self) -> Option<String> {
        let seconds = i64::try_from(self.started).ok().filter(|seconds| *seconds > 0)?;
        Some(DateTime::from_timestamp(seconds, 0)?.to_rfc3339_opts(SecondsFormat::Secs, true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_start_time() {
        let time = |started| JobProfile { started, ..JobProfile::default() }.start_time();
        assert_eq!(time(1_709_251_199).as_deref(), Some("2024-02-29T23:59:59Z"));
        assert_eq!((time(0), time(u64::MAX)), (None, None));
    }
}
