//! Generated interruptions of restore, undelete and import.
//!
//! A proxy forwards a tool's requests one at a time. After each, the test checks that every key is
//! whole, and has changed only as the tool's mode allows. Each run also injects a fault at one request,
//! where a client changes the store too. The full form tries every fault at every request, and the
//! quick form one fault per mode, at a random write.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper::service::service_fn;
use hyper::{Request, Response, client, server};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_testkit::ports;
use kontiki_testkit::process::Process;
use kontiki_types::SplitMix64;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use crate::support::{TIMEOUT, WireClient, is_full, kontiki, temp_dir, until};

/// A command line, and what it may do to a key that exists.
#[derive(Clone, Copy, Debug)]
struct Tool {
    line: &'static str,
    replaces: bool,
    deletes: bool,
}

const fn tool(line: &'static str, replaces: bool, deletes: bool) -> Tool {
    Tool { line, replaces, deletes }
}

const TOOLS: [Tool; 8] = [
    tool("restore backup", false, false),
    tool("restore backup --replace", true, false),
    tool("restore backup --mirror", true, true),
    tool("restore backup --match *", false, false),
    tool("restore backup --match * --replace", true, false),
    tool("import dump.rdb", false, false),
    tool("import dump.rdb --replace", true, false),
    tool("import dump.rdb --mirror", true, true),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// The tool dies before the store gets the request.
    Kill,
    /// The store executes the request, but the tool has to repeat it.
    LoseReply,
    /// A client flushes the store, staged copies included.
    Flush,
}

/// The fault of each of the [`TOOLS`] in the quick form.
const QUICK_FAULTS: [Fault; 8] = {
    use Fault::{Flush, Kill, LoseReply};
    [LoseReply, Flush, LoseReply, LoseReply, LoseReply, LoseReply, Flush, Kill]
};

/// The database, the name, and a cheap read that shows whether all parts are there.
type Key = (u8, &'static str, &'static str);

/// The source has all but the last two.
const KEYS: [Key; 12] = [
    (0, "list", "LLEN list"),
    (0, "set", "SCARD set"),
    (1, "zset", "ZCARD zset"),
    (0, "}zset{", "ZCARD }zset{"),
    (0, "sessions", "HMGET sessions p0 p1 p2 p3 p4 p5 p6 p7 p8 p9 p10 p11 p12 p13 p14 p15"),
    (0, "stream", "XPENDING stream g"),
    (1, "string", "PEXPIRETIME string"),
    (0, "small", "PEXPIRETIME small"),
    (1, "small", "PEXPIRETIME small"),
    (0, "hash", "HLEN hash"),
    (0, "surplus", "TYPE surplus"),
    (1, "surplus", "TYPE surplus"),
];
const SOURCE_KEYS: usize = KEYS.len() - 2;

/// The summary of each key, or `None` if it is absent.
type Summaries = Vec<Option<String>>;

/// A tool's request, which waits in the proxy.
struct Call {
    request: Request<Incoming>,
    node: SendRequest<Incoming>,
    reply: oneshot::Sender<Response<Incoming>>,
}

/// A sharded node behind the proxy, with a backup and an RDB file of the source's keys.
struct Fixture {
    client: WireClient,
    calls: mpsc::Receiver<Call>,
    proxy: String,
    source: Summaries,
    runtime: Runtime,
    _node: Process,
    dir: PathBuf,
    _root: TempDir,
}

impl Fixture {
    fn new(settings: &[&str]) -> Self {
        let ((_root, dir), runtime) = (temp_dir(), Runtime::new().expect("a runtime"));
        let port =
            ports::free_base_port(&[[127, 0, 0, 1].into()], &[0, 100, 160, 200]).expect("ports");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let (proxy, (sender, calls)) =
            (listener.local_addr().expect("an address").to_string(), mpsc::channel());
        runtime.spawn(async move {
            while let Ok((caller, _)) = listener.accept().await {
                tokio::spawn(intercept(caller, port + 100, sender.clone()));
            }
        });
        let (mut node, listen) = (Command::new(kontiki()), format!("127.0.0.1:{port}"));
        node.args(["node", "--groups", "2", "--listen", &listen, "--advertise-grpc", &proxy]);
        node.args(settings).arg("--dir").arg(dir.join("data"));
        let _node = Process::start(node, &dir.join("log"));
        let (client, source) = (WireClient::new(&listen), Vec::new());
        let mut fixture = Self { client, calls, proxy, source, runtime, _node, dir, _root };
        fixture.flush();
        fixture.fill();
        fixture.source = fixture.summaries();
        assert_eq!(fixture.source.iter().flatten().count(), SOURCE_KEYS);
        for line in ["backup backup", "export dump.rdb"] {
            fixture.succeed(line);
        }
        fixture
    }

    /// Empties the store, once it has started and no tool holds a snapshot barrier.
    fn flush(&mut self) {
        until("a flush", || (self.client.run("FLUSHALL") == ["+OK"]).then_some(()));
    }

    /// Creates a value of several parts of each type, and some small ones.
    fn fill(&mut self) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time").as_millis();
        let mut lines = Vec::new();
        for n in 0..110 {
            let element = format!("{n:010000}");
            lines.push(format!("RPUSH list {element} {element}"));
            lines.push(format!("SADD set {element}"));
            lines.push(format!("XADD stream {}-1 f {element}", n + 1));
        }
        // Some fields expire every 100 ms, for a minute.
        for n in 0..600 {
            let fields =
                (0..10).map(|field| format!(" {n}:{field} {:0100}", 0)).collect::<String>();
            lines.push(format!("HSETEX sessions PXAT {} FIELDS 10{fields}", now + 100 * n + 100));
        }
        lines.extend((0..16).map(|n| format!("HSET sessions p{n} v")));
        let members: String = (0..2500).map(|n| format!(" {n} {n}")).collect();
        let later = now + 86_400_000;
        let rest = format!(
            "XGROUP CREATE stream g 0; XREADGROUP GROUP g c STREAMS stream >; HSET hash f v; \
             SET small v PXAT {later}; ZADD }}zset{{{members}; SELECT 1; ZADD zset{members}; \
             SET small v; SETRANGE string 4194304 x; PEXPIREAT string {later}; SELECT 0"
        );
        lines.extend(rest.split("; ").map(str::to_owned));
        for lines in lines.chunks(50) {
            for reply in self.client.pipeline(lines) {
                assert!(!reply[0].starts_with('-'), "{reply:?}");
            }
        }
    }

    /// Reads all keys, and checks that the store shows no others.
    fn summaries(&mut self) -> Summaries {
        let reads = KEYS.iter().flat_map(|(database, key, probe)| {
            let by_name = ["EXISTS", "STRLEN", "XLEN"].map(|read| format!("{read} {key}"));
            [format!("SELECT {database}")].into_iter().chain(by_name).chain([(*probe).to_owned()])
        });
        let counts = ["SELECT 1", "DBSIZE", "SELECT 0", "DBSIZE"].map(str::to_owned);
        let replies = self.client.pipeline(&reads.chain(counts).collect::<Vec<_>>());
        let (keys, counts) = replies.split_at(5 * KEYS.len());
        let summaries: Summaries =
            keys.chunks(5).map(|key| (key[1] == [":1"]).then(|| key.concat().join(" "))).collect();
        let count = |at: usize| counts[at][0][1..].parse::<usize>().expect("a number");
        assert_eq!(count(1) + count(3), summaries.iter().flatten().count());
        summaries
    }

    /// Returns the elements of the values that do not expire.
    fn contents(&mut self) -> Vec<Vec<String>> {
        let reads = "LRANGE list 0 -1; SORT set ALPHA; ZRANGE }zset{ 0 -1 WITHSCORES; \
                     XRANGE stream - +; SELECT 1; GET string; SELECT 0";
        reads.split("; ").map(|read| self.client.run(read)).collect()
    }

    /// Sets or deletes a random third of the keys, and returns their indexes.
    fn change_keys(&mut self, random: &mut SplitMix64, value: &str) -> Vec<usize> {
        let chosen = (0..KEYS.len()).map(|index| (index, random.number() % 9));
        let chosen: Vec<_> = chosen.filter(|(_, draw)| *draw < 3).collect();
        for &(index, draw) in &chosen {
            let (database, key, _) = KEYS[index];
            let write = if draw == 0 { format!("DEL {key}") } else { format!("SET {key} {value}") };
            self.client.pipeline(&[format!("SELECT {database}"), write, "SELECT 0".to_owned()]);
        }
        chosen.into_iter().map(|(index, _)| index).collect()
    }

    /// Runs a tool, and has `handle` deal with each request, until it returns `false`, which kills
    /// the tool. Returns whether the tool succeeded, and its output.
    fn drive(
        &mut self,
        line: &str,
        mut handle: impl FnMut(&mut Self, Call) -> bool,
    ) -> (bool, String) {
        let mut command = Command::new(kontiki());
        command.args(line.split(' ')).env("KONTIKI_ADDR", &self.proxy).current_dir(&self.dir);
        let log = tempfile::tempdir_in(&self.dir).expect("a directory");
        let (mut tool, start) = (Process::start(command, &log.path().join("tool")), Instant::now());
        while tool.is_running() {
            assert!(start.elapsed() < TIMEOUT, "{line} hangs: {}", tool.stderr());
            if let Ok(call) = self.calls.recv_timeout(Duration::from_millis(2))
                && !handle(self, call)
            {
                tool.kill();
            }
        }
        self.calls.try_iter().for_each(drop);
        (tool.wait(TIMEOUT).success(), tool.stdout() + &tool.stderr())
    }

    /// Has the node execute a request, and passes on the reply if it `is_delivered`.
    fn forward(&self, Call { request, mut node, reply }: Call, is_delivered: bool) {
        if let Ok(response) = self.runtime.block_on(node.send_request(request))
            && is_delivered
        {
            let _ = reply.send(response);
        }
    }

    /// Runs a tool without faults, and returns its output.
    fn succeed(&mut self, line: &str) -> String {
        let (is_done, output) = self.drive(line, |fixture, call| {
            fixture.forward(call, true);
            true
        });
        assert!(is_done, "{line}: {output}");
        output
    }

    /// Runs a tool with a fault at the request of this number, and returns its number of requests.
    /// The quick form counts only writes.
    fn check(&mut self, tool: Tool, fault: Option<(Fault, u64)>, seed: u64) -> u64 {
        let (case, mut random) =
            (format!("{tool:?}, {fault:?}, seed {seed}"), SplitMix64::new(seed));
        println!("{case}");
        self.flush();
        // The plain forms need an empty store.
        if tool.line.contains("--") {
            self.change_keys(&mut random, "old");
        }
        let initial = self.summaries();
        let (mut current, mut requests) = (initial.clone(), 0);
        let (mut changed, mut switched) = (BTreeSet::new(), BTreeSet::new());
        let (is_done, output) = self.drive(tool.line, |fixture, call| {
            let path = call.request.uri().path();
            let is_counted = is_full() || path.ends_with("/Batch") || path.ends_with("/Command");
            let fault = fault.filter(|(_, at)| is_counted && *at == requests).map(|it| it.0);
            requests += u64::from(is_counted);
            if fault == Some(Fault::Flush) {
                fixture.flush();
                changed.extend(0..KEYS.len());
            }
            if fault.is_some() {
                changed.extend(fixture.change_keys(&mut random, "a-client's"));
                current = fixture.summaries();
            }
            if fault == Some(Fault::Kill) {
                return false;
            }
            // A consumer polls all the time.
            fixture.client.run(&format!("XREADGROUP GROUP g c{requests} STREAMS stream >"));
            fixture.forward(call, fault != Some(Fault::LoseReply));
            let after = fixture.summaries();
            for (index, (before, after)) in current.iter().zip(&after).enumerate() {
                let is_allowed = before == after
                    || *after == fixture.source[index]
                        && (before.is_none() || tool.replaces && after.is_some() || tool.deletes)
                        && switched.insert(index);
                assert!(is_allowed, "{case}: {:?} went from {before:?} to {after:?}", KEYS[index]);
            }
            current = after;
            true
        });
        assert_eq!(self.summaries(), current, "{case}");
        let may_fail = match fault {
            Some((Fault::Kill, _)) => true,
            Some((Fault::Flush, _)) if output.contains("the staged copy is gone") => true,
            _ => fault.is_some() && output.contains("the store already has"),
        };
        assert!(is_done || may_fail, "{case}: {output}");
        for index in (0..KEYS.len()).filter(|index| is_done && !changed.contains(index)) {
            let (old, new) = (&initial[index], &self.source[index]);
            let takes_new = old.is_none() || tool.deletes || tool.replaces && new.is_some();
            let expected = if takes_new { new } else { old };
            assert_eq!(&current[index], expected, "{case}: {:?}: {output}", KEYS[index]);
        }
        requests
    }
}

/// Serves a connection to the proxy. Calls of the key-value service wait for the test.
async fn intercept(caller: TcpStream, port: u16, calls: mpsc::Sender<Call>) -> anyhow::Result<()> {
    let node = TcpStream::connect(("127.0.0.1", port)).await?;
    caller.set_nodelay(true).and(node.set_nodelay(true))?;
    let (node, connection) =
        client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(node)).await?;
    tokio::spawn(connection);
    let service = service_fn(move |request: Request<Incoming>| {
        let (mut node, calls) = (node.clone(), calls.clone());
        async move {
            if !request.uri().path().contains(".Kv/") {
                return anyhow::Ok(node.send_request(request).await?);
            }
            let (reply, response) = oneshot::channel();
            let _ = calls.send(Call { request, node, reply });
            Ok(response.await?)
        }
    });
    let mut server = server::conn::http2::Builder::new(TokioExecutor::new());
    // The bodies of waiting requests must not use up the window.
    server.initial_connection_window_size(1 << 30);
    Ok(server.serve_connection(TokioIo::new(caller), service).await?)
}

#[test]
#[ignore = "slow"]
fn every_key_is_whole_at_every_request() {
    let (mut fixture, mut random) = (Fixture::new(&[]), SplitMix64::new(1));
    let contents = fixture.contents();
    for (tool, quick_fault) in TOOLS.into_iter().zip(QUICK_FAULTS) {
        if !is_full() {
            let at = random.number() % 8;
            let requests = fixture.check(tool, Some((quick_fault, at)), random.number());
            assert!(requests > at, "{tool:?} has bypassed the proxy");
            continue;
        }
        let requests = fixture.check(tool, None, random.number());
        assert!(requests > 20, "{tool:?} has bypassed the proxy");
        assert!(!tool.replaces || fixture.contents() == contents, "{tool:?}");
        for at in 0..requests {
            for fault in [Fault::Flush, Fault::LoseReply, Fault::Kill] {
                fixture.check(tool, Some((fault, at)), random.number());
            }
        }
    }
    // The copies that the last kill has abandoned are no obstacle.
    fixture.succeed("restore backup --mirror");
    assert_eq!(fixture.summaries(), fixture.source);
    assert!(fixture.contents() == contents);
}
