//! Crash test of the `counter` example, on real processes.
//!
//! Cargo gives a test no path to an example's binary, and does not always build it. The test
//! therefore includes the example's source, and starts its own executable for each member.

#[path = "../examples/counter.rs"]
#[expect(dead_code, reason = "the test calls `run` instead of `main`")]
mod counter;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use kontiki_testkit::ports::free_address;
use kontiki_testkit::process::Process;
use kontiki_testkit::wait::until;
use tempfile::TempDir;

/// The variable that holds a child's command line.
const ARGUMENTS: &str = "COUNTER_ARGUMENTS";
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn survives_kills_and_a_replaced_member() {
    if let Ok(arguments) = env::var(ARGUMENTS) {
        return counter::run(&arguments.split(' ').collect::<Vec<_>>()).unwrap();
    }
    let mut cluster = Cluster::new();
    (1..=3).for_each(|id| cluster.start(id));
    cluster.increment();

    // Recovery from the log alone.
    cluster.restart_all();
    let lost = cluster.increment();

    // The leader dies for good. The others fail over, and compact their logs.
    cluster.kill(lost);
    for _ in 0..20 {
        cluster.increment();
    }

    cluster.start(4);
    until("a learner", TIMEOUT, || cluster.call_any("learner 4"));
    cluster.check_reads();
    assert!(cluster.running[&4].stdout().contains("installed snapshot"));
    let voters: Vec<usize> = cluster.running.keys().copied().collect();
    until("the replacement", TIMEOUT, || {
        cluster.call_any(&format!("replace {lost} 4"));
        let line = format!("voters: {voters:?}");
        cluster.running.values().find(|member| member.stdout().contains(&line)).map(drop)
    });

    // Once the change is compacted, restart with a quorum that only the new membership has.
    for _ in 0..10 {
        cluster.increment();
    }
    cluster.check_reads();
    cluster.kill(voters[0]);
    cluster.restart_all();
    cluster.increment();

    cluster.kill(voters[1]);
    assert_eq!(cluster.call_any("get"), None, "a minority must not serve reads");
}

#[test]
fn refuses_the_wrong_directory() {
    let root = TempDir::new().unwrap();
    let directory = root.path().join("1");
    let run = |verb, id| counter::run(&[verb, directory.to_str().unwrap(), id]);
    let check = |verb, id, expected| {
        let error = run(verb, id).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    check("run", "1", "does not exist");
    fs::create_dir(&directory).unwrap();
    check("init", "1", "already exists");
    check("run", "1", "has no log");
}

struct Cluster {
    running: BTreeMap<usize, Process>,
    root: TempDir,
    addresses: [SocketAddr; 4],
    /// The last acknowledged value.
    acknowledged: u64,
    /// The number of increments that were not refused, including those with an unknown outcome.
    submitted: u64,
}

impl Cluster {
    fn new() -> Self {
        let root = TempDir::new().unwrap();
        for id in ["1", "2", "3", "4"] {
            counter::run(&["init", root.path().join(id).to_str().unwrap(), id]).unwrap();
        }
        let addresses = [(); 4].map(|()| free_address().unwrap());
        Self { running: BTreeMap::new(), root, addresses, acknowledged: 0, submitted: 0 }
    }

    fn start(&mut self, id: usize) {
        let addresses = self.addresses.map(|address| address.to_string()).join(" ");
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["survives_kills_and_a_replaced_member", "--exact", "--nocapture"]);
        command.env(ARGUMENTS, format!("run {id} {id} {addresses}")).current_dir(&self.root);
        let log = self.root.path().join(format!("member-{id}"));
        self.running.insert(id, Process::start(command, &log));
    }

    /// Sends SIGKILL, and waits for the process to exit.
    fn kill(&mut self, id: usize) {
        self.running.remove(&id).unwrap().kill();
    }

    fn restart_all(&mut self) {
        let ids: Vec<usize> = self.running.keys().copied().collect();
        ids.iter().for_each(|&id| self.kill(id));
        ids.iter().for_each(|&id| self.start(id));
        self.check_reads();
    }

    /// Tries a request at each member, and returns the first that acknowledges it.
    fn call_any(&mut self, request: &str) -> Option<usize> {
        let ids: Vec<usize> = self.running.keys().copied().collect();
        ids.into_iter().find(|&id| self.call(id, request))
    }

    /// Returns whether the request was acknowledged, and checks the value in the reply.
    fn call(&mut self, id: usize, request: &str) -> bool {
        let member = self.running.get_mut(&id).unwrap();
        assert!(member.is_running(), "member {id} exited: {}", member.stderr());
        let reply = counter::call(self.addresses[id - 1], request);
        if reply.as_ref().is_err_and(|error| error.to_string().starts_with("refused")) {
            return false;
        }
        let added = u64::from(request == "add 1");
        self.submitted += added;
        let Ok(value) = reply else { return false };
        let expected = self.acknowledged + added..=self.submitted;
        assert!(expected.contains(&value), "{request} at {id}: {value}, expected {expected:?}");
        self.acknowledged = value;
        true
    }

    /// Increments the counter, and returns the leader.
    fn increment(&mut self) -> usize {
        until("an increment", TIMEOUT, || self.call_any("add 1"))
    }

    fn check_reads(&mut self) {
        for id in self.running.keys().copied().collect::<Vec<_>>() {
            until("a read", TIMEOUT, || self.call(id, "get").then_some(()));
        }
    }
}
