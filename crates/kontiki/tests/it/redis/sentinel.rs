//! Sentinel: the replies and events, and the failover of stock clients.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use kontiki_testkit::process::{Logs, Process, tail};
use kontiki_testkit::skip::skipped;

use crate::support::libraries::{applications, scripts_dir};
use crate::support::{Client, Nodes, TIMEOUT, WireClient, await_probe, figure, until};

const ASK: [&str; 3] = ["SENTINEL", "get-master-addr-by-name", "mymaster"];

fn start(settings: &[&str]) -> Nodes {
    let mut nodes = Nodes::new();
    (1..=3).for_each(|id| start_node(&mut nodes, id, settings));
    nodes.await_ready();
    nodes
}

fn start_node(nodes: &mut Nodes, id: u64, settings: &[&str]) {
    let sentinel = nodes.sentinel(id);
    nodes.start(id, 3, &[&["--groups", "3", "--listen-sentinel", &sentinel], settings].concat());
}

/// Waits until these nodes name the same one of them as the master, and returns it.
fn agreed_master(nodes: &Nodes, asked: &[u64]) -> u64 {
    until("one master", || {
        let ask = |id: &u64| Client::new(&nodes.sentinel(*id)).run(&ASK).ok().flatten();
        let named: Vec<String> = asked.iter().map(ask).collect::<Option<_>>()?;
        let is_named = |id: &u64| named.iter().all(|it| it.replace('\n', ":") == nodes.resp(*id));
        asked.iter().copied().find(is_named)
    })
}

fn others(master: u64) -> Vec<u64> {
    (1..=3).filter(|id| *id != master).collect()
}

#[test]
#[ignore = "slow"]
fn nodes_agree_on_a_master_and_replace_a_frozen_one() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = start(&["--requirepass", "swordfish"]);
    let master = agreed_master(&nodes, &[1, 2, 3]);
    let (others, address) = (others(master), nodes.resp(master).replace(':', " "));
    let mut client = nodes.client(others[0]);
    assert!(client.run(&ASK).is_err_and(|error| error.starts_with("NOAUTH")));
    client.text(&["AUTH", "swordfish"]);
    let masters = client.text(&["SENTINEL", "MASTERS"]).replace('\n', " ");
    for field in ["name mymaster ", "flags master ", "num-other-sentinels 2 "] {
        assert!(masters.contains(field), "{masters}");
    }
    // A peer is listed once gossip has brought its address, which readiness does not wait for.
    until("both other Sentinels", || {
        let listed = client.text(&["SENTINEL", "SENTINELS", "mymaster"]);
        (listed.matches("\nsentinel").count() == 2).then_some(())
    });
    assert_eq!(client.text(&["SENTINEL", "REPLICAS", "mymaster"]), "");
    assert_eq!(client.text(&["INFO", "sentinel"]), "");
    assert!(
        client.run(&["SENTINEL", "MASTER", "other"]).is_err_and(|it| it.contains("No such master"))
    );
    client.text(&["SUBSCRIBE", "+switch-master"]);

    // The dedicated port needs no password, and gives access to nothing else.
    let mut dedicated = WireClient::new(&nodes.sentinel(others[1]));
    assert_eq!(dedicated.fields("INFO")["redis_mode"], "sentinel");
    for line in ["GET k", "CONFIG GET *", "PUBLISH +switch-master x", "CLIENT LIST"] {
        assert!(dedicated.run(line)[0].starts_with("-ERR unknown command"), "{line}");
    }
    assert!(dedicated.run("HELLO 3").contains(&"$sentinel".to_owned()));
    assert_eq!(dedicated.run("SENTINEL MASTER mymaster")[0], "%11");
    dedicated.run("PSUBSCRIBE [-+]sdown");
    let mut greedy = WireClient::new(&nodes.sentinel(others[1]));
    greedy.call(&["SUBSCRIBE", &"c".repeat(3000)]);
    assert!(greedy.receive().concat().contains("2048 bytes in total"));

    nodes.process(master).signal("STOP");
    let successor = agreed_master(&nodes, &others);
    let switch = format!("mymaster {address} {}", nodes.resp(successor).replace(':', " "));
    assert_eq!(client.receive(), format!("message\n+switch-master\n{switch}"));
    for _announcement_and_reminder in 0..2 {
        assert_eq!(dedicated.receive().last(), Some(&format!("$master mymaster {address}")));
    }

    // Neither the old master's return nor its restart moves the clients again.
    nodes.process(master).signal("CONT");
    assert_eq!(agreed_master(&nodes, &[1, 2, 3]), successor);
    nodes.kill(master);
    start_node(&mut nodes, master, &["--requirepass", "swordfish"]);
    nodes.await_ready();
    assert_eq!(agreed_master(&nodes, &[1, 2, 3]), successor);
}

#[test]
#[ignore = "slow"]
fn killed_master_is_not_named_while_the_failover_runs() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = start(&[]);
    let master = agreed_master(&nodes, &[1, 2, 3]);
    let [asked, frozen] = others(master)[..] else { unreachable!("there are three nodes") };
    let dead = nodes.resp(master);
    let (host, _) = dead.split_once(':').expect("a host and a port");
    // Without a majority the failover never ends, so only the disconnect can change the answer.
    nodes.process(frozen).signal("STOP");
    nodes.kill(master);
    let mut client = nodes.client(asked);
    until("another master", || {
        let entry = client.text(&["SENTINEL", "MASTER", "mymaster"]);
        entry.lines().all(|field| field != host).then_some(())
    });
    assert_ne!(client.text(&ASK).replace('\n', ":"), dead);
}

#[test]
#[ignore = "slow"]
fn partitioned_master_disconnects_its_clients() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let nodes = start(&[]);
    let master = agreed_master(&nodes, &[1, 2, 3]);
    let mut client = nodes.client(master);
    client.text(&["SET", "k", "v"]);
    others(master).into_iter().for_each(|id| nodes.process(id).signal("STOP"));
    until("the connection to close", || client.try_run(&["INCR", "n"]).err());
    assert_eq!(nodes.client(master).text(&ASK), "-1", "a null array");
    others(master).into_iter().for_each(|id| nodes.process(id).signal("CONT"));
    nodes.await_ready();
    assert_eq!(nodes.client(master).text(&["GET", "k"]), "v");
}

/// Regression test: a node that still replayed its log became the master, and answered `CLUSTERDOWN`.
/// A peer that restarted meanwhile took it for a clone.
#[test]
#[ignore = "nightly"]
fn nightly_replaying_node_is_neither_master_nor_healthy_nor_a_clone() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let start_node = |nodes: &mut Nodes, id| {
        let sentinel = nodes.sentinel(id);
        nodes.start(id, 3, &["--listen-sentinel", &sentinel]);
    };
    let mut nodes = Nodes::new();
    (1..=3).for_each(|id| start_node(&mut nodes, id));
    nodes.await_ready();
    let mut client = nodes.client(3);
    let elements: Vec<String> = (0..50_000_u64).map(|n| (n * 7919 % 50_021).to_string()).collect();
    let push = ["RPUSH", "list"].into_iter().chain(elements.iter().map(String::as_str));
    client.text(&push.collect::<Vec<_>>());
    client.text(&["SET", "k", "v"]);
    agreed_master(&nodes, &[1, 2, 3]);
    // A running node could flush its state just before the kill, and have nothing to replay.
    nodes.kill(1);
    let master = agreed_master(&nodes, &[2, 3]);
    until("a leader", || client.run(&["GET", "k"]).ok());
    // Few entries, whose replay takes about as long as they did.
    let until_at = Instant::now() + Duration::from_secs(10);
    while Instant::now() < until_at {
        client.text(&["SORT", "list", "ALPHA", "LIMIT", "0", "1", "STORE", "first"]);
    }
    let current = 5 - master;
    start_node(&mut nodes, 1);
    await_probe(&nodes.http(1), "/readyz", 503, "the node is catching up");
    await_probe(&nodes.http(current), "/health", 200, "node 1 is catching up");

    // Node 1 would win by its id.
    nodes.kill(master);
    assert_eq!(agreed_master(&nodes, &[1, current]), current);
    for id in [current, 1] {
        let read = until("a leader", || nodes.client(id).run(&["GET", "k"]).ok());
        assert_eq!(read.as_deref(), Some("v"));
    }

    start_node(&mut nodes, master);
    until("the end of the replay", || {
        let health = await_probe(&nodes.http(master), "/health", 200, "");
        assert!(!health.contains("clone"), "{health}");
        health.contains("Healthy: any one node can fail").then_some(())
    });
}

/// The programs in `tests/clients/sentinel`. Each prints the Unix time in milliseconds after every
/// success, and finishes once its input ends. The counters have the timeouts of
/// docs/guide/redis.md.
const PROGRAMS: [&str; 8] = [
    "redis_py.py",
    "ioredis.js",
    "node_redis.js",
    "redis_rb.rb",
    "predis.php",
    "perl_redis.pl",
    "celery_jobs.py",
    "bullmq_jobs.js",
];

fn spawn(program: &str, home: &Path, nodes: &Nodes, master: u64) -> Option<Process> {
    let mut command = match program.rsplit('.').next() {
        Some("py") => Command::new(home.join("python/bin/python")),
        Some("js") => Command::new("node"),
        Some("rb") => Command::new("ruby"),
        Some("pl") => Command::new("perl"),
        _ => Command::new("php"),
    };
    // The worst case: the first Sentinel fails together with the master.
    command
        .arg(scripts_dir().join("sentinel").join(program))
        .args([master].into_iter().chain(others(master)).map(|id| nodes.resp(id)));
    command.env("NODE_PATH", home.join("node/node_modules")).stdin(Stdio::piped());
    let logs = Logs::redirect(&mut command, &nodes.dir.join(program)).expect("log files");
    let mut process = Process::spawn(&mut command).ok()?.with_logs(logs);
    // A missing library ends the program at once.
    until(program, || (!process.stdout().is_empty() || !process.is_running()).then_some(()));
    if !process.is_running() {
        println!("{}", process.stderr());
    }
    process.is_running().then_some(process)
}

#[test]
#[ignore = "slow"]
fn stock_clients_and_queues_carry_on_after_the_master_is_killed_or_hangs() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let Some(home) = applications() else { return };
    check_failover(&home, &PROGRAMS, "KILL");
    let counters: Vec<&str> = PROGRAMS.into_iter().filter(|it| !it.contains("_jobs")).collect();
    check_failover(&home, &counters, "STOP");
}

/// Checks that the programs finish after the master has received `signal`.
fn check_failover(home: &Path, programs: &[&str], signal: &str) {
    let nodes = start(&[]);
    let master = agreed_master(&nodes, &[1, 2, 3]);
    let start = |program| {
        let process = spawn(program, home, &nodes, master);
        if process.is_none() {
            skipped(&format!("{program} does not start"));
        }
        Some((program, process?))
    };
    let mut running: Vec<(&str, Process)> = programs.iter().copied().filter_map(start).collect();

    nodes.process(agreed_master(&nodes, &[1, 2, 3])).signal(signal);
    let killed_at = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time").as_millis();
    running.iter_mut().for_each(|(_, process)| process.child_mut().stdin = None);
    for (program, process) in &mut running {
        let status = process.wait_timeout(TIMEOUT);
        let errors = tail(&process.stderr(), 10);
        assert!(status.is_some_and(|it| it.success()), "{program} ({status:?}): {errors}");
        if signal == "KILL" && !program.contains("_jobs") {
            let output = process.stdout();
            let times = output.lines().filter_map(|line| line.parse::<u128>().ok());
            // Skip a reply that was already in transit.
            let resumed_at = times.filter(|time| *time > killed_at).nth(1).expect("a success");
            figure(&format!("{program}_resumed_ms"), resumed_at - killed_at);
            figure("resumed_ms", resumed_at - killed_at);
        }
    }
}

#[test]
fn client_kill_closes_a_client_of_the_sentinel_port() {
    if kontiki_testkit::skip::lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let sentinel = nodes.sentinel(1);
    nodes.start(1, 1, &["--listen-sentinel", &sentinel]);
    nodes.await_ready();
    let mut bystander = Client::new(&sentinel);
    let bystander_id = bystander.text(&["CLIENT", "ID"]);
    let mut victim = BufReader::new(TcpStream::connect(&sentinel).expect("a connection"));
    victim.get_ref().set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    victim.get_mut().write_all(b"CLIENT ID\r\n").expect("sent");
    let mut id = String::new();
    victim.read_line(&mut id).expect("an id");

    assert_eq!(nodes.client(1).text(&["CLIENT", "KILL", "ID", id[1..].trim()]), "1");
    assert_eq!(victim.read_line(&mut id).expect("the end of the stream"), 0);
    assert_eq!(bystander.text(&["CLIENT", "ID"]), bystander_id);
}
