//! The observers of a fuzzed cluster: a memory watchdog and a bystander client.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kontiki_resp::Reply;
use kontiki_testkit::procfs;

use super::session::{exchange, words};
use crate::support::{Cluster, TIMEOUT};

/// The `memory` setting of each node.
pub(super) const MEMORY_MIB: u64 = 512;

const INTERVAL: Duration = Duration::from_millis(20);

/// The state that the fuzzer shares with its observers.
#[derive(Default)]
pub(super) struct Watchdog {
    /// The previous and the current case. A replica may still be applying the previous one.
    cases: Mutex<[String; 2]>,
    findings: Mutex<Vec<String>>,
    is_stopped: AtomicBool,
    pub(super) peak_mib: AtomicU64,
    pub(super) longest_wait_ms: AtomicU64,
}

impl Watchdog {
    /// Records the case that is about to be sent.
    pub(super) fn begin(&self, case: String) {
        let mut cases = self.cases.lock().unwrap();
        cases.swap(0, 1);
        cases[1] = case;
    }

    fn cases(&self) -> String {
        let [previous, current] = &*self.cases.lock().unwrap();
        format!("\n  during {current}\n  after {previous}")
    }

    /// Records a finding together with the latest cases.
    pub(super) fn report(&self, problem: &str) {
        self.record(format!("{problem}{}", self.cases()));
    }

    fn record(&self, finding: String) {
        println!("finding: {finding}");
        self.findings.lock().unwrap().push(finding);
    }

    pub(super) fn findings(&self) -> Vec<String> {
        self.findings.lock().unwrap().clone()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Runs `work` while the memory of the cluster's nodes is watched.
    pub(super) fn guard<T>(&self, cluster: &Cluster, work: impl FnOnce() -> T) -> T {
        /// Stops the observers when `work` returns or panics.
        struct Stop<'a>(&'a AtomicBool);
        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        self.is_stopped.store(false, Ordering::Relaxed);
        thread::scope(|scope| {
            let _stop = Stop(&self.is_stopped);
            scope.spawn(|| {
                // Check once more after the work has finished.
                while !self.is_stopped() & self.check_nodes(cluster) {
                    thread::sleep(INTERVAL);
                }
                self.is_stopped.store(true, Ordering::Relaxed);
            });
            work()
        })
    }

    /// Reports a node that has exited. Kills and reports one above 1.5 times its `memory`, as a
    /// container would.
    fn check_nodes(&self, cluster: &Cluster) -> bool {
        for (index, node) in cluster.nodes.iter().enumerate() {
            let Some(mib) = procfs::peak_rss_bytes(node.pid).map(|bytes| bytes >> 20) else {
                self.report(&format!("node {} has exited", index + 1));
                return false;
            };
            self.peak_mib.fetch_max(mib, Ordering::Relaxed);
            if mib > MEMORY_MIB * 3 / 2 {
                self.report(&format!("node {} has used {mib} MiB", index + 1));
                cluster.kill(index);
                return false;
            }
        }
        true
    }

    /// Writes and reads keys of all groups through all nodes until `is_done`, and reports waits
    /// beyond `wait_max`.
    pub(super) fn run_bystander(
        &self,
        cluster: &Cluster,
        wait_max: Duration,
        is_done: impl Fn() -> bool,
    ) {
        for turn in (0_usize..).take_while(|_| !is_done()) {
            let key = format!("bystander:{}", turn % 16);
            let requests = ["SELECT 15", &format!("SET {key} x"), &format!("GET {key}")].map(words);
            let (start, initial_cases) = (Instant::now(), self.cases());
            // A closed connection is not a finding, since the fuzzer sends CLIENT KILL.
            let replies =
                exchange(&cluster.nodes[turn % cluster.nodes.len()].resp, &requests, TIMEOUT);
            let waited = start.elapsed();
            self.longest_wait_ms.fetch_max(waited.as_millis() as u64, Ordering::Relaxed);
            if waited > wait_max {
                let error = replies.iter().flatten().find(|reply| matches!(reply, Reply::Error(_)));
                self.record(format!("a bystander waited {waited:?} (error: {error:?}), beginning{initial_cases}\n  and ending{}", self.cases()));
            }
            thread::sleep(INTERVAL);
        }
    }
}
