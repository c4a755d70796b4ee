//! An example custom job: finds the longest line for each first word.
//!
//! ```console
//! $ cargo run --release -p kontiki-mapreduce --example own_job -- OUTPUT-DIR INPUT...
//! $ cargo run ... -- --processes 4 OUTPUT-DIR INPUT...
//! ```
//! To run it on several machines, start `kontiki mr coordinator` on one of them, then:
//! ```console
//! $ own_job worker http://HOST:PORT DIR
//! $ own_job --coordinator http://HOST:PORT OUTPUT-DIR INPUT...
//! ```
//!
//! A job is a factory that creates a mapper, an optional combiner, a reducer and a partitioner for
//! each task attempt. Keys and values are opaque bytes. Here the key is a word and the value is a
//! line, and both the combiner and the reducer keep the longest line.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use kontiki_mapreduce::api::{
    Accumulator, Combiner, Emit, HashPartition, Job, Mapper, Output, Record, Reducer, Values,
};
use kontiki_mapreduce::client::{Client, JOB_DONE, SubmitOptions};
use kontiki_mapreduce::coordinator::{Coordinator, CoordinatorConfig};
use kontiki_mapreduce::error::{TaskError, UserError};
use kontiki_mapreduce::input::{SPLIT_BYTES, list, plan};
use kontiki_mapreduce::job::description::Description;
use kontiki_mapreduce::job::registry::Jobs;
use kontiki_mapreduce::job::spec::Application;
use kontiki_mapreduce::local::{LocalJob, Progress, clear, run};
use kontiki_mapreduce::rpc::access::Security;
use kontiki_mapreduce::task::{Compiled, MEMORY_BYTES};
use kontiki_mapreduce::worker::{Worker, WorkerConfig};
use kontiki_schedule::Config;
use tokio::runtime::Runtime;

const REDUCES: u32 = 4;

/// The job definition.
pub struct LongestLine;

/// A mapper that emits each line keyed by its first word. Blank lines are counted and skipped.
pub struct FirstWord;

impl Mapper for FirstWord {
    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        let line = record.bytes;
        match line.split(u8::is_ascii_whitespace).find(|word| !word.is_empty()) {
            Some(word) => out.emit(word, line),
            None => out.count("lines", "without a word", 1),
        }
        Ok(())
    }
}

/// A combiner and reducer that keeps the longest line. Ties are broken by byte order, so the result
/// does not depend on arrival order.
pub struct Longest;

fn is_better(line: &[u8], best: &[u8]) -> bool {
    (best.len(), line) < (line.len(), best)
}

impl Combiner for Longest {
    fn fold(&mut self, _key: &[u8], accumulator: &mut Accumulator<'_>, value: &[u8]) {
        if is_better(value, accumulator.bytes()) {
            accumulator.replace(value);
        }
    }
}

impl Reducer for Longest {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        let mut best: Vec<u8> = Vec::new();
        // Values are streamed, so only one is in memory at a time.
        while let Some(line) = values.next()? {
            if best.is_empty() || is_better(line, &best) {
                best.clear();
                best.extend_from_slice(line);
            }
        }
        out.write(key)?;
        out.write(format!(" {} ", best.len()).as_bytes())?;
        out.line(&best)
    }
}

impl Job for LongestLine {
    type Mapper = FirstWord;
    type Combiner = Longest;
    type Reducer = Longest;
    type Partition = HashPartition;

    fn mapper(&self) -> FirstWord {
        FirstWord
    }

    fn combiner(&self) -> Option<Longest> {
        Some(Longest)
    }

    fn reducer(&self) -> Longest {
        Longest
    }

    fn partition(&self) -> HashPartition {
        HashPartition
    }
}

/// Returns the job registry for this program's workers.
fn jobs() -> Jobs {
    Jobs::new().with("longest-line", |_parameters| Ok(LongestLine))
}

/// Runs as the driver or local runner, or as a worker if the first argument is `worker`.
fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["worker", url, dir] => run_worker(url, Path::new(dir)),
        ["--coordinator", url, output, inputs @ ..] => submit(url, output, inputs),
        ["--processes", count, output, inputs @ ..] => {
            run_in_processes(count.parse()?, output, inputs)
        }
        [output, inputs @ ..] => run_in_threads(output, inputs),
        [] => Err("usage: own_job [--coordinator URL | --processes N] OUTPUT-DIR INPUT...\n\
                          own_job worker URL DIR"
            .into()),
    }
}

/// Runs the job on threads of this process.
fn run_in_threads(output: &str, inputs: &[&str]) -> Result<(), Box<dyn Error>> {
    let output = Path::new(output);
    let work = output.join("_work");
    fs::create_dir_all(&work)?;
    let job = LocalJob {
        program: &Compiled(LongestLine),
        maps: &plan(&list(inputs)?, SPLIT_BYTES),
        reduces: REDUCES,
        workers: thread::available_parallelism().map_or(1, |cores| cores.get() as u32),
        memory_bytes: MEMORY_BYTES,
        skip_bad_records: false,
        output,
        work: &work,
    };
    let summary = run(&job, &Progress::default())?;
    clear(&work)?;
    println!("{} keys of {} lines", summary.reduce.keys, summary.map.input_records);
    Ok(())
}

/// Submits the job to a coordinator (`kontiki mr coordinator`), whose workers must run this binary.
fn submit(url: &str, output: &str, inputs: &[&str]) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(output)?;
    let maps = plan(&list(inputs)?, SPLIT_BYTES);
    let application = Application::Own { name: "longest-line".into(), parameters: Vec::new() };
    let description = Description::new(application, maps, REDUCES, &fs::canonicalize(output)?);
    let options = SubmitOptions { name: "longest line".into(), ..SubmitOptions::default() };
    let status = Runtime::new()?.block_on(async {
        let client = Client::new(url)?;
        client.run(&description, &options).await
    })?;
    if status.state != JOB_DONE {
        return Err(status.error.into());
    }
    println!("{} maps, {} reduces", description.maps.len(), description.reduces);
    Ok(())
}

/// Runs the job with an in-process coordinator and `count` worker processes.
fn run_in_processes(count: u32, output: &str, inputs: &[&str]) -> Result<(), Box<dyn Error>> {
    let runtime = Runtime::new()?;
    let guard = runtime.enter();
    let coordinator = Coordinator::start(CoordinatorConfig {
        directory: None,
        listen: ([127, 0, 0, 1], 0).into(),
        http: None,
        schedule: Config::default(),
        security: Security::default(),
    })?;
    drop(guard);
    let url = format!("http://{}", coordinator.address());
    let work_dir = Path::new(output).join("_work");
    let mut workers = Vec::new();
    for number in 1..=count {
        let dir = work_dir.join(format!("worker-{number}"));
        let mut command = Command::new(std::env::current_exe()?);
        workers.push(command.args(["worker", &url]).arg(dir).spawn()?);
    }
    let result = submit(&url, output, inputs);
    for mut worker in workers {
        // The job has ended, so the workers' map output is no longer needed.
        worker.kill()?;
        worker.wait()?;
    }
    result
}

/// Runs a worker until the coordinator has been unreachable for ten seconds.
fn run_worker(url: &str, dir: &Path) -> Result<(), Box<dyn Error>> {
    let config = WorkerConfig {
        coordinator: url.to_owned(),
        directory: dir.to_path_buf(),
        listen: ([127, 0, 0, 1], 0).into(),
        advertise: None,
        slots: 1,
        memory_bytes: MEMORY_BYTES,
        patience: Some(Duration::from_secs(10)),
        security: Security::default(),
    };
    let runtime = Runtime::new()?;
    runtime.block_on(async { Worker::open(config, jobs())?.run(std::future::pending()).await })?;
    Ok(())
}
