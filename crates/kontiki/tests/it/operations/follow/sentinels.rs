//! Cutovers in both directions, which move the clients of real Sentinels and of the store's nodes.

use std::path::Path;
use std::process::{Command, Stdio};

use kontiki_testkit::ports;
use kontiki_testkit::process::Process;
use kontiki_testkit::program::Program;
use kontiki_testkit::redis::Reference;

use super::dataset::assert_equal;
use super::fixture::{LIBRARY, await_output, expect_exit, run_all};
use super::interceptor::{Interceptor, Verdict};
use crate::support::{Client, Cluster, WireClient, is_full, kontiki, temp_dir, until};

/// A Redis server or a Sentinel with a configuration file.
struct Server {
    address: String,
    file: std::path::PathBuf,
    _process: Process,
}

impl Server {
    fn start(reference: Reference, dir: &Path, settings: &str) -> Option<Self> {
        let address = ports::free_address().expect("a free port");
        let (port, file) = (address.port(), dir.join(format!("{}.conf", address.port())));
        let mut common = format!("bind 127.0.0.1\nport {port}\ndir {}\n", dir.display());
        if !settings.contains("sentinel") {
            common += &format!("dbfilename {port}.rdb\n");
        }
        std::fs::write(&file, common + settings).expect("a file");
        let mut command = Command::new(reference.program()?);
        command.arg(&file).args(settings.contains("sentinel").then_some("--sentinel"));
        let _process = Process::spawn(command.stdout(Stdio::null())).expect("a server");
        let server = Self { address: address.to_string(), file, _process };
        server.client();
        Some(server)
    }

    fn redis(reference: Reference, dir: &Path, settings: &str) -> Option<Self> {
        let own = "save ''\nrepl-diskless-sync-delay 0\nrepl-diskless-load swapdb\n";
        Self::start(reference, dir, &format!("{own}{settings}"))
    }

    fn sentinel(reference: Reference, dir: &Path, master: &Self) -> Option<Self> {
        let master = master.address.replace(':', " ");
        let settings = format!("sentinel monitor app {master} 2\nsentinel parallel-syncs app 7");
        let sentinel = Self::start(reference, dir, &settings)?;
        until("the master", || (sentinel.master("runid").len() == 40).then_some(()));
        Some(sentinel)
    }

    /// Opens a new connection, since a cutover closes the others.
    fn client(&self) -> WireClient {
        WireClient::new(&self.address)
    }

    /// Returns a field of the master that this Sentinel monitors.
    fn master(&self, field: &str) -> String {
        let lines = self.client().run("SENTINEL MASTER app");
        let at = lines.iter().position(|line| line[1..] == *field);
        at.map(|at| lines[at + 1][1..].to_owned()).unwrap_or_default()
    }

    #[track_caller]
    fn assert_points_to(&self, address: &str) {
        assert_eq!(master_of(&self.address, "app"), address);
        assert_eq!(["quorum", "parallel-syncs"].map(|field| self.master(field)), ["2", "7"]);
        assert_eq!(self.client().run("SENTINEL MASTERS")[0], "*1");
    }
}

/// Returns the address that a Sentinel gives, or an empty string.
fn master_of(sentinel: &str, name: &str) -> String {
    let reply = Client::new(sentinel).try_run(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name]);
    reply.ok().and_then(|reply| reply.ok()?).unwrap_or_default().replace('\n', ":")
}

fn spawn(dir: &Path, line: &str) -> Process {
    let log = tempfile::tempdir_in(dir).expect("a directory").keep().join("log");
    let line = format!("{line} --timeout 120");
    Program::new(kontiki()).args(line.split(' ')).spawn_logged(&log).expect("a process")
}

#[test]
#[ignore = "slow"]
fn clients_of_sentinels_and_of_nodes_move_in_and_back() {
    let ((_root, dir), reference) = (temp_dir(), Reference::Redis8);
    let Some(redis) = Server::redis(reference, &dir, "") else { return };
    let replica_of = format!("replicaof {}", redis.address.replace(':', " "));
    let replica = Server::redis(reference, &dir, &replica_of).expect("a server");
    let sentinels = [(); 2].map(|()| Server::sentinel(reference, &dir, &redis).expect("a server"));
    // Two of the nodes have no replica.
    let cluster = Cluster::with_nodes(5, &dir.join("data"), &dir, 1);
    let (url, node) = (format!("redis://{}", redis.address), &cluster.nodes[0]);
    let [one, both] = [1, 2].map(|count| {
        let flags =
            sentinels[..count].iter().map(|it| format!(" --sentinel redis://{}", it.address));
        flags.collect::<String>()
    });
    let run = |line: String, code, expected| {
        expect_exit(&mut spawn(&dir, &format!("{line} --addr {}", node.grpc)), code, expected)
    };

    run_all(&mut redis.client(), "SET kept 1; SET changed 1; SET deleted 1; SAVE");
    let mut importer = spawn(&dir, &format!("import --follow {url} --addr {}", node.grpc));
    await_output(&mut importer, "following");
    run(format!("import --cutover {url}{one}"), 1, "--sentinel");
    run(format!("import --cutover {url} --sentinel {url}"), 1, "is no Redis Sentinel");
    sentinels.iter().for_each(|sentinel| sentinel.assert_points_to(&redis.address));
    let mut subscriber = Client::new(&redis.address);
    subscriber.run(&["SUBSCRIBE", "news"]).expect("a subscription");
    run(format!("import --cutover {url}{both} --pause 120"), 0, "cut over");
    sentinels.iter().for_each(|sentinel| sentinel.assert_points_to(&node.resp));
    assert!(subscriber.try_receive().is_err());
    assert!(redis.client().run("GET kept")[0].starts_with("-MASTERDOWN"));

    let mut store = WireClient::new(&node.resp);
    run_all(&mut store, "INCR changed; DEL deleted; SELECT 2; SET new 1");
    store.call(&["FUNCTION", "LOAD", LIBRARY]);
    until("a master", || (!master_of(&node.resp, "mymaster").is_empty()).then_some(()));
    let mut subscriber = Client::new(&cluster.nodes[4].resp);
    subscriber.run(&["SUBSCRIBE", "+switch-master"]).expect("a subscription");
    master_of(&cluster.nodes[4].resp, "mymaster");
    run(format!("export --cutover {url}"), 1, "Redis Sentinels monitor the store");
    run(format!("export --cutover {url} --announce {}", replica.address), 1, "another server");
    redis.client().run("CONFIG SET maxmemory 1");
    run(format!("export --cutover {url}{both}"), 1, "the store still takes the writes");
    sentinels.iter().for_each(|sentinel| sentinel.assert_points_to(&node.resp));
    redis.client().run("CONFIG SET maxmemory 0");
    run(format!("export --cutover {url}{both}"), 0, "cut over");

    sentinels.iter().for_each(|sentinel| sentinel.assert_points_to(&redis.address));
    let announced = redis.address.replace(':', " ");
    until("the announcement", || subscriber.receive().contains(&announced).then_some(()));
    assert!(subscriber.try_receive().is_err());
    for node in &cluster.nodes {
        until("the node", || (master_of(&node.resp, "mymaster") == redis.address).then_some(()));
    }
    let stale = until("a reply", || Client::new(&node.resp).try_run(&["GET", "kept"]).ok());
    assert!(stale.is_err_and(|error| error.starts_with("LOADING")));
    let file = std::fs::read_to_string(&redis.file).expect("the file");
    assert!(!file.contains("replicaof") && !file.contains("stale-data no"), "{file}");
    run_all(&mut redis.client(), "SET later 1");
    until("the replica", || (replica.client().run("GET later") == ["$1"]).then_some(()));
    assert_equal(&redis.address, &replica.address);
    assert_eq!(redis.client().run("MGET kept changed deleted"), ["*3", "$1", "$2", "$-1"]);
    assert_eq!(redis.client().run("FCALL seven 0"), [":7"]);

    // Nothing opens the store or overwrites the server by accident.
    let alias = redis.address.replace("127.0.0.1", "localhost");
    run(format!("export --cutover {url} --mirror --announce {alias}"), 0, "already cut over");
    until("the address", || (master_of(&node.resp, "mymaster") == alias).then_some(()));
    run(format!("import --follow {url}"), 1, "because of a cutover");
    run("import --abandon".to_owned(), 1, "lacks the writes since then");
    run("import --abandon --allow-partial".to_owned(), 0, "abandoned");
    run(format!("export --cutover {url}"), 1, "--mirror replaces them");
    assert_eq!(redis.client().run("INCR later"), [":2"]);

    // A crash neither brings back the keys from before the import, nor loses the libraries.
    let (file, address) = (redis.file.clone(), redis.address.clone());
    drop(redis);
    let program = Program::new(reference.program().expect("a server")).args([file]);
    let _restarted = program.spawn_logged(&dir.join("restarted")).expect("a server");
    let read = || WireClient::new(&address).run("MGET changed deleted");
    let values = until("the keys", || Some(read()).filter(|it| !it[0].starts_with("-LOADING")));
    assert_eq!(values, ["*2", "$2", "$-1"]);
    assert_eq!(WireClient::new(&address).run("FCALL seven 0"), [":7"]);
}

/// A store, a server and its Sentinels, whose requests from a cutover pass through an interceptor.
struct Sides {
    interceptor: Interceptor,
    redis: Server,
    sentinels: [Server; 2],
    /// The store's Redis address.
    store: String,
    /// The arguments that name the store, and those that name all else.
    addr: String,
    servers: String,
    /// The value of the counter `n`, which the test increments on whichever side accepts that.
    acknowledged: std::cell::Cell<u64>,
    _node: Process,
    dir: std::path::PathBuf,
    _root: tempfile::TempDir,
}

impl Sides {
    fn start(reference: Reference) -> Option<Self> {
        let ((_root, dir), interceptor) = (temp_dir(), Interceptor::new());
        let redis = Server::redis(reference, &dir, "")?;
        let sentinels =
            [(); 2].map(|()| Server::sentinel(reference, &dir, &redis).expect("a server"));
        let port =
            ports::free_base_port(&[[127, 0, 0, 1].into()], &[0, 100, 160, 200]).expect("ports");
        let store = format!("127.0.0.1:{port}");
        let grpc = interceptor.listen_grpc(&format!("127.0.0.1:{}", port + 100));
        let mut node = Command::new(kontiki());
        node.args(["node", "--groups", "2", "--listen", &store, "--advertise-grpc", &grpc]);
        node.arg("--dir").arg(dir.join("data"));
        let _node = Process::start(node, &dir.join("log"));
        until("the store", || (WireClient::new(&store).run("FLUSHALL") == ["+OK"]).then_some(()));
        let url = |server: &Server| format!("redis://{}", interceptor.listen(&server.address));
        let servers = [&redis, &sentinels[0], &sentinels[1]].map(url).join(" --sentinel ");
        let (addr, acknowledged) = (format!("--addr {grpc}"), 0.into());
        Some(Self {
            interceptor,
            redis,
            sentinels,
            store,
            addr,
            servers,
            acknowledged,
            _node,
            dir,
            _root,
        })
    }

    /// Increments the counter on both sides. Asserts that at most one accepts that, and that it has
    /// all earlier increments. Returns whether one did.
    #[track_caller]
    fn write(&self) -> bool {
        let accepted = [&self.store, &self.redis.address].map(|address| {
            // Connections are closed only on a side that rejects writes.
            let reply = Client::new(address).try_run(&["INCR", "n"]).ok()?;
            assert!(reply.as_ref().err().is_none_or(|it| it.starts_with("READONLY")), "{reply:?}");
            reply.ok()?
        });
        let accepted: Vec<String> = accepted.into_iter().flatten().collect();
        self.acknowledged.update(|count| count + u64::from(!accepted.is_empty()));
        assert!(
            accepted.iter().eq([&self.acknowledged.get().to_string()]) || accepted.is_empty(),
            "{accepted:?}"
        );
        !accepted.is_empty()
    }

    /// Runs a command, in which `fault` happens at the request with the given number. Returns whether
    /// the command has succeeded, its output, and its number of requests.
    fn run(&self, line: &str, fault: Option<(Verdict, usize)>) -> (bool, String, usize) {
        let (mut requests, mut is_sampling) = (0, true);
        let process = spawn(&self.dir, &format!("{line} {}", self.addr));
        let (success, output) = self.interceptor.run(process, |request| {
            // The sampling of a load balancer repeats one request, and changes nothing.
            is_sampling &= ["gRPC", "PING", "INFO default"].contains(&request);
            requests += usize::from(!is_sampling);
            // Writers wait for an import's pause, and for the store's snapshot barrier.
            if line.starts_with("export") && !["gRPC", "INFO default"].contains(&request) {
                self.write();
            }
            fault.filter(|(_, at)| *at == requests).map_or(Verdict::Forward, |(verdict, _)| verdict)
        });
        (success, output, requests)
    }

    #[track_caller]
    fn succeed(&self, line: &str) {
        let (success, output, _) = self.run(line, None);
        assert!(success, "{line}: {output}");
    }

    /// Moves to the store and back, with a fault in each cutover. Returns whether both have ended
    /// before it.
    fn move_in_and_back(&self, fault: (Verdict, usize)) -> bool {
        let follow = format!("import --follow redis://{} {}", self.redis.address, self.addr);
        let mut importer = self.interceptor.while_open(|| {
            let mut importer = spawn(&self.dir, &follow);
            await_output(&mut importer, "following");
            importer
        });
        let cutover = format!("import --cutover {} --pause 120", self.servers);
        let requests_in = self.interceptor.while_open(|| {
            let (success, output, requests) = self.run(&cutover, Some(fault));
            self.redis.client().run("CLIENT UNPAUSE");
            assert!(self.write() || !success, "{fault:?}: {output}");
            if !success {
                self.succeed(&cutover);
            }
            expect_exit(&mut importer, 0, "ended");
            requests
        });
        self.assert_moved_to(&self.store, &self.redis.address);

        run_all(&mut WireClient::new(&self.store), "INCR stays; UNLINK goes");
        let cutover =
            format!("export --cutover {} --announce {}", self.servers, self.redis.address);
        let (success, output, requests_back) = self.run(&cutover, Some(fault));
        if !self.write() {
            assert!(!success && output.contains(" again"), "{fault:?}: {output}");
            // This opens the store only if the server is known to reject writes.
            if fault.1.is_multiple_of(2) {
                assert_eq!(self.run("import --abandon", None).0, self.write(), "{fault:?}");
            }
        }
        if !success {
            self.succeed(&cutover);
        }
        self.assert_moved_to(&self.redis.address, &self.store);
        let await_master = |address: &str| {
            until("the node", || (master_of(&self.store, "mymaster") == address).then_some(()));
        };
        await_master(&self.redis.address);
        assert_eq!(self.redis.client().run("SET goes 1 NX"), ["+OK"], "{fault:?}");

        self.succeed("import --abandon --allow-partial");
        await_master(&self.store);
        run_all(&mut WireClient::new(&self.store), "FLUSHALL");
        requests_in.max(requests_back) < fault.1
    }

    #[track_caller]
    fn assert_moved_to(&self, new: &str, old: &str) {
        assert!(self.write());
        until("a reply", || Client::new(old).try_run(&["SET", "probe", "1"]).ok())
            .expect_err("READONLY");
        self.sentinels.iter().for_each(|sentinel| sentinel.assert_points_to(new));
    }
}

/// The full form has each fault at each request, and the quick form a sample.
#[test]
#[ignore = "slow"]
fn interrupted_cutovers_lose_no_write_and_never_open_both_sides() {
    let Some(sides) = Sides::start(Reference::Valkey) else { return };
    let step = if is_full() { 1 } else { 37 };
    for (verdict, first) in [(Verdict::Kill, 1), (Verdict::Disconnect, 1 + step / 2)] {
        (first..).step_by(step).find(|at| sides.move_in_and_back((verdict, *at)));
    }
}
