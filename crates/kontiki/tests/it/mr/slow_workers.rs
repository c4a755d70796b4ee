//! Tasks and workers that are slow, hung, cloned or short of space.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use kontiki_testkit::ports::free_address;
use kontiki_testkit::process::Process;
use kontiki_testkit::root::Mount;
use serde_json::Value;

use super::support::cluster::TIMEOUT;
use super::support::directory::Directory;
use super::until;

/// A coordinator, and workers with arbitrary options.
struct Cluster<'a> {
    dir: &'a Directory,
    flag: String,
    processes: Vec<Process>,
}

impl<'a> Cluster<'a> {
    fn start(dir: &'a Directory, options: &str) -> Self {
        let address = free_address().expect("a port");
        let mut cluster =
            Self { dir, flag: format!("--coordinator {address}"), processes: Vec::new() };
        cluster.spawn(&format!("coordinator --dir journal --listen {address} {options}"));
        cluster
    }

    fn spawn(&mut self, arguments: &str) {
        let log = self.dir.path(&format!("log-{}", self.processes.len()));
        let process = Process::start(self.dir.shell(&format!("exec \"$K\" mr {arguments}")), &log);
        until("a listener", TIMEOUT, || process.stdout().contains("listening").then_some(()));
        self.processes.push(process);
    }

    /// Starts a worker, and waits until `count` are registered.
    fn add_worker(&mut self, options: &str, count: usize) {
        self.spawn(&format!("worker {} --memory 16MiB {options}", self.flag));
        let status = format!("mr status {}", self.flag);
        let workers =
            || self.dir.succeed(&status).0.lines().filter(|it| it.starts_with("worker")).count();
        until("the workers", TIMEOUT, || (workers() == count).then_some(()));
    }

    fn run(&self, job: &str) -> Value {
        let (report, _) =
            self.dir.succeed(&format!("mr run {job} --input in --output out --json {}", self.flag));
        serde_json::from_str(&report).expect("JSON")
    }
}

#[test]
#[ignore = "slow"]
fn lone_hung_reduce_gets_a_backup() {
    let dir = Directory::with_files(&[("in", "a\n")]);
    let mut cluster = Cluster::start(&dir, "--lease 4 --backup-after 1");
    cluster.add_worker("--dir first", 1);
    cluster.add_worker("--dir second", 2);
    let report = cluster.run("--mapper cat --reducer 'mkdir once && sleep 1000; cat' --reduces 1");
    assert!(report["reduces"]["backups"] == 1 && report["reduces"]["failed"] == 0, "{report}");
    assert_eq!(dir.read("out/mr-out-0"), "a\n");
}

#[test]
#[ignore = "slow"]
fn hung_backup_is_replaced() {
    let dir = Directory::with_files(&[("in", "a\n")]);
    let mut cluster = Cluster::start(&dir, "--lease 4 --backup-after 1");
    cluster.add_worker("--dir first --slots 1", 1);
    cluster.add_worker("--dir second --slots 1", 2);
    let report = cluster.run("--mapper '{ mkdir 1 || mkdir 2; } && sleep 60; cat' --reduces 0");
    assert!(report["maps"]["backups"].as_u64() >= Some(2), "{report}");
    assert_eq!(dir.read("out/mr-out-0"), "a\n");
}

#[test]
#[ignore = "slow"]
fn job_can_disable_backups() {
    let dir = Directory::with_files(&[("in", "a\n"), ("slow", "echo $1 >>log; sleep 3; cat")]);
    let mut cluster = Cluster::start(&dir, "--lease 4 --backup-after 1");
    cluster.add_worker("--dir first --slots 1", 1);
    cluster.add_worker("--dir second --slots 1", 2);
    let [map, reduce] = ["map", "reduce"].map(|phase| format!("'sh slow {phase}'"));
    cluster.run(&format!("--no-backups --mapper {map} --reducer {reduce} --reduces 1"));
    assert_eq!(dir.succeed("cat log; rm log").0, "map\nreduce\n");
    dir.succeed(&format!(
        "mr streaming -D mapreduce.map.speculative=false -jt http://{} -input in -output parts \
         -mapper {map} -reducer {reduce}",
        cluster.flag.trim_start_matches("--coordinator ")
    ));
    assert!(dir.read("log").starts_with("map\nreduce\nreduce\n"), "{}", dir.read("log"));
}

#[test]
#[ignore = "slow"]
fn workers_from_copies_of_one_directory_run_each_item_once() {
    let dir = Directory::with_files(&[("list", "1\n2\n3\n4\n5\n6\n")]);
    let mut cluster = Cluster::start(&dir, "");
    cluster.add_worker("--dir image", 1);
    dir.succeed("cp -a image first; cp -a image second");
    cluster.add_worker("--dir first", 2);
    cluster.add_worker("--dir second", 3);
    let item = format!("sleep 0.1; echo $0 >>{}", dir.path("runs").display());
    dir.succeed(&format!(
        "mr each --items list --output out {} -- sh -c '{item}' {{}}",
        cluster.flag
    ));
    assert_eq!(dir.succeed("sort runs").0, dir.read("list"));
}

/// Writes lines that do not compress.
fn write_noise(dir: &Directory, lines: u64) {
    let line =
        |number: u64| format!("{:016x}\n", number.wrapping_mul(0x9e37_79b9_7f4a_7c15).swap_bytes());
    dir.write("in", &(1..=lines).map(line).collect::<String>());
}

#[test]
#[ignore = "slow"]
fn partition_that_fits_on_no_disk_fails_early_with_its_size() {
    let dir = Directory::with_files(&[]);
    // It holds the map output, but no copy of it.
    let Some(_disk) = Mount::tmpfs(&dir.path("disk"), 10) else { return };
    write_noise(&dir, 400_000);
    let mut cluster = Cluster::start(&dir, "--lease 2");
    cluster.add_worker("--dir disk/worker", 1);
    let job =
        "mr run --mapper cat --reducer cat --reduces 1 --split-size 1MiB --input in --output out";
    dir.fail(
        &format!("{job} {}", cluster.flag),
        &["reduce 0 fits on no worker's disk", "its partition has 6."],
    );
    let (status, _) = dir.succeed(&format!("mr status --json {}", cluster.flag));
    let status: Value = serde_json::from_str(&status).expect("JSON");
    assert_eq!(status["jobs"][0]["reduces"]["failed"], 2, "{status}");
}

/// Starts a proxy that passes replies on at 5 kB/s during a connection's first `congestion`.
fn congested_link(target: SocketAddr, congestion: Duration) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let forward = |mut from: TcpStream, mut to: TcpStream, slow_until: Instant| {
        thread::spawn(move || {
            let mut buffer = [0; 500];
            while let Ok(count @ 1..) = from.read(&mut buffer)
                && to.write_all(&buffer[..count]).is_ok()
            {
                if Instant::now() < slow_until {
                    thread::sleep(Duration::from_millis(100));
                }
            }
            let _ = to.shutdown(std::net::Shutdown::Both);
        })
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(target) else { continue };
            let clones =
                (client.try_clone().expect("a socket"), server.try_clone().expect("a socket"));
            forward(clones.0, clones.1, Instant::now());
            forward(server, client, Instant::now() + congestion);
        }
    });
    address
}

fn check_congested_shuffle(congestion: Duration) {
    let dir = Directory::with_files(&[]);
    write_noise(&dir, 100_000);
    let mut cluster = Cluster::start(&dir, "");
    for number in 1..=2 {
        let listen = free_address().expect("a port");
        let advertised = congested_link(listen, congestion);
        cluster.add_worker(
            &format!("--dir {number} --listen {listen} --advertise {advertised}"),
            number,
        );
    }
    let report =
        cluster.run("--mapper 'sleep 0.3; cat' --reducer cat --reduces 2 --split-size 900000");
    let mut counters = report["counters"].as_array().expect("counters").iter();
    let calls =
        counters.find(|it| it["name"] == "reduce_shuffle_calls").map(|it| it["sum"].clone());
    assert!(calls == Some(2.into()) && report["maps"]["reruns"] == 0, "{report}");
    assert_eq!(report["reduces"]["attempts"], 2, "{report}");
}

/// The reply to a ping takes longer than a connection may be silent.
#[test]
#[ignore = "slow"]
fn congested_workers_are_alive() {
    check_congested_shuffle(Duration::from_secs(7));
}

/// A chunk takes longer than a call may be silent, and than a task may lack progress.
#[test]
#[ignore = "nightly"]
fn nightly_workers_are_alive_however_long_a_chunk_takes() {
    check_congested_shuffle(Duration::from_secs(35));
}
