//! I/O error injection, with each errno on each kind of file system call.
//!
//! The node either retries, or exits and is restarted, and loses no acknowledged write. It discards
//! its state only on proven corruption.
//!
//! The node has no peers and its log has been truncated, so a discarded state would be lost
//! permanently. The storage engine bypasses the project's disk trait, so the errors are injected by
//! a preloaded library.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kontiki_testkit::process::{Process, tail};
use kontiki_testkit::skip::skipped;

use crate::support::{Client, figure, is_full, kontiki, preload, temp_dir, until};

const CALLS: [(&str, i32); 9] = [
    ("open", 1),
    ("read", 2),
    ("write", 3),
    ("sync", 4),
    ("rename", 5),
    ("unlink", 6),
    ("truncate", 7),
    ("mkdir", 8),
    ("list", 9),
];
const ERRORS: [(&str, i32); 6] =
    [("EMFILE", 24), ("EACCES", 13), ("ENOMEM", 12), ("EIO", 5), ("ENOSPC", 28), ("EDQUOT", 122)];
const RENAME: i32 = 5;
/// The cases of the small form: errors that could be mistaken for corruption, and full disks.
const SMALL: [(&str, &str, Phase); 8] = [
    ("open", "EMFILE", Phase::Opening),
    ("open", "EACCES", Phase::Serving),
    ("read", "EIO", Phase::Opening),
    ("write", "ENOSPC", Phase::Serving),
    ("sync", "EDQUOT", Phase::Serving),
    ("rename", "ENOMEM", Phase::Serving),
    ("unlink", "EACCES", Phase::Starting),
    ("list", "EMFILE", Phase::Opening),
];
/// Value size. A few runs of the node then flush tables, which lets it truncate the log.
const VALUE_BYTES: usize = 100_000;

/// The control file of the injection library; see `file_errors.c`.
struct FaultPlan(File);

impl FaultPlan {
    fn new(path: &Path) -> Self {
        let file = File::options().create(true).truncate(true).read(true).write(true).open(path);
        let file = file.expect("a file");
        file.set_len(4096).expect("write the file");
        Self(file)
    }

    /// Makes `count` calls fail on paths that contain `part`, after letting `skip` of them succeed.
    fn fail(&self, call: i32, error: i32, part: &str, skip: i32, count: i32) {
        let numbers = [error, skip, count, 0];
        let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_ne_bytes()).collect();
        self.0.write_all_at(&bytes, 4).expect("write the file");
        self.0.write_all_at(format!("{part}\0").as_bytes(), 20).expect("write the file");
        self.0.write_all_at(&call.to_ne_bytes(), 0).expect("write the file");
    }

    fn clear(&self) {
        self.0.write_all_at(&[0; 4], 0).expect("write the file");
    }

    /// Returns the number of calls that have failed.
    fn hits(&self) -> i32 {
        let mut hits = [0; 4];
        self.0.read_exact_at(&mut hits, 16).expect("its hits");
        i32::from_ne_bytes(hits)
    }
}

struct Harness {
    dir: PathBuf,
    library: PathBuf,
    plan: FaultPlan,
    history: Writes,
}

/// The writes so far.
#[derive(Default)]
struct Writes {
    acknowledged: Vec<String>,
    next: usize,
}

/// The phase in which calls fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// While startup opens the state.
    Opening,
    /// Elsewhere during startup.
    Starting,
    Serving,
}

/// An strace process that fails all renames. The engine's renames bypass libc, so the library
/// cannot intercept them.
struct Tracer {
    strace: Process,
    out: PathBuf,
}

impl Tracer {
    fn new(process: u32, error: &str, out: PathBuf) -> Option<Self> {
        const RENAMES: &str = "rename,renameat,renameat2";
        let mut strace = Command::new("strace");
        strace
            .args(["-f", "-q", "-e", &format!("trace={RENAMES}")])
            .args(["-e", &format!("inject={RENAMES}:error={error}")])
            .args(["-p", &process.to_string(), "-o"])
            .arg(&out)
            .stderr(Stdio::null());
        let Ok(strace) = Process::spawn(&mut strace) else {
            skipped("strace is not installed, so renames do not fail");
            return None;
        };
        let mut tracer = Self { strace, out };
        until("the tracer", || {
            let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
            let is_attached = !status.contains("TracerPid:\t0\n");
            let has_exited = !tracer.strace.is_running();
            (is_attached || has_exited).then_some(())
        });
        Some(tracer)
    }

    fn hits(&self) -> i32 {
        let trace = fs::read_to_string(&self.out).unwrap_or_default();
        i32::try_from(trace.matches("(INJECTED)").count()).expect("few")
    }
}

struct Node {
    process: Process,
    address: Option<String>,
}

impl Harness {
    fn data(&self) -> PathBuf {
        self.dir.join("node")
    }

    /// Starts a node on the directory. It may exit before it listens.
    fn start(&self) -> Node {
        let log = File::options().create(true).append(true).open(self.dir.join("log"));
        let mut command = Command::new(kontiki());
        command
            .args(["node", "--id", "1", "--bootstrap", "--memory", "64MiB"])
            .args(["--log-keep", "1MiB", "--segment-bytes", "1MiB", "--entry-bytes-max", "512KiB"])
            .args(["--listen", "127.0.0.1:0", "--listen-grpc", "127.0.0.1:0"])
            .args(["--listen-http", "127.0.0.1:0", "--dir"])
            .arg(self.data())
            .env("LD_PRELOAD", &self.library)
            .env("KONTIKI_TEST_FAULTS", self.dir.join("plan"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log.expect("a log"));
        let mut process = Process::spawn(&mut command).expect("spawn the process");
        let mut line = String::new();
        let out = process.child_mut().stdout.take().expect("a pipe");
        BufReader::new(out).read_line(&mut line).expect("text");
        let address = line.split_whitespace().nth(2).map(str::to_owned);
        Node { process, address }
    }

    /// Starts a node that must come up, and returns it with a client.
    fn start_serving(&self) -> (Node, Client) {
        let node = self.start();
        let address = node.address.as_ref();
        let address = address.unwrap_or_else(|| panic!("it does not start:\n{}", self.log()));
        let mut client = Client::new(address);
        until("a leader", || client.run(&["GET", "nothing"]).ok());
        (node, client)
    }

    /// Checks that all acknowledged writes are present, and that no state was discarded.
    fn check(&self, client: &mut Client, context: &str) {
        for key in &self.history.acknowledged {
            let found = client.run(&["STRLEN", key]);
            let expected = (key.len() + 1 + VALUE_BYTES).to_string();
            assert_eq!(found, Ok(Some(expected)), "{context}: {key} is lost\n{}", self.log());
        }
        assert_eq!(self.quarantined(), Vec::<String>::new(), "{context}\n{}", self.log());
    }

    /// Runs the node once with injected errors. Returns the number of failed calls, and whether the
    /// node survived.
    fn run_with_errors(&mut self, call: i32, error: &str, errno: i32, phase: Phase) -> (i32, bool) {
        // Some errors are transient, and others persistent.
        let count = if errno % 2 == 0 { 2 } else { 1 << 20 };
        let mut tracer = None;
        let node = match phase {
            Phase::Opening => {
                self.plan.fail(call, errno, "/state/g", 2, count);
                self.start()
            }
            Phase::Starting => {
                self.plan.fail(call, errno, "/node/", errno % 7 * 5, count);
                self.start()
            }
            Phase::Serving => {
                let (node, _) = self.start_serving();
                self.plan.fail(call, errno, "/state/g", 0, count);
                if call == RENAME {
                    tracer = Tracer::new(node.process.id(), error, self.dir.join("renames"));
                }
                node
            }
        };
        let hits = || self.plan.hits() + tracer.as_ref().map_or(0, Tracer::hits);
        // Write enough to trigger a flush.
        let mut survived = false;
        if let Some(address) = node.address.as_ref()
            && let Some(mut client) = Client::try_new(address)
        {
            survived = true;
            for round in 0..8 {
                let is_enough = round > 1 && hits() > 0;
                if is_enough || !survived {
                    break;
                }
                survived = run_workload(&mut self.history, &mut client, 6);
            }
        }
        let hits = hits();
        self.plan.clear();
        (hits, survived)
    }

    /// Returns the state's table files, including quarantined ones.
    fn tables(&self) -> Vec<PathBuf> {
        let list_dir = |path: &Path| fs::read_dir(path).expect("a directory").flatten();
        let states = list_dir(&self.data().join("state")).map(|state| state.path());
        let tables = states.filter(|path| path.is_dir()).map(|state| state.join("tables"));
        let mut files: Vec<PathBuf> = tables
            .flat_map(|tables| list_dir(&tables).collect::<Vec<_>>())
            .map(|it| it.path())
            .collect();
        files.sort();
        files
    }

    fn quarantined(&self) -> Vec<String> {
        let names = fs::read_dir(self.data().join("state")).expect("the states");
        let names =
            names.map(|name| name.expect("a name").file_name().into_string().expect("text"));
        names.filter(|name| name.ends_with(".damaged")).collect()
    }

    fn log(&self) -> String {
        tail(&fs::read_to_string(self.dir.join("log")).unwrap_or_default(), 40)
    }
}

/// Issues writes and reads. Returns whether the node survived.
fn run_workload(history: &mut Writes, client: &mut Client, writes: usize) -> bool {
    let value = "v".repeat(VALUE_BYTES);
    for _ in 0..writes {
        history.next += 1;
        let key = format!("key-{}", history.next);
        match client.try_run(&["SET", &key, &format!("{key} {value}")]) {
            Ok(Ok(_)) => history.acknowledged.push(key),
            // The write was not acknowledged.
            Ok(Err(_)) => {}
            Err(_) => return false,
        }
        let other = history.next * 7919 % history.acknowledged.len().max(1);
        let Some(other) = history.acknowledged.get(other) else { continue };
        match client.try_run(&["GET", other]) {
            Ok(Ok(found)) => {
                let found = found.unwrap_or_default();
                assert!(found.starts_with(&format!("{other} ")), "{other} has a wrong value");
            }
            Ok(Err(_)) => {}
            Err(_) => return false,
        }
    }
    true
}

#[test]
#[ignore = "slow"]
fn io_errors_lose_no_data() {
    let (_root, dir) = temp_dir();
    let Some(library) = preload::build(&dir, include_str!("file_errors.c")) else { return };
    let plan = FaultPlan::new(&dir.join("plan"));
    let mut harness = Harness { dir, library, plan, history: Writes::default() };
    let (node, mut client) = harness.start_serving();
    assert!(run_workload(&mut harness.history, &mut client, 60), "{}", harness.log());
    // From here on, the state cannot be rebuilt from the log.
    let first = harness.data().join("log").join(format!("segment-{:016x}.log", 1));
    until("the first segment to be deleted", || (!first.exists()).then_some(()));
    drop((node, client));

    let (mut hits, mut exits) = (0, 0);
    for (call, code) in CALLS {
        for (error, errno) in ERRORS {
            for phase in [Phase::Opening, Phase::Starting, Phase::Serving] {
                if !is_full() && !SMALL.contains(&(call, error, phase)) {
                    continue;
                }
                let (failed, survived) = harness.run_with_errors(code, error, errno, phase);
                println!("{call} {error} {phase:?}: {failed} times, survived: {survived}");
                (hits, exits) = (hits + failed, exits + usize::from(!survived));
                let (_node, mut client) = harness.start_serving();
                harness.check(&mut client, &format!("{call} {error} {phase:?}"));
            }
        }
    }
    assert!(hits > 0, "no call has failed");
    figure("file-errors-calls", hits);
    figure("file-errors-ends", exits);

    // A flipped byte is real corruption, proven by the checksum. Corrupt all tables, since a killed
    // node may leave an orphan that is never read.
    let is_long =
        |table: &PathBuf| fs::metadata(table).is_ok_and(|metadata| metadata.len() > CORRUPT_OFFSET);
    let corrupted_tables: Vec<PathBuf> = harness.tables().into_iter().filter(is_long).collect();
    corrupted_tables.iter().for_each(|table| flip_byte(table));
    {
        let node = harness.start();
        let mut client = node.address.as_ref().map(|address| Client::new(address));
        until("the corrupt state to be quarantined", || {
            for key in &harness.history.acknowledged {
                let reply = client.as_mut().map(|client| client.try_run(&["GET", key]));
                if !matches!(reply, Some(Ok(Ok(_)))) {
                    client = None;
                    break;
                }
            }
            (harness.quarantined().len() == 1).then_some(())
        });
    }
    // Undo the corruption. The node must then recover its state.
    let was_changed = |table: &&PathBuf| {
        corrupted_tables.iter().any(|corrupted| corrupted.file_name() == table.file_name())
    };
    harness.tables().iter().filter(was_changed).for_each(|table| flip_byte(table));
    let (_node, mut client) = harness.start_serving();
    harness.check(&mut client, "restored state");
}

/// Offset of the corrupted byte in a table.
const CORRUPT_OFFSET: u64 = 100;

/// Flips a byte of a table. A second call restores it.
fn flip_byte(table: &Path) {
    let file = File::options().read(true).write(true).open(table).expect("a table");
    let mut byte = [0];
    file.read_exact_at(&mut byte, CORRUPT_OFFSET).expect("a byte");
    file.write_all_at(&[byte[0] ^ 1], CORRUPT_OFFSET).expect("a byte");
}
