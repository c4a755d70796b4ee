//! A launcher for local clusters, based on `kontiki up`.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use crate::process::{Process, send_signal, tail};
use crate::wait;

/// Startup timeout. `kontiki up` has a shorter one, so this only catches a hang.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// Number of log lines in a failure report.
const LOG_LINES: usize = 40;

/// A node, as printed by `kontiki up`. Addresses are `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The node id.
    pub id: u64,
    /// The id of the process that `up` started.
    pub pid: u32,
    /// The Redis address.
    pub resp: String,
    /// The gRPC address.
    pub grpc: String,
    /// The address of the metrics and health endpoints.
    pub http: String,
}

impl Node {
    /// Parses `node 1  pid 123  resp 127.0.0.1:7001  grpc 127.0.0.1:7101  http 127.0.0.1:7201`.
    fn parse(line: &str) -> Option<Self> {
        let field = |name| line.split_whitespace().skip_while(|word| *word != name).nth(1);
        Some(Self {
            id: field("node")?.parse().ok()?,
            pid: field("pid")?.parse().ok()?,
            resp: field("resp")?.to_owned(),
            grpc: field("grpc")?.to_owned(),
            http: field("http")?.to_owned(),
        })
    }

    /// Returns the Redis address.
    ///
    /// # Panics
    /// Panics if its host is a name.
    pub fn resp_address(&self) -> SocketAddr {
        self.resp.parse().expect("an IP address and a port")
    }

    /// Returns the port of the Redis address.
    pub fn resp_port(&self) -> &str {
        self.resp.rsplit(':').next().unwrap_or_default()
    }

    /// Sends a signal, named without the `SIG` prefix.
    ///
    /// # Panics
    /// Panics if the process is gone.
    #[track_caller]
    pub fn signal(&self, signal: &str) {
        send_signal(&[self.pid], signal).expect("signal the node");
    }
}

/// Waits until `up`, a `kontiki up` process with captured output, prints `ready`. Returns its
/// nodes.
///
/// # Errors
/// Fails with the end of the log if the process exits first, or after `timeout`.
pub fn await_ready(up: &mut Process, timeout: Duration) -> io::Result<Vec<Node>> {
    let is_ready = |line: &str| line.starts_with("ready") && line.ends_with('\n');
    let outcome = wait::poll(timeout, wait::POLL_INTERVAL, || {
        let stdout = up.stdout();
        if stdout.split_inclusive('\n').any(is_ready) {
            return Some(Ok(stdout.lines().filter_map(Node::parse).collect()));
        }
        up.exit_status().map(Err)
    });
    let failure = match outcome {
        Some(Ok(nodes)) => return Ok(nodes),
        Some(Err(status)) => format!("exited during startup ({status})"),
        None => format!("was not ready within {timeout:?}"),
    };
    Err(io::Error::other(format!("kontiki up {failure}:\n{}", tail(&up.stderr(), LOG_LINES))))
}

/// A running local cluster. Dropping it stops `up`, and with it the nodes. If the test is
/// panicking, it first prints the end of the log.
pub struct LocalCluster {
    /// The `kontiki up` process.
    pub up: Process,
    /// The nodes, ordered by id.
    pub nodes: Vec<Node>,
}

impl LocalCluster {
    /// Takes over a `kontiki up` process with captured output, and waits until it is ready.
    ///
    /// # Panics
    /// Panics if the cluster does not start.
    pub fn launch(up: Process) -> Self {
        Self::try_launch(up).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Like [`LocalCluster::launch`], but returns an error if the cluster does not start.
    pub fn try_launch(mut up: Process) -> io::Result<Self> {
        let nodes = await_ready(&mut up, START_TIMEOUT)?;
        Ok(Self { up, nodes })
    }

    /// Kills all nodes and `up` with SIGKILL.
    pub fn kill_all(mut self) {
        self.nodes.iter().for_each(|node| node.signal("KILL"));
        self.up.kill();
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        // The test's directory is about to be deleted, and the log with it.
        if std::thread::panicking() {
            let log = self.up.stderr();
            // Every node warns about the variables that configure the tests.
            let is_noise = |line: &str| {
                line.contains(" INFO ") || line.contains("unknown environment variable")
            };
            let warnings: String =
                log.split_inclusive('\n').filter(|line| !is_noise(line)).collect();
            eprintln!("nodes: {:?}\nwarnings:\n{}", self.nodes, tail(&warnings, LOG_LINES));
            eprintln!("last lines:\n{}", tail(&log, LOG_LINES));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::tests::{Scratch, TIMEOUT};

    #[test]
    fn parses_node_table() {
        let scratch = Scratch::new();
        let row = "node 2  pid 41  resp 127.0.0.1:7002  grpc 127.0.0.1:7102  http 127.0.0.1:7202";
        let script = format!("echo {row}; echo ready: redis-cli -p 7002; exec sleep 600");
        let cluster = LocalCluster::launch(scratch.start(&script));
        let [node] = &cluster.nodes[..] else { panic!("{:?}", cluster.nodes) };
        assert_eq!((node.id, node.pid, node.resp_port()), (2, 41, "7002"));
        assert_eq!((&*node.grpc, &*node.http), ("127.0.0.1:7102", "127.0.0.1:7202"));
    }

    #[test]
    fn early_exit_reports_log() {
        let scratch = Scratch::new();
        let error = await_ready(&mut scratch.start("echo port in use >&2; exit 1"), TIMEOUT);
        assert!(error.unwrap_err().to_string().ends_with("port in use"));
    }
}
