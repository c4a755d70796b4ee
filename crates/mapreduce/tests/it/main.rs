//! End-to-end job tests through the public API.

mod access;
mod batches;
mod cluster;
mod dialects;
mod failures;
mod fuzz;
mod live;
mod objects;
mod own_job;
mod ownership;
mod saved_tables;
mod splits;
mod tables;
mod versions;
mod words;

use std::fs;
use std::path::Path;

use kontiki_mapreduce::input::{InputFile, MapTask, list, plan};
use kontiki_mapreduce::local::{LocalJob, Progress, Summary, run};
use kontiki_mapreduce::task::{Program, output_name};

/// The fixture: CRLF, letters of many scripts, no newline at the end.
const FIXTURE: &[u8] = include_bytes!("fixture.txt");

/// Creates a directory with a single file, `in.txt`.
fn input_file(bytes: &[u8]) -> (tempfile::TempDir, Vec<InputFile>) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("in.txt");
    fs::write(&path, bytes).unwrap();
    let files = list(&[path.to_str().unwrap()]).unwrap();
    (dir, files)
}

/// Runs a job, and returns its output files in order and its summary.
fn run_tasks(program: &dyn Program, maps: &[MapTask], reduces: u32) -> (Vec<Vec<u8>>, Summary) {
    let output = tempfile::tempdir().unwrap();
    let work = output.path().join("_work");
    fs::create_dir(&work).unwrap();
    let job = LocalJob {
        program,
        maps,
        reduces,
        workers: 2,
        memory_bytes: 4 << 20,
        skip_bad_records: false,
        output: output.path(),
        work: &work,
    };
    let summary = run(&job, &Progress::default()).unwrap();
    let read = |reduce| fs::read(output.path().join(output_name(reduce))).unwrap();
    ((0..reduces).map(read).collect(), summary)
}

/// Returns all lines in byte order, like `LC_ALL=C sort mr-out-*`.
fn sorted(outputs: &[Vec<u8>]) -> Vec<u8> {
    let combined = outputs.concat();
    let mut lines: Vec<&[u8]> = combined.split_inclusive(|byte| *byte == b'\n').collect();
    lines.sort_unstable();
    lines.concat()
}

/// Returns the output of the sequential run.
fn sequential(program: &dyn Program, files: &[InputFile]) -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let path: &Path = &dir.path().join("out");
    program.sequential(files, path).unwrap();
    fs::read(path).unwrap()
}

/// Plans tasks of about `split_bytes`.
fn tasks(files: &[InputFile], split_bytes: u64) -> Vec<MapTask> {
    plan(files, split_bytes)
}
