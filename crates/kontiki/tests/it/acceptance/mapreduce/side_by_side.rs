//! Benchmark of Kontiki, single-purpose programs, DuckDB and Spark in one run of
//! `bench/mr/side-by-side.py`.
//!
//! A small run is only a smoke test: it is too short for meaningful measurements.

use anyhow::{Context as _, Result};
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

use crate::acceptance::goals::Goal;
use crate::acceptance::{Context, Measurements, require_programs};
use crate::support::libraries::install_dir;
use kontiki_testkit::program::Program;

const TIMEOUT: Duration = Duration::from_secs(25 * 60);

const GOALS: [Goal; 6] = [
    Goal::AtMost("wc_vs_yardstick", 1.5),
    Goal::AtMost("indexer_vs_yardstick", 1.5),
    Goal::AtMost("sort_vs_yardstick", 2.0),
    Goal::AtMost("grep_seconds", 0.5),
    Goal::AtMost("small_threads_seconds", 0.06),
    Goal::AtMost("small_seconds", 0.25),
];
/// Spark is only measured if it is installed.
const SPARK: &str = "wc_faster_than_spark";

#[test]
#[ignore = "nightly"]
fn nightly_jobs_beside_other_engines() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["python3"])?;
    let out = match context.small {
        true => context.scratch.join("mr.json"),
        false => context.root.join("bench/results/mr.json"),
    };
    let yardstick = context.root.join("bench/mr/yardstick");
    let target = install_dir("yardstick");
    Program::new("cargo")
        .args(["build", "--profile", context.scaled("release", "dev"), "--target-dir"])
        .args([&target])
        .current_dir(&yardstick)
        .output_with_timeout(TIMEOUT)?;
    let books = match std::env::var_os("KONTIKI_BOOKS") {
        Some(books) => books.into(),
        None => generate_corpus(context)?,
    };
    let mut script = Program::new("python3")
        .args([context.root.join("bench/mr/side-by-side.py")])
        .args(["--rounds", context.scaled("3", "1"), "--text", context.scaled("1GiB", "4MiB")])
        .args(["--records", context.scaled("10000000", "20000")])
        .args(["--kontiki".as_ref(), context.binary.as_os_str()])
        .args([
            "--yardstick".as_ref(),
            target.join(context.scaled("release/yardstick", "debug/yardstick")).as_os_str(),
        ])
        .args(["--books".as_ref(), books.as_os_str()])
        .args(["--directory".as_ref(), context.scratch.join("data").as_os_str()])
        .args(["--results".as_ref(), out.as_os_str()]);
    if let Some(python) = std::env::var_os("KONTIKI_BENCH_PYTHON") {
        script = script.args(["--python".as_ref(), python.as_os_str()]);
    }
    println!("{}", script.output_with_timeout(TIMEOUT)?.trim_end());
    let results = std::fs::read_to_string(&out).with_context(|| out.display().to_string())?;
    let results: Value = serde_json::from_str(&results)?;
    let comparisons = results["comparisons"].as_object().cloned().unwrap_or_default();
    let spark = comparisons.contains_key(SPARK).then_some(Goal::AtLeast(SPARK, 8.0));
    let all: Vec<Goal> = GOALS.into_iter().chain(spark).collect();
    context.with_goals(comparisons, &all)
}

/// Generates a text corpus, for use when no books are configured.
fn generate_corpus(context: &Context) -> Result<PathBuf> {
    let dir = context.scratch.join("books");
    Program::new(&context.binary)
        .args(["mr", "gen", "text", "--size", "3300KiB", "--files", "8", "--output"])
        .args([&dir])
        .output_with_timeout(TIMEOUT)?;
    Ok(dir)
}
