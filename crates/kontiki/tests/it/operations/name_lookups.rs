//! Peers that are addressed by name, with a slow resolver.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Instant;

use kontiki_testkit::ports;
use kontiki_testkit::process::Process;
use kontiki_testkit::skip::skipped;

use crate::support::{await_probe, kontiki, run, temp_dir};

#[test]
#[ignore = "slow"]
fn cluster_forms_although_lookups_outlast_the_connect_timeout() {
    if !run(Command::new("strace").arg("true")).is_some_and(|(works, _)| works) {
        return skipped("strace is not available");
    }
    let (_root, dir) = temp_dir();
    let base = ports::free_base_port(&[Ipv4Addr::LOCALHOST], &[1, 2, 101, 102, 161, 162, 201, 202])
        .expect("free ports");
    let started = Instant::now();
    let _nodes = [1, 2].map(|id| {
        // Each lookup of `localhost` opens the hosts file, which takes 1.3 s.
        let mut command = Command::new("strace");
        command.args(["-D", "-f", "--seccomp-bpf", "-P", "/etc/hosts", "-e", "trace=openat"]);
        command.args(["-e", "inject=openat:delay_exit=1300000", "-o"]);
        command.arg(dir.join(format!("trace-{id}"))).arg(kontiki());
        command.args(["node", "--cluster-size=2", "--memory=32MiB", &format!("--id={id}")]);
        command.args([1, 2].map(|peer| format!("--peer={peer}=localhost:{}", base + 100 + peer)));
        command.arg(format!("--listen=127.0.0.1:{}", base + id));
        command.arg("--dir").arg(dir.join(format!("node-{id}")));
        Process::start(command, &dir.join(format!("log-{id}")))
    });
    // This takes discovery, the peer links and the health poll.
    for path in ["/readyz", "/health"] {
        await_probe(&format!("127.0.0.1:{}", base + 201), path, 200, "");
    }
    let trace = fs::read_to_string(dir.join("trace-1")).expect("a trace");
    let lookups = trace.matches("/etc/hosts").count() as u64;
    assert!((1..=started.elapsed().as_secs()).contains(&lookups), "{trace}");
}
