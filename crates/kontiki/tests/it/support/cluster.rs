//! Test fixtures: a local cluster started with `kontiki up`, and a minimal Redis client.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crate::support::harness::kontiki;

/// A generous timeout, since the machine may be busy.
pub(crate) const LIMIT: Duration = Duration::from_secs(120);

/// A node's details, as printed by `kontiki up`.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) pid: String,
    pub(crate) resp: String,
    pub(crate) grpc: String,
    pub(crate) http: String,
}

/// A local cluster. Dropping it stops its processes.
pub(crate) struct Cluster {
    up: Child,
    pub(crate) nodes: Vec<Node>,
    log: PathBuf,
}

impl Cluster {
    /// Starts the cluster in `dir`, bootstrapping a three-node cluster if there is none.
    pub(crate) fn up(dir: &Path, groups: u32) -> Self {
        Self::up_in(&dir.join("data"), dir, groups)
    }

    /// Like [`Cluster::up`], with separate directories for the data and the log.
    pub(crate) fn up_in(data: &Path, dir: &Path, groups: u32) -> Self {
        Self::of_nodes(3, data, dir, groups)
    }

    pub(crate) fn of_nodes(count: usize, data: &Path, dir: &Path, groups: u32) -> Self {
        Self::by(Command::new(kontiki()), count, data, dir, groups)
    }

    /// Starts `count` nodes like [`Cluster::up`], with settings from the environment.
    pub(crate) fn with_settings(
        count: usize,
        dir: &Path,
        groups: u32,
        settings: &[(&str, &str)],
    ) -> Self {
        let mut program = Command::new(kontiki());
        program.envs(settings.iter().copied());
        Self::by(program, count, &dir.join("data"), dir, groups)
    }

    /// Like [`Cluster::up`], with a limit on open files.
    pub(crate) fn with_files(files: usize, dir: &Path, groups: u32) -> Self {
        let mut program = Command::new("bash");
        program.args(["-c", &format!("ulimit -n {files}; exec \"$0\" \"$@\"")]).arg(kontiki());
        Self::by(program, 3, &dir.join("data"), dir, groups)
    }

    /// Starts the cluster through a wrapper program that takes the arguments of `kontiki`.
    pub(crate) fn by(
        mut program: Command,
        count: usize,
        data: &Path,
        dir: &Path,
        groups: u32,
    ) -> Self {
        let path = dir.join("log");
        let log = File::options().create(true).append(true).open(&path).expect("a log");
        let mut up = program
            .args(["up", "--base-port", "0", "--log-level", "info"])
            .args(["--nodes", &count.to_string(), "--groups", &groups.to_string(), "--dir"])
            .arg(data)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .expect("it starts");
        let mut nodes = Vec::new();
        let mut is_ready = false;
        for line in BufReader::new(up.stdout.take().expect("a pipe")).lines() {
            let line = line.expect("text");
            let words: Vec<&str> = line.split_whitespace().collect();
            match &words[..] {
                ["node", _, "pid", pid, "resp", resp, "grpc", grpc, "http", http] => {
                    nodes.push(Node {
                        pid: (*pid).to_owned(),
                        resp: (*resp).to_owned(),
                        grpc: (*grpc).to_owned(),
                        http: (*http).to_owned(),
                    })
                }
                ["ready:", ..] => {
                    is_ready = true;
                    break;
                }
                _ => {}
            }
        }
        assert!(is_ready && nodes.len() == count, "not ready: {nodes:?}; see {}", dir.display());
        Self { up, nodes, log: path }
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&self, node: usize) {
        let status = Command::new("kill").args(["-9", &self.nodes[node].pid]).status();
        assert!(status.expect("a command").success());
    }

    pub(crate) fn kill_all(mut self) {
        (0..self.nodes.len()).for_each(|node| self.kill(node));
        self.up.kill().expect("our child");
        self.up.wait().expect("our child");
    }

    pub(crate) fn client(&self, node: usize) -> Client {
        Client::new(&self.nodes[node].resp)
    }

    /// Prints the nodes' log after a test failure, since the directory is about to be deleted.
    fn say_what_went_wrong(&self) {
        let log = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&log);
        let is_grave = |line: &&str| !line.contains(" INFO ");
        let grave: Vec<&str> = text.lines().filter(is_grave).collect();
        let last =
            |lines: &[&str], most: usize| lines[lines.len().saturating_sub(most)..].join("\n");
        let lines: Vec<&str> = text.lines().collect();
        eprintln!("nodes: {:?}\nwarnings:\n{}", self.nodes, last(&grave, 40));
        eprintln!("last lines:\n{}", last(&lines, 40));
    }

    /// Runs a `kontiki cluster` command against the node at index `by`.
    pub(crate) fn cluster(&self, by: usize, arguments: &[&str]) -> String {
        let output = Command::new(kontiki())
            .arg("cluster")
            .args(arguments)
            .args(["--addr", &self.nodes[by].grpc])
            .output()
            .expect("it runs");
        let (out, err) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{arguments:?}: {err}");
        out.into_owned()
    }

    /// Returns the index of the node that leads a group.
    pub(crate) fn leader(&self, by: usize, group: u32) -> usize {
        let begins = format!("group {group}  leader node ");
        until("a leader", || {
            let status = self.cluster(by, &["status"]);
            let line = status.lines().find_map(|line| line.strip_prefix(&begins))?;
            let id: usize = line.split_whitespace().next()?.parse().ok()?;
            Some(id - 1)
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            self.say_what_went_wrong();
        }
        if let Ok(None) = self.up.try_wait() {
            let _ = Command::new("kill").arg(self.up.id().to_string()).status();
            let _ = self.up.wait();
        }
    }
}

pub(crate) fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(begun.elapsed() < LIMIT, "{what} did not come");
        thread::yield_now();
    }
}

/// A Redis client without cluster support.
pub(crate) struct Client(BufReader<TcpStream>);

impl Client {
    pub(crate) fn new(address: &str) -> Self {
        Self::try_new(address).expect("it listens")
    }

    /// Connects, or returns `None` if the connection fails.
    pub(crate) fn try_new(address: &str) -> Option<Self> {
        let stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(LIMIT)).expect("a socket");
        Some(Self(BufReader::new(stream)))
    }

    /// Writes bytes without reading a reply.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(bytes)
    }

    /// Sets `count` keys, spread over all slots.
    pub(crate) fn fill(&mut self, count: usize, value: &str) {
        let keys: Vec<String> = (0..count).map(|number| format!("key:{number}")).collect();
        let pairs = keys.iter().flat_map(|key| [key, value]);
        self.text(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>());
    }

    /// Runs a command. Returns a string, a number as text, or one line per array element. `Err` is
    /// an error reply.
    pub(crate) fn run(&mut self, arguments: &[&str]) -> Result<Option<String>, String> {
        self.try_run(arguments).expect("the node lives")
    }

    /// Like [`Client::run`], but tolerates the node exiting.
    pub(crate) fn try_run(
        &mut self,
        arguments: &[&str],
    ) -> io::Result<Result<Option<String>, String>> {
        let mut request = format!("*{}\r\n", arguments.len());
        for argument in arguments {
            request += &format!("${}\r\n{argument}\r\n", argument.len());
        }
        self.0.get_mut().write_all(request.as_bytes())?;
        self.reply()
    }

    fn reply(&mut self) -> io::Result<Result<Option<String>, String>> {
        let mut line = String::new();
        if self.0.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let line = line.trim_end();
        Ok(match line.split_at(1) {
            ("-", error) => Err(error.to_owned()),
            ("$", "-1") => Ok(None),
            ("$", length) => {
                let mut value = vec![0; length.parse::<usize>().expect("a length") + 2];
                self.0.read_exact(&mut value)?;
                value.truncate(value.len() - 2);
                Ok(Some(String::from_utf8(value).expect("text")))
            }
            ("*", count) if count != "-1" => {
                let mut lines = Vec::new();
                for _ in 0..count.parse().expect("a count") {
                    lines.push(self.reply()?.unwrap_or_else(Some).unwrap_or_default());
                }
                Ok(Some(lines.join("\n")))
            }
            (_, rest) => Ok(Some(rest.to_owned())),
        })
    }

    /// Reads the next pushed message.
    pub(crate) fn next_line(&mut self) -> String {
        self.next_message().expect("the node lives")
    }

    /// Like `next_line`, but tolerates a closed connection.
    pub(crate) fn next_message(&mut self) -> io::Result<String> {
        self.reply().map(|reply| reply.expect("no error").expect("a line"))
    }

    pub(crate) fn text(&mut self, arguments: &[&str]) -> String {
        self.run(arguments).expect("no error").expect("a value")
    }
}

pub(crate) fn folder() -> (tempfile::TempDir, PathBuf) {
    let root = tempfile::tempdir().expect("a folder");
    let path = root.path().to_path_buf();
    (root, path)
}
