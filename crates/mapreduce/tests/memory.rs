//! Tests that a process's peak memory, as measured by the operating system, stays within its
//! workers' budgets plus 48 MiB.
//!
//! Each test runs its job in a child process, which is this program running the same test.

use std::env;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::process::Command;

use kontiki_mapreduce::api::{
    Emit, HashPartition, Job, Mapper, NoCombiner, Output, Record, Reducer, Values,
};
use kontiki_mapreduce::apps::{Sort, WordCount, sample};
use kontiki_mapreduce::error::{TaskError, UserError};
use kontiki_mapreduce::input::{list, plan};
use kontiki_mapreduce::local::{LocalJob, Progress, run};
use kontiki_mapreduce::task::{Compiled, Program};
use kontiki_mapreduce::text::generate::records;

const WORKERS: u32 = 2;
const MEMORY_BYTES: u64 = 8 << 20;
const ALLOWED_BYTES: u64 = WORKERS as u64 * MEMORY_BYTES + (48 << 20);

/// The input size of every case, which exceeds the process's memory limit.
const INPUT_BYTES: u64 = ALLOWED_BYTES * 3 / 2;

/// The variable that passes the job's directory to the child process.
const DIRECTORY: &str = "KONTIKI_MEMORY_TEST_DIR";

#[test]
fn large_records() {
    check("large_records", App::Sort, 2, |to| {
        let length = MEMORY_BYTES as usize / 4 - 16;
        for number in 0..INPUT_BYTES / length as u64 {
            let letter = b'a' + (number * 7 % 26) as u8;
            to.write_all(&vec![letter; length])?;
            writeln!(to, "{:09}", number * 7919 % 1000)?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "nightly"]
fn sort() {
    check("sort", App::Sort, 4, |to| records(INPUT_BYTES, 1, to).map(|_| ()));
}

#[test]
#[ignore = "nightly"]
fn many_reduces() {
    check("many_reduces", App::Sort, 2000, |to| records(INPUT_BYTES, 2, to).map(|_| ()));
}

#[test]
#[ignore = "nightly"]
fn one_key() {
    check("one_key", App::ByKey, 2, |to| {
        for number in 0..INPUT_BYTES / 100 {
            let key = if number % 2 == 0 { 0 } else { number };
            writeln!(to, "{key:010} {number:088}")?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "nightly"]
fn many_keys_combined() {
    check("many_keys_combined", App::WordCount, 4, |to| {
        let mut state = 1_u64;
        for _ in 0..INPUT_BYTES / 13 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let word: Vec<u8> = (0..12).map(|at| b'a' + (state >> (4 * at)) as u8 % 16).collect();
            to.write_all(&word)?;
            to.write_all(b"\n")?;
        }
        Ok(())
    });
}

#[derive(Clone, Copy, PartialEq)]
enum App {
    Sort,
    ByKey,
    WordCount,
}

/// A job that keys each line by its first word, and counts the bytes of each key's values.
struct ByKey;

struct FirstWordMapper;

impl Mapper for FirstWordMapper {
    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        let index = record.bytes.iter().position(|byte| *byte == b' ').unwrap_or_default();
        let (key, value) = record.bytes.split_at(index);
        out.emit(key, value);
        Ok(())
    }
}

struct ByteCountReducer;

impl Reducer for ByteCountReducer {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        let mut bytes = 0;
        while let Some(value) = values.next()? {
            bytes += value.len() as u64;
        }
        out.emit_number(key, bytes)
    }
}

impl Job for ByKey {
    type Mapper = FirstWordMapper;
    type Combiner = NoCombiner;
    type Reducer = ByteCountReducer;
    type Partition = HashPartition;

    fn mapper(&self) -> FirstWordMapper {
        FirstWordMapper
    }

    fn combiner(&self) -> Option<NoCombiner> {
        None
    }

    fn reducer(&self) -> ByteCountReducer {
        ByteCountReducer
    }

    fn partition(&self) -> HashPartition {
        HashPartition
    }
}

/// Runs the job, and checks its counts and this process's peak memory.
fn run_job(dir: &Path, app: App, reduces: u32) {
    let files = list(&[dir.join("in").to_str().unwrap()]).unwrap();
    let program: Box<dyn Program> = match app {
        App::WordCount => Box::new(Compiled(WordCount)),
        App::ByKey => Box::new(Compiled(ByKey)),
        App::Sort => Box::new(Compiled(Sort::new(sample(&files, reduces).unwrap()))),
    };
    let (output, work) = (dir.join("out"), dir.join("work"));
    fs::create_dir(&output).unwrap();
    fs::create_dir(&work).unwrap();
    let job = LocalJob {
        program: &*program,
        maps: &plan(&files, 32 << 20),
        reduces,
        workers: WORKERS,
        memory_bytes: MEMORY_BYTES,
        skip_bad_records: false,
        output: &output,
        work: &work,
    };
    let summary = run(&job, &Progress::default()).unwrap();
    assert!(summary.map.spills > 0, "{:?}", summary.map);
    let peak = kontiki_platform::memory::peak_resident_bytes().unwrap();
    assert!(peak <= ALLOWED_BYTES, "{} MiB, allowed {}", peak >> 20, ALLOWED_BYTES >> 20);

    let lines = summary.map.input_records;
    assert!(app == App::WordCount || summary.reduce.records == lines, "{summary:?}");
    if app == App::Sort {
        let count = |reduce| {
            let part = BufReader::new(File::open(output.join(format!("mr-out-{reduce}"))).unwrap());
            part.split(b'\n').count() as u64
        };
        assert_eq!((0..reduces).map(count).sum::<u64>(), lines);
    }
}

/// Generates the input, and runs the job in a child process. `test` names the caller.
fn check(test: &str, app: App, reduces: u32, generate: fn(&mut dyn Write) -> std::io::Result<()>) {
    if let Some(dir) = env::var_os(DIRECTORY) {
        return run_job(Path::new(&dir), app, reduces);
    }
    let dir = tempfile::tempdir().unwrap();
    let mut input = BufWriter::new(File::create(dir.path().join("in")).unwrap());
    generate(&mut input).and_then(|()| input.flush()).unwrap();
    let mut child = Command::new(env::current_exe().unwrap());
    child.args(["--include-ignored", "--exact", test]);
    let child = child.env(DIRECTORY, dir.path()).output().unwrap();
    assert!(child.status.success(), "{}", String::from_utf8_lossy(&child.stdout));
    assert!(dir.path().join("out/mr-out-0").exists(), "the child has run no job");
}
