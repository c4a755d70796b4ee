//! Job logs and counters on stderr, in Hadoop's format, which other programs parse.

use std::io::{Write, stderr};

use kontiki_mapreduce::local::Summary;
use kontiki_mapreduce::rpc::proto::JobStatus;
use kontiki_terminal::calendar::{format_time, now_ms};

use crate::mr::report::user_counters;

/// Prints a line to stderr, ignoring errors.
pub(super) fn print_stderr(line: std::fmt::Arguments<'_>) {
    let _ = writeln!(stderr(), "{line}");
}

/// Prints a line in Hadoop's log format.
pub(super) fn log(level: &str, logger: &str, message: &str) {
    let time = format_time(now_ms().cast_signed(), "%F %T,%3f");
    print_stderr(format_args!("{time} {level} {logger}: {message}"));
}

/// A job's framework counters, under Hadoop's names.
type FrameworkCounters = [(&'static str, i64); 8];

/// Logs the counters of a local job.
pub(super) fn log_local_counters(summary: &Summary) {
    let (map, reduce) = (&summary.map, &summary.reduce);
    let framework = [
        ("Map input records", map.input_records),
        ("Map output records", if map.emitted > 0 { map.emitted } else { map.output_records }),
        ("Map output bytes", map.emitted_bytes),
        ("Reduce shuffle bytes", reduce.fetched_bytes),
        ("Reduce input groups", reduce.keys),
        ("Reduce input records", reduce.records),
        ("Reduce output records", reduce.output_records),
        ("Spilled Records", map.records),
    ];
    let framework = framework.map(|(name, sum)| (name, i64::try_from(sum).unwrap_or(i64::MAX)));
    log_counters(&framework, user_counters(summary));
}

/// Logs the counters of a job that a coordinator ran.
pub(super) fn log_cluster_counters(status: &JobStatus) {
    let all_counters = status.counters.iter();
    let builtin = |name: &str| {
        let found =
            all_counters.clone().find(|entry| entry.group == "kontiki" && entry.name == name);
        found.map_or(0, |counter| counter.sum)
    };
    let emitted = builtin("map_emitted");
    let framework = [
        ("Map input records", builtin("map_input_records")),
        ("Map output records", if emitted > 0 { emitted } else { builtin("map_output_records") }),
        ("Map output bytes", builtin("map_emitted_bytes")),
        ("Reduce shuffle bytes", builtin("reduce_fetched_bytes")),
        ("Reduce input groups", builtin("reduce_keys")),
        ("Reduce input records", builtin("reduce_records")),
        ("Reduce output records", builtin("reduce_output_records")),
        ("Spilled Records", builtin("map_records")),
    ];
    let user_defined = all_counters.clone().filter(|counter| counter.group != "kontiki");
    log_counters(
        &framework,
        user_defined.map(|counter| (&*counter.group, &*counter.name, counter.sum)),
    );
}

fn log_counters<'a>(
    framework: &FrameworkCounters,
    user_defined: impl Iterator<Item = (&'a str, &'a str, i64)>,
) {
    log("INFO", "mapreduce.Job", &format_counters(framework, user_defined));
}

fn format_counters<'a>(
    framework: &FrameworkCounters,
    user_defined: impl Iterator<Item = (&'a str, &'a str, i64)>,
) -> String {
    let mut text = "\n\tMap-Reduce Framework".to_owned();
    for (name, sum) in framework {
        text += &format!("\n\t\t{name}={sum}");
    }
    let (mut last, mut count) = ("", framework.len());
    for (group, name, sum) in user_defined {
        if group != last {
            text += &format!("\n\t{group}");
            last = group;
        }
        text += &format!("\n\t\t{name}={sum}");
        count += 1;
    }
    format!("Counters: {count}{text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_counters_like_hadoop() {
        let framework = [("Map input records", 1); 8];
        let text =
            format_counters(&framework, [("g", "a", 2), ("g", "b", -3), ("h", "a", 4)].into_iter());
        assert!(
            text.starts_with("Counters: 11\n\tMap-Reduce Framework\n\t\tMap input records=1\n")
        );
        assert!(text.ends_with("\n\tg\n\t\ta=2\n\t\tb=-3\n\th\n\t\ta=4"));
    }
}
