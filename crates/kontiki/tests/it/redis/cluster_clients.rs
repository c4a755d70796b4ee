//! Stock Redis Cluster client libraries against `kontiki up`.
//!
//! The scripts in `tests/clients` check their own expectations and exit with 0 on success. If their
//! dependencies cannot be installed, the tests are reported as skipped, unless `CI` is `true`.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use kontiki_testkit::skip::skipped;

use crate::support::libraries::{Store, ioredis, redis_py};
use crate::support::run;

/// Returns the command that runs a script with a client library, or `None` if the library cannot be
/// installed.
type Library = fn(script: &str) -> Option<Command>;

const LIBRARIES: [(&str, Library); 2] = [("redis-py", redis_py), ("ioredis", ioredis)];

fn check_libraries(groups: u32) {
    let store = Store::start(groups);
    for (name, library) in LIBRARIES {
        let Some(mut command) = library("cluster") else {
            skipped(&format!("{name} cannot be installed"));
            continue;
        };
        let (success, output) = run(command.args(&store.ports)).expect("an installed program");
        assert!(success, "{name}, {groups} groups: {output}");
    }
}

#[test]
#[ignore = "slow"]
fn cluster_libraries_work_when_sharded() {
    check_libraries(3);
}

#[test]
#[ignore = "nightly"]
fn nightly_cluster_libraries_work_with_one_group() {
    check_libraries(1);
}

/// A background workload that must see no errors.
struct Load {
    name: &'static str,
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Load {
    fn start(name: &'static str, mut command: Command, ports: &[String]) -> Self {
        command.arg("--load").args(ports).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("spawn the process");
        let mut output = BufReader::new(process.stdout.take().expect("piped"));
        let mut line = String::new();
        output.read_line(&mut line).expect("text");
        assert_eq!(line, "begun\n", "{name}");
        Self { name, process, output }
    }

    /// Stops the client's script, which then checks its results.
    fn finish(mut self) {
        drop(self.process.stdin.take());
        let mut rest = String::new();
        self.output.read_to_string(&mut rest).expect("text");
        let status = self.process.wait().expect("a child process");
        assert!(status.success(), "{}: {rest}", self.name);
        print!("{rest}");
    }
}

#[test]
#[ignore = "slow"]
fn migration_is_transparent_to_cluster_libraries() {
    let store = Store::start(3);
    let loads: Vec<Load> = LIBRARIES
        .into_iter()
        .filter_map(|(name, library)| match library("cluster") {
            Some(command) => Some(Load::start(name, command, &store.ports)),
            None => {
                skipped(&format!("{name} cannot be installed"));
                None
            }
        })
        .collect();
    for (slots, to) in [("0-2000", "2"), ("11000-13000", "1"), ("0-2000", "3"), ("6000-6500", "1")]
    {
        store.cluster(&["move", "--slots", slots, "--to", to]);
    }
    loads.into_iter().for_each(Load::finish);
}

#[test]
#[ignore = "slow"]
fn redis_cli_and_redis_benchmark_work() {
    let store = Store::start(3);
    let mut cli = match Command::new("redis-cli")
        .args(["-c", "-p", &store.ports[0]])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
    {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return skipped("redis-cli is not installed");
        }
        cli => cli.expect("spawn the process"),
    };
    let mut commands = String::new();
    for number in 0..50 {
        commands += &format!("SET k{number} {number}\n");
    }
    commands += "GET k7\nDEL k1 k2 k3\nDBSIZE\nCLUSTER KEYSLOT k7\nMSET k1 1 k2 2\n";
    cli.stdin.take().expect("piped").write_all(commands.as_bytes()).expect("written");
    let output = cli.wait_with_output().expect("wait for the process");
    let output = String::from_utf8_lossy(&output.stdout).into_owned();
    let lines: Vec<&str> = output.lines().filter(|line| !line.is_empty()).collect();
    assert!(lines[..50].iter().all(|line| *line == "OK"), "{output}");
    let slot = kontiki_types::Slot::of(b"k7").to_string();
    assert_eq!(lines[50..], ["7", "3", "47", &slot, "OK"]);

    let mut benchmark = Command::new("redis-benchmark");
    benchmark.args(["--cluster", "-p", &store.ports[1], "-t", "set,get,incr", "-n", "3000", "-q"]);
    let Some((success, output)) = run(&mut benchmark) else {
        return skipped("redis-benchmark is not installed");
    };
    assert!(success && !output.contains("rror") && !output.contains("nvalid"), "{output}");
    assert_eq!(output.matches("requests per second").count(), 3, "{output}");
}
