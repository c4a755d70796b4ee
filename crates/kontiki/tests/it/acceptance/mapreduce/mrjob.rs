//! mrjob's word count example, run as a streaming job.

use anyhow::{Context as _, Result, ensure};
use std::time::Duration;

use crate::acceptance::{Context, Measurements, require_programs};
use crate::support::libraries::python;
use kontiki_testkit::program::Program;

const RUN_TIMEOUT: Duration = Duration::from_secs(180);

#[test]
#[ignore = "nightly"]
fn nightly_word_count_matches_shell_pipeline() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["python3"])?;
    let python = python("client-mrjob", "mrjob/requirements.txt");
    let python = python.context("mrjob cannot be installed")?;
    let (input, output) = (context.scratch.join("input"), context.scratch.join("output"));
    let size = context.scaled("512KiB", "64KiB");
    Program::new(&context.binary)
        .args(["mr", "gen", "text", "--size", size, "--files", "2", "--output"])
        .args([&input])
        .output_with_timeout(RUN_TIMEOUT)?;
    let command = |step: &str| {
        let module = "-m mrjob.examples.mr_word_freq_count --step-num=0";
        format!("{} {module} {step}", python.display())
    };
    let files = format!("{}/part-0 {}/part-1", input.display(), input.display());
    // Compute the expected output with a shell pipeline of the same commands.
    let pipeline = format!(
        "cat {files} | {} | LC_ALL=C sort | {} | LC_ALL=C sort",
        command("--mapper"),
        command("--reducer")
    );
    let expected = Program::new("sh").args(["-c", &pipeline]).output_with_timeout(RUN_TIMEOUT)?;
    Program::new(&context.binary)
        .args(["mr", "run", "--processes", "--workers", "2", "--reduces", "3", "--quiet"])
        .args(["--split-size", context.scaled("128KiB", "20KiB")])
        .args(["--mapper", &command("--mapper"), "--combiner", &command("--combiner")])
        .args(["--reducer", &command("--reducer")])
        .args(["--input".as_ref(), input.as_os_str(), "--output".as_ref(), output.as_os_str()])
        .output_with_timeout(RUN_TIMEOUT)?;
    let union = format!("cat {}/mr-out-* | LC_ALL=C sort", output.display());
    let found = Program::new("sh").args(["-c", &union]).output_with_timeout(RUN_TIMEOUT)?;
    ensure!(found == expected, "the output differs from that of the shell pipeline");
    ensure!(!found.is_empty(), "there is no output");
    Ok(Measurements::from_iter([("lines".to_owned(), found.lines().count().into())]))
}
