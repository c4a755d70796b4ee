//! The jobs of the course's test script, and a program that acts as their driver and worker.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::exit;
use std::thread::sleep;
use std::time::Duration;

use kontiki_mapreduce::api::{
    Emit, HashPartition, Job, Mapper, NoCombiner, Output, Record, Reducer, Values,
};
use kontiki_mapreduce::client::{Client, JOB_DONE, SubmitOptions};
use kontiki_mapreduce::coordinator::{Coordinator, CoordinatorConfig};
use kontiki_mapreduce::error::{TaskError, UserError};
use kontiki_mapreduce::input::{SPLIT_BYTES, list, plan};
use kontiki_mapreduce::job::description::Description;
use kontiki_mapreduce::job::registry::Jobs;
use kontiki_mapreduce::job::spec::{Application, REDUCES};
use kontiki_mapreduce::rpc::access::Security;
use kontiki_mapreduce::worker::{Worker, WorkerConfig};
use tokio::runtime::Runtime;

use crate::mr::random;

/// A test case's job. Each input file has one line, so each record is a whole file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Case {
    /// Each map task reports its process and the number of concurrent map tasks.
    MapTiming,
    /// Each reduce call reports the number of concurrent ones.
    ReduceTiming,
    /// The reducer counts all map executions.
    JobCount,
    /// Some reduce tasks are slow.
    EarlyExit,
    /// Any call may exit the process, or stall for up to ten seconds.
    Crash,
    /// The same job without crashes and stalls.
    NoCrash,
    /// Every map task outlasts a lease.
    LongMap,
}

pub(super) const CASES: [(&str, Case); 7] = [
    ("map-timing", Case::MapTiming),
    ("reduce-timing", Case::ReduceTiming),
    ("job-count", Case::JobCount),
    ("early-exit", Case::EarlyExit),
    ("crash", Case::Crash),
    ("no-crash", Case::NoCrash),
    ("long-map", Case::LongMap),
];

/// Returns the jobs of all [`Case`]s. Each takes as its parameter a directory for marker files.
pub(super) fn jobs() -> Jobs {
    CASES.iter().fold(Jobs::new(), |jobs, (name, case)| {
        jobs.with(name, |markers| {
            let markers = PathBuf::from(String::from_utf8_lossy(markers).into_owned());
            Ok(Lab { case: *case, markers })
        })
    })
}

#[derive(Clone)]
struct Lab {
    case: Case,
    markers: PathBuf,
}

/// A marker file that exists while this process runs a call.
struct Presence(PathBuf);

impl Presence {
    /// Creates the marker, and returns it with the number of processes in the same kind of call.
    fn enter(markers: &Path, phase: &str) -> (Self, usize) {
        let marker = markers.join(format!("{phase}-{}", std::process::id()));
        fs::write(&marker, "").expect("a mark");
        sleep(Duration::from_millis(500));
        let entries = fs::read_dir(markers).expect("the marks");
        let names = entries.map(|entry| entry.expect("a mark").file_name());
        let live = names.filter(|name| name.to_string_lossy().starts_with(phase)).count();
        sleep(Duration::from_millis(500));
        (Self(marker), live)
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Exits the process in a third of the calls, and stalls for up to ten seconds in another third.
fn crash_or_stall() {
    match random(3) {
        0 => exit(1),
        1 => sleep(Duration::from_millis(random(10_000))),
        _ => {}
    }
}

impl Mapper for Lab {
    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        let file = Path::new(std::str::from_utf8(record.source.name).unwrap_or_default());
        let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let process = std::process::id();
        match self.case {
            Case::MapTiming => {
                let (_presence, live) = Presence::enter(&self.markers, "map");
                out.emit(format!("process-{process}").as_bytes(), b"1");
                out.emit(format!("parallel-{process}").as_bytes(), live.to_string().as_bytes());
            }
            Case::ReduceTiming => {
                for key in b'a'..=b'j' {
                    out.emit(&[key], b"1");
                }
            }
            Case::JobCount | Case::LongMap => {
                let mark = format!("ran-{name}-{process}-{}", random(u64::MAX));
                fs::write(self.markers.join(mark), "").map_err(|error| error.to_string())?;
                sleep(match self.case {
                    Case::LongMap => Duration::from_secs(11),
                    _ => Duration::from_millis(2000 + random(3000)),
                });
                out.emit(b"a", b"x");
            }
            Case::EarlyExit => out.emit(name.as_bytes(), b"1"),
            Case::Crash | Case::NoCrash => {
                if self.case == Case::Crash {
                    crash_or_stall();
                }
                out.emit(b"a", name.as_bytes());
                out.emit(b"b", name.len().to_string().as_bytes());
                out.emit(b"c", record.bytes.len().to_string().as_bytes());
                out.emit(b"d", b"xyzzy");
            }
        }
        Ok(())
    }
}

impl Reducer for Lab {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        let mut all: Vec<Vec<u8>> = Vec::new();
        while let Some(value) = values.next()? {
            all.push(value.to_vec());
        }
        all.sort();
        match self.case {
            Case::ReduceTiming => {
                let (_presence, live) = Presence::enter(&self.markers, "reduce");
                return out.emit_number(key, live as u64);
            }
            Case::JobCount | Case::LongMap => {
                let markers =
                    fs::read_dir(&self.markers).map_err(|error| UserError(error.to_string()))?;
                return out.emit_number(key, markers.count() as u64);
            }
            Case::EarlyExit if key.ends_with(b"3") || key.ends_with(b"5") => {
                sleep(Duration::from_secs(3));
            }
            Case::Crash => crash_or_stall(),
            Case::MapTiming | Case::NoCrash | Case::EarlyExit => {}
        }
        out.emit(key, &all.join(&b' '))
    }
}

impl Job for Lab {
    type Mapper = Lab;
    type Combiner = NoCombiner;
    type Reducer = Lab;
    type Partition = HashPartition;

    fn mapper(&self) -> Lab {
        self.clone()
    }

    fn combiner(&self) -> Option<NoCombiner> {
        None
    }

    fn reducer(&self) -> Lab {
        self.clone()
    }

    fn partition(&self) -> HashPartition {
        HashPartition
    }
}

/// Runs the program: `drive APPLICATION MARKS ADDRESS-FILE OUTPUT INPUT...` or `work URL FOLDER`.
pub(super) fn program(arguments: &[&str]) -> Result<(), Box<dyn std::error::Error>> {
    let runtime = Runtime::new()?;
    match arguments {
        ["drive", name, markers, address, output, inputs @ ..] => {
            runtime.block_on(drive(name, markers, Path::new(address), Path::new(output), inputs))
        }
        ["work", url, dir] => {
            let config = WorkerConfig {
                coordinator: (*url).to_owned(),
                directory: PathBuf::from(dir),
                listen: ([127, 0, 0, 1], 0).into(),
                advertise: None,
                slots: 1,
                memory_bytes: 16 << 20,
                patience: Some(Duration::from_secs(3)),
                security: Security::default(),
            };
            runtime.block_on(async {
                Worker::open(config, jobs())?.run(std::future::pending()).await
            })?;
            Ok(())
        }
        other => Err(format!("{other:?}?").into()),
    }
}

fn application(name: &str, markers: &str) -> Application {
    match name {
        "wc" => Application::WordCount,
        "indexer" => Application::Indexer,
        name => Application::Own { name: name.to_owned(), parameters: markers.as_bytes().to_vec() },
    }
}

async fn drive(
    name: &str,
    markers: &str,
    address: &Path,
    output: &Path,
    inputs: &[&str],
) -> Result<(), Box<dyn std::error::Error>> {
    let coordinator = Coordinator::start(CoordinatorConfig {
        directory: None,
        listen: ([127, 0, 0, 1], 0).into(),
        http: None,
        schedule: kontiki_schedule::Config::default(),
        security: Security::default(),
    })?;
    if name == "long-map" {
        // It tests the lease. By default, a map without progress would also get a backup attempt.
        coordinator.set_backup_after(Duration::from_secs(600)).await;
    }
    let url = format!("http://{}", coordinator.address());
    fs::write(address.with_extension("new"), &url)?;
    fs::rename(address.with_extension("new"), address)?;
    fs::create_dir_all(output)?;
    let maps = plan(&list(inputs)?, SPLIT_BYTES);
    let description = Description::new(application(name, markers), maps, REDUCES, output);
    let client = Client::new(&url)?;
    let status = client.run(&description, &SubmitOptions::default()).await?;
    let (maps, reduces) = (status.maps.unwrap_or_default(), status.reduces.unwrap_or_default());
    println!("maps {maps:?}\nreduces {reduces:?}");
    if status.state == JOB_DONE { Ok(()) } else { Err(status.error.into()) }
}

/// Returns the output of a sequential reference run.
pub(super) fn sequential(name: &str, output: &Path, inputs: &[String]) -> Vec<u8> {
    let program = jobs().program(&application(name, "")).expect("a job");
    let files = list(inputs).expect("the input");
    program.sequential(&files, output).expect("a run in one thread");
    crate::mr::sorted(&fs::read(output).expect("its output"))
}
