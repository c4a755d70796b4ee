//! Robustness test with misbehaving clients: malformed input, half-open connections and clients
//! that never read.
//!
//! Meanwhile a well-behaved client, the witness, times its writes and reads, and the server's
//! memory is sampled. Afterwards the server process must still be running, accept connections on
//! both ports, and have returned only correct replies to the witness.
//!
//! The test is bounded in time, connects only to the given addresses, and uses keys prefixed with
//! `garbage:`. Mutated requests may also leave a few keys with arbitrary names.

mod http2;
mod noise;
mod offenders;
mod witness;

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::processes;
use witness::Witness;

/// Test options. [`GarbageOptions::new`] sets the documented defaults.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GarbageOptions {
    /// `host:port` of the node's RESP listener.
    pub resp: String,
    /// `host:port` of the node's gRPC listener.
    pub grpc: String,
    /// Number of malformed inputs to send, half to each port.
    pub count: u64,
    /// Random seed for the inputs.
    pub seed: u64,
    /// Number of connections, half to each port, that stall mid-request and stay open. Default 200.
    pub half_open: usize,
    /// Number of requests whose 1 MiB replies are never read. Default 4,096.
    pub unread: usize,
    /// Password of the RESP listener, for the witness and the client that never reads.
    pub password: Option<String>,
    /// Server process ids. Default (empty): the processes listening on the two ports.
    pub server_pids: Vec<u32>,
    /// Time limit for sending inputs. Default 60 s.
    pub seconds_max: f64,
    /// Maximum allowed growth of the server's RSS, in bytes. Default 512 MiB.
    pub rss_growth_bytes_max: u64,
    /// Maximum allowed witness latency, in milliseconds. Default 2,000.
    pub witness_ms_max: f64,
}

impl GarbageOptions {
    /// Returns the default options for a node.
    pub fn new(resp: impl Into<String>, grpc: impl Into<String>, count: u64, seed: u64) -> Self {
        Self {
            resp: resp.into(),
            grpc: grpc.into(),
            count,
            seed,
            half_open: 200,
            unread: 4096,
            password: None,
            server_pids: Vec::new(),
            seconds_max: 60.0,
            rss_growth_bytes_max: 512 << 20,
            witness_ms_max: 2000.0,
        }
    }
}

/// An error that prevented the test from starting.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum GarbageError {
    /// The server address could not be resolved.
    #[error("cannot resolve {address}: {source}")]
    Resolve {
        /// The unresolved address.
        address: String,
        /// The resolver error.
        source: io::Error,
    },
    /// The witness could not connect, or its first requests failed.
    #[error("cannot use {address}: {source}")]
    Connect {
        /// The server address.
        address: String,
        /// The underlying error.
        source: io::Error,
    },
}

/// Test results: the input sent and the node's behavior.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GarbageReport {
    /// Number of inputs sent, including partial sends.
    pub sent: u64,
    /// Number of failed connection attempts while sending inputs.
    pub refused: u64,
    /// Number of half-open connections held during the test, including those that the server
    /// closed.
    pub half_open: usize,
    /// Request bytes sent by the clients that never read.
    pub unread_request_bytes: u64,
    /// Test duration, in seconds.
    pub seconds: f64,
    /// Number of successful witness requests.
    pub witness_ops: u64,
    /// Number of witness requests that failed or returned a wrong result.
    pub witness_errors: u64,
    /// The first witness error.
    pub witness_first_error: Option<String>,
    /// Maximum witness latency, in milliseconds.
    pub witness_max_ms: f64,
    /// Server RSS before the test.
    pub rss_before_bytes: Option<u64>,
    /// Peak server RSS during the test.
    pub rss_peak_bytes: Option<u64>,
    /// Server RSS after all misbehaving connections were closed.
    pub rss_after_bytes: Option<u64>,
    /// Failed checks. Empty if the node passed.
    pub problems: Vec<String>,
}

/// RSS sampling interval.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Delay between closing the misbehaving connections and the final checks.
const SETTLE_DELAY: Duration = Duration::from_millis(500);

/// Runs the test against a node. Blocks for at most `seconds_max` plus about 20 s.
///
/// # Errors
/// Fails if the node cannot serve a well-behaved client at the start.
pub fn run_garbage(options: &GarbageOptions) -> Result<GarbageReport, GarbageError> {
    let (resp, grpc) = (resolve(&options.resp)?, resolve(&options.grpc)?);
    let pids = match options.server_pids.as_slice() {
        [] => kontiki_platform::socket::listening_on(&BTreeSet::from([resp.port(), grpc.port()])),
        pids => pids.to_vec(),
    };
    let connect = |source| GarbageError::Connect { address: options.resp.clone(), source };
    let mut witness = Witness::open(resp, options.password.as_deref()).map_err(connect)?;
    witness.set_big_value().map_err(connect)?;
    let start = Instant::now();
    let deadline = start + Duration::from_secs_f64(options.seconds_max.clamp(0.0, 1e6));
    let rss_before = processes::usage(&pids).map(|usage| usage.rss_bytes);

    let stop = AtomicBool::new(false);
    let mut report = GarbageReport { rss_before_bytes: rss_before, ..GarbageReport::default() };
    thread::scope(|scope| {
        let witness = scope.spawn(|| witness.run(&stop));
        let peak = scope.spawn(|| watch_memory(&pids, &stop));
        let half_open = offenders::half_open(resp, grpc, options.half_open);
        report.half_open = half_open.len();
        let unread = scope.spawn(|| {
            let password = options.password.as_deref();
            offenders::never_read(resp, grpc, options.unread, password, &stop)
        });
        (report.sent, report.refused) = offenders::send_malformed(resp, grpc, options, deadline);
        stop.store(true, Ordering::Relaxed);
        // A panic is a bug in this tool, but must still fail the test.
        match witness.join() {
            Ok(stats) => stats.into_report(&mut report),
            Err(_) => report.problems.push("the witness panicked".to_owned()),
        }
        report.rss_peak_bytes = peak.join().ok().flatten();
        report.unread_request_bytes = unread.join().unwrap_or_default();
    });
    thread::sleep(SETTLE_DELAY);
    report.rss_after_bytes = processes::usage(&pids).map(|usage| usage.rss_bytes);
    report.seconds = start.elapsed().as_secs_f64();
    run_final_checks(options, &pids, resp, grpc, &mut report);
    Ok(report)
}

fn resolve(address: &str) -> Result<SocketAddr, GarbageError> {
    let failed = |source| GarbageError::Resolve { address: address.to_owned(), source };
    let mut found = address.to_socket_addrs().map_err(failed)?;
    found.next().ok_or_else(|| failed(io::ErrorKind::NotFound.into()))
}

/// Returns the peak RSS until `stop` is set. Takes at least one sample.
fn watch_memory(pids: &[u32], stop: &AtomicBool) -> Option<u64> {
    let mut peak = None;
    loop {
        peak = peak.max(processes::usage(pids).map(|usage| usage.rss_bytes));
        if stop.load(Ordering::Relaxed) {
            return peak;
        }
        thread::sleep(SAMPLE_INTERVAL);
    }
}

/// Runs the final checks and records failures in `report.problems`.
fn run_final_checks(
    options: &GarbageOptions,
    pids: &[u32],
    resp: SocketAddr,
    grpc: SocketAddr,
    report: &mut GarbageReport,
) {
    let mut problems = Vec::new();
    if report.sent < options.count {
        problems.push(format!("only {} of {} byte strings were sent", report.sent, options.count));
    }
    if report.witness_ops == 0 {
        problems.push("the witness was not served".to_owned());
    }
    if report.witness_errors > 0 {
        let first = report.witness_first_error.as_deref().unwrap_or("?");
        problems.push(format!("the witness saw {} errors, first: {first}", report.witness_errors));
    }
    if report.witness_max_ms > options.witness_ms_max {
        problems.push(format!("the witness waited {:.0} ms", report.witness_max_ms));
    }
    if let Err(error) = Witness::open(resp, options.password.as_deref()) {
        problems.push(format!("RESP rejects new connections: {error}"));
    }
    if let Err(error) = http2::check_handshake(grpc) {
        problems.push(format!("gRPC rejects new connections: {error}"));
    }
    if !pids.is_empty() && report.rss_after_bytes.is_none() {
        problems.push("a server process is gone".to_owned());
    }
    if let (Some(before), Some(peak)) = (report.rss_before_bytes, report.rss_peak_bytes) {
        let growth = peak.saturating_sub(before);
        if growth > options.rss_growth_bytes_max {
            problems.push(format!("memory grew by {} MiB", growth >> 20));
        }
    }
    report.problems.append(&mut problems);
}

#[cfg(test)]
mod tests;
