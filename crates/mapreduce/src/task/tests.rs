//! Whole-job tests against the sequential oracle, with memory budgets that force spills.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::*;
use crate::api::{
    Accumulator, Combiner, Emit, HashPartition, Job, Mapper, NoCombiner, Output, Record, Reducer,
    Values,
};
use crate::apps::{Grep, Indexer, Sort, Top, WordCount, sample};
use crate::error::{TaskError, UserError};
use crate::input::{MapTask, list, plan};
use crate::shuffle::LocalFetch;

/// The output and statistics of a job's tasks.
struct JobResult {
    /// The output files' contents, in order.
    outputs: Vec<Vec<u8>>,
    maps: Vec<MapStats>,
    reduces: Vec<ReduceStats>,
    counters: Counters,
}

fn run(
    program: &dyn Program,
    input: &Path,
    split_bytes: u64,
    reduces: u32,
    memory_bytes: u64,
) -> Result<JobResult, TaskError> {
    let dir = tempfile::tempdir().unwrap();
    let files = list(&[input.to_str().unwrap()]).unwrap();
    let mut result = JobResult {
        outputs: Vec::new(),
        maps: Vec::new(),
        reduces: Vec::new(),
        counters: Counters::default(),
    };
    let attempt = |attempt| Attempt {
        job: 5,
        attempt,
        reduces,
        memory_bytes,
        work_dir: dir.path().to_owned(),
        skip: Vec::new(),
    };
    let tasks = plan(&files, split_bytes);
    let mut paths = Vec::new();
    for task in &tasks {
        let output = program.map(task, &attempt(u64::from(task.number)), &NoMonitor)?;
        paths.push(output.file);
        result.maps.push(output.figures);
        result.counters.add_all(&output.counters);
    }
    let fetch = LocalFetch::new(paths);
    for number in 0..reduces {
        let task = ReduceTask { number, maps: tasks.len() as u32 };
        let output = program.reduce(task, &fetch, &attempt(1000), &NoMonitor)?;
        let path = commit(&output.file, dir.path(), number).unwrap();
        result.outputs.push(fs::read(path).unwrap());
        result.reduces.push(output.figures);
        result.counters.add_all(&output.counters);
    }
    Ok(result)
}

fn sequential(program: &dyn Program, input: &Path) -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let output = dir.path().join("out");
    program.sequential(&list(&[input.to_str().unwrap()]).unwrap(), &output).unwrap();
    fs::read(output).unwrap()
}

fn sorted_lines(outputs: &[u8]) -> Vec<&[u8]> {
    let mut lines: Vec<&[u8]> = outputs.split_inclusive(|byte| *byte == b'\n').collect();
    lines.sort_unstable();
    lines
}

fn check(
    program: &dyn Program,
    input: &Path,
    split_bytes: u64,
    reduces: u32,
    memory: u64,
) -> JobResult {
    let result = run(program, input, split_bytes, reduces, memory).unwrap();
    let expected = sequential(program, input);
    assert!(
        sorted_lines(&result.outputs.concat()) == sorted_lines(&expected),
        "split {split_bytes}, reduces {reduces}, memory {memory}"
    );
    result
}

/// Generates pseudorandom text with `words` distinct words and up to ten per line.
fn text(words: u64, lines: usize, seed: u64) -> Vec<u8> {
    let mut state = seed;
    let mut next = move |below: u64| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % below
    };
    let mut text = Vec::new();
    for _ in 0..lines {
        for _ in 0..next(10) {
            // Words have one to twelve letters.
            let mut word = next(words) + 1;
            while word > 0 {
                text.push(b'a' + (word % 7) as u8);
                word /= 7;
            }
            text.push(b" ,1\t"[next(4) as usize]);
        }
        text.push(b'\n');
    }
    text
}

fn dir_with(files: &[(&str, &[u8])]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes) in files {
        fs::write(dir.path().join(name), bytes).unwrap();
    }
    dir
}

#[test]
fn built_in_jobs_match_sequential_run() {
    let (first, second) = (text(2000, 3000, 1), text(50, 2000, 2));
    let dir = dir_with(&[("one", &first), ("two", &second), ("empty", b"")]);
    let files = list(&[dir.path().to_str().unwrap()]).unwrap();
    for (split_bytes, reduces) in [(1 << 20, 10), (10_000, 3), (999, 1)] {
        let maps = plan(&files, split_bytes).len() as u32;
        check(&Compiled(WordCount), dir.path(), split_bytes, reduces, 1 << 20);
        check(&Compiled(Indexer), dir.path(), split_bytes, reduces, 1 << 20);
        check(&Compiled(Top::new(17)), dir.path(), split_bytes, 1, 1 << 20);
        let grep = Compiled(Grep::new(b"bcd", maps));
        let result = check(&grep, dir.path(), split_bytes, reduces, 1 << 20);
        assert!(result.outputs.concat() == sequential(&grep, dir.path()), "not in order");
        let sort = Compiled(Sort::new(sample(&files, reduces).unwrap()));
        let result = check(&sort, dir.path(), split_bytes, reduces, 1 << 20);
        assert!(result.outputs.concat() == sequential(&sort, dir.path()), "not in order");
        assert!(result.outputs.iter().all(|output| !output.is_empty()), "an empty range");
    }
}

#[test]
fn small_buffers_spill_and_merge() {
    let bytes = text(1 << 40, 40_000, 3);
    let dir = dir_with(&[("one", &bytes)]);
    let result = check(&Compiled(WordCount), dir.path(), 1 << 30, 4, 1 << 19);
    assert!(result.maps[0].spills > 16, "{:?}", result.maps);
    assert!(result.maps[0].spilled_bytes > 0, "{:?}", result.maps);
    let files = list(&[dir.path().to_str().unwrap()]).unwrap();
    let sort = Compiled(Sort::new(sample(&files, 3).unwrap()));
    let result = check(&sort, dir.path(), 100_000, 3, 1 << 18);
    assert!(result.maps.iter().any(|figures| figures.spills > 0), "{:?}", result.maps);
    assert!(result.reduces.iter().any(|figures| figures.spilled_bytes > 0), "{:?}", result.reduces);
}

#[test]
fn stats_match_input() {
    let dir = dir_with(&[("one", b"a b a\nb a\n\nlast")]);
    let result = check(&Compiled(WordCount), dir.path(), 1 << 20, 1, 1 << 20);
    let map = result.maps[0];
    assert_eq!((map.input_bytes, map.input_records, map.emitted, map.records), (15, 4, 6, 3));
    assert_eq!(map.emitted_bytes, 9 + 6 * 8);
    let reduce = result.reduces[0];
    assert_eq!((reduce.records, reduce.keys, reduce.output_records), (3, 3, 3));
    assert_eq!(result.outputs.concat(), b"a 3\nb 2\nlast 1\n");
    assert_eq!(reduce.output_bytes, 15);
}

/// A job that collects each key's values in order.
struct Collect;

struct CollectMapper;

impl Mapper for CollectMapper {
    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        out.count("lines", "all", 1);
        if record.bytes == b"refuse" {
            return Err("refused".into());
        }
        assert!(record.bytes != b"panic", "test panic");
        let (key, value) = record.bytes.split_at(record.bytes.len().min(1));
        out.emit(key, value);
        Ok(())
    }
}

struct CollectReducer;

impl Reducer for CollectReducer {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        out.count("keys", "all", 1);
        if key == b"!" {
            // Consume only one value.
            values.next()?;
            return out.line(b"!");
        }
        out.write(key)?;
        while let Some(value) = values.next()? {
            out.write(b" ")?;
            out.write(value)?;
        }
        out.end_line()
    }
}

impl Job for Collect {
    type Mapper = CollectMapper;
    type Combiner = NoCombiner;
    type Reducer = CollectReducer;
    type Partition = HashPartition;

    fn mapper(&self) -> CollectMapper {
        CollectMapper
    }

    fn combiner(&self) -> Option<NoCombiner> {
        None
    }

    fn reducer(&self) -> CollectReducer {
        CollectReducer
    }

    fn partition(&self) -> HashPartition {
        HashPartition
    }
}

#[test]
fn values_arrive_in_input_order() {
    let lines: String =
        (0..20_000).map(|n| format!("{}{n}\n", ["a", "b", "!", "c"][n % 4])).collect();
    let dir = dir_with(&[("one", lines.as_bytes())]);
    let result = check(&Compiled(Collect), dir.path(), 7001, 2, 1 << 16);
    assert_eq!(result.counters.get("lines", "all"), 20_000);
    assert_eq!(result.counters.get("keys", "all"), 4);
}

#[test]
fn handles_skewed_key() {
    let lines: String = (0..60_000)
        .map(|n| if n % 2 == 0 { format!("k{n}\n") } else { format!("{n}\n") })
        .collect();
    let dir = dir_with(&[("one", lines.as_bytes())]);
    let result = check(&Compiled(Collect), dir.path(), 100_000, 3, 1 << 16);
    assert!(result.maps.iter().all(|figures| figures.spills > 0));
}

#[test]
fn record_limit_is_quarter_of_memory() {
    let memory = 1 << 20;
    let long = |length: usize| {
        let mut lines = vec![b'x'; length];
        lines.extend_from_slice(b"\nshort\n");
        lines.extend(vec![b'y'; length]);
        lines
    };
    let dir = dir_with(&[("one", &long(memory / 4)), ("two", &long(memory / 4))]);
    let sort = Compiled(Sort::new(vec![b"x".to_vec()]));
    check(&sort, dir.path(), 1 << 30, 2, memory as u64);
    check(&Compiled(Collect), dir.path(), 1 << 30, 2, memory as u64);
    check(&Compiled(WordCount), dir.path(), 1 << 30, 2, memory as u64 * 2);
    let dir = dir_with(&[("one", &long(memory / 4 + 1))]);
    let error = run(&sort, dir.path(), 1 << 30, 2, memory as u64).err().unwrap();
    assert!(matches!(error, TaskError::RecordTooLarge { .. }), "{error}");
}

#[test]
fn user_error_names_record() {
    for (word, message) in [("refuse", "refused"), ("panic", "test panic")] {
        let bytes = format!("fine\nfine too\n{word}\nfine\n");
        let dir = dir_with(&[("one", bytes.as_bytes())]);
        let error = run(&Compiled(Collect), dir.path(), 1 << 30, 2, 1 << 20).err().unwrap();
        let TaskError::User { message: actual, place: Some(place), suspects: Some(suspects) } =
            &error
        else {
            panic!("{error}")
        };
        assert_eq!((actual.as_str(), place.offset, suspects.clone()), (message, 14, 2..3));
        assert!(place.file.ends_with("one"));
    }
}

/// A job that concatenates values, so that they grow in the combiner.
struct Join;

struct JoinMapper;

impl Mapper for JoinMapper {
    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        let number: u64 = record.bytes.len() as u64 + record.offset;
        out.emit(format!("key-of-more-than-eight-{}", number % 7).as_bytes(), b"x");
        Ok(())
    }
}

struct Joiner;

impl Combiner for Joiner {
    fn fold(&mut self, _key: &[u8], accumulator: &mut Accumulator<'_>, value: &[u8]) {
        accumulator.append(value);
    }
}

impl Reducer for Joiner {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        let mut length = 0;
        while let Some(value) = values.next()? {
            assert!(value.iter().all(|byte| *byte == b'x'));
            length += value.len() as u64;
        }
        out.emit_number(key, length)
    }
}

impl Job for Join {
    type Mapper = JoinMapper;
    type Combiner = Joiner;
    type Reducer = Joiner;
    type Partition = HashPartition;

    fn mapper(&self) -> JoinMapper {
        JoinMapper
    }

    fn combiner(&self) -> Option<Joiner> {
        Some(Joiner)
    }

    fn reducer(&self) -> Joiner {
        Joiner
    }

    fn partition(&self) -> HashPartition {
        HashPartition
    }
}

#[test]
fn growing_accumulators_are_counted_once() {
    let dir = dir_with(&[("one", &text(100, 200_000, 4))]);
    let result = check(&Compiled(Join), dir.path(), 1 << 30, 2, 300_000);
    assert!(result.maps[0].spills > 0, "{:?}", result.maps);
}

/// A monitor that always cancels.
struct Cancelled;

impl Monitor for Cancelled {
    fn advanced(&self, _amount: u64) {}

    fn is_cancelled(&self) -> bool {
        true
    }
}

#[test]
fn cancelled_attempt_leaves_no_files() {
    let dir = dir_with(&[("one", b"a b\n")]);
    let work = tempfile::tempdir().unwrap();
    let tasks = plan(&list(&[dir.path().to_str().unwrap()]).unwrap(), 1000);
    let attempt = Attempt {
        job: 1,
        attempt: 1,
        reduces: 1,
        memory_bytes: 1 << 20,
        work_dir: work.path().to_owned(),
        skip: Vec::new(),
    };
    let error = Compiled(WordCount).map(&tasks[0], &attempt, &Cancelled).unwrap_err();
    assert!(matches!(error, TaskError::Cancelled));
    assert_eq!(fs::read_dir(work.path()).unwrap().count(), 0);
}

/// A monitor that records the reported progress and the expected total.
#[derive(Default)]
struct ProgressRecorder {
    advanced: AtomicU64,
    expected: AtomicU64,
}

impl Monitor for ProgressRecorder {
    fn advanced(&self, amount: u64) {
        self.advanced.fetch_add(amount, Relaxed);
    }

    fn expect(&self, remaining: u64) {
        self.advanced.store(0, Relaxed);
        self.expected.store(remaining, Relaxed);
    }

    fn is_cancelled(&self) -> bool {
        false
    }
}

/// Progress must also be right when runs do not fit in memory and need intermediate merges.
#[test]
fn reduce_reports_progress() {
    let lines: String = (0..30_000).map(|n| format!("{}{n}\n", ["a", "b", "c"][n % 3])).collect();
    let dir = dir_with(&[("one", lines.as_bytes())]);
    let work = tempfile::tempdir().unwrap();
    let tasks = plan(&list(&[dir.path().to_str().unwrap()]).unwrap(), 20_000);
    let attempt = Attempt {
        job: 1,
        attempt: 1,
        reduces: 1,
        memory_bytes: 1 << 16,
        work_dir: work.path().to_owned(),
        skip: Vec::new(),
    };
    let program = Compiled(Collect);
    let map = |task: &MapTask| program.map(task, &attempt, &NoMonitor).unwrap().file;
    let fetch = LocalFetch::new(tasks.iter().map(map).collect());
    let task = ReduceTask { number: 0, maps: tasks.len() as u32 };
    let recorder = ProgressRecorder::default();
    let stats = program.reduce(task, &fetch, &attempt, &recorder).unwrap().figures;
    let (advanced, expected) = (recorder.advanced.load(Relaxed), recorder.expected.load(Relaxed));
    assert!(stats.records == 30_000 && stats.spilled_bytes > 0, "{stats:?}");
    assert_eq!(expected, stats.records);
    assert!(advanced <= expected && advanced + 5000 > expected, "{advanced} of {expected}");
}

#[test]
fn corrupt_output_is_blamed_on_its_map() {
    let dir = dir_with(&[("one", &text(500, 500, 5))]);
    let work = tempfile::tempdir().unwrap();
    let tasks = plan(&list(&[dir.path().to_str().unwrap()]).unwrap(), 2000);
    let attempt = Attempt {
        job: 1,
        attempt: 1,
        reduces: 1,
        memory_bytes: 1 << 20,
        work_dir: work.path().to_owned(),
        skip: Vec::new(),
    };
    let program = Compiled(WordCount);
    let paths: Vec<_> =
        tasks.iter().map(|task| program.map(task, &attempt, &NoMonitor).unwrap().file).collect();
    let mut bytes = fs::read(&paths[2]).unwrap();
    bytes[100] ^= 4;
    fs::write(&paths[2], bytes).unwrap();
    let task = ReduceTask { number: 0, maps: tasks.len() as u32 };
    let error = program.reduce(task, &LocalFetch::new(paths), &attempt, &NoMonitor).unwrap_err();
    assert_eq!(error.lost_map(), Some(2), "{error}");
    let leftovers: BTreeMap<String, ()> = fs::read_dir(work.path())
        .unwrap()
        .map(|entry| (entry.unwrap().file_name().into_string().unwrap(), ()))
        .filter(|(name, ())| !name.starts_with("map-"))
        .collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
}

#[test]
fn bad_records_are_skipped_and_saved() {
    let dir = dir_with(&[("one", b"apple\nrefuse\nbanana\npanic\n"), ("two", b"avocado\n")]);
    let work = tempfile::tempdir().unwrap();
    let tasks = plan(&list(&[dir.path().to_str().unwrap()]).unwrap(), 1000);
    let program = Compiled(Collect);
    let mut attempt = Attempt {
        job: 1,
        attempt: 1,
        reduces: 1,
        memory_bytes: 1 << 20,
        work_dir: work.path().to_owned(),
        skip: vec![1],
    };
    let error = program.map(&tasks[0], &attempt, &NoMonitor).unwrap_err();
    assert!(
        matches!(&error, TaskError::User { suspects: Some(suspects), .. } if *suspects == (3..4))
    );
    let probe =
        |records, attempt: &Attempt| program.probe(&tasks[0], records, attempt, &NoMonitor).is_ok();
    assert!(probe(0..3, &attempt) && probe(4..9, &attempt) && !probe(2..4, &attempt));
    attempt.skip = vec![1, 3];
    assert!(probe(0..4, &attempt));
    let output = program.map(&tasks[0], &attempt, &NoMonitor).unwrap();
    assert_eq!((output.figures.input_records, output.figures.skipped_records), (4, 2));
    assert_eq!(fs::read(output.skipped.unwrap()).unwrap(), b"refuse\npanic\n");
    attempt.skip = Vec::new();
    let other = program.map(&tasks[1], &attempt, &NoMonitor).unwrap();
    assert!(other.skipped.is_none());
    let fetch = LocalFetch::new(vec![output.file, other.file]);
    let task = ReduceTask { number: 0, maps: 2 };
    let reduced = program.reduce(task, &fetch, &attempt, &NoMonitor).unwrap();
    assert_eq!(fs::read(reduced.file).unwrap(), b"a pple vocado\nb anana\n");
}
