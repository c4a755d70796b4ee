//! Job observability: commands' stderr, attempt timelines and hints.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use kontiki_testkit::http::{self, Response};
use kontiki_testkit::process::Process;

use super::support::cluster::LIMIT;
use super::{kontiki, until};

fn mr(folder: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(kontiki());
    command.arg("mr").args(arguments).current_dir(folder).output().expect("kontiki runs")
}

/// Returns stdout followed by stderr.
fn said(done: &Output) -> String {
    let all = [&done.stdout[..], &done.stderr].concat();
    String::from_utf8_lossy(&all).into_owned()
}

/// Fetches one of the coordinator's HTTP pages.
fn page(address: &str, path: &str) -> Response {
    http::get(address, path, LIMIT).expect("a response")
}

#[test]
fn attempts_and_what_they_said_are_shown() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    fs::write(folder.join("in.txt"), "a\n").expect("written");
    let mut command = Command::new(kontiki());
    command.args([
        "mr",
        "coordinator",
        "--listen",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
        "--dir",
        "c",
    ]);
    let coordinator = Process::start(
        {
            command.current_dir(folder);
            command
        },
        &folder.join("coordinator-log"),
    );
    let (url, http) = until("the coordinator's addresses", LIMIT, || {
        let said = coordinator.stdout();
        let line = said.strip_suffix('\n')?.to_owned();
        let after = |name: &str| line.split_whitespace().skip_while(|it| *it != name).nth(1);
        Some((format!("http://{}", after("grpc")?), after("http")?.to_owned()))
    });
    let mut worker = Command::new(kontiki());
    worker.args(["mr", "worker", "--coordinator", &url, "--dir", "w"]).current_dir(folder);
    let _worker = Process::start(worker, &folder.join("worker-log"));
    let fails = "echo '<b>half</b> of it' >&2; [ -e \"$ONCE\" ] || { : >\"$ONCE\"; exit 7; }; cat";
    let once = format!("ONCE={}", folder.join("once").display());
    let job = ["run", "--mapper", fails, "--reducer", "cat", "--reduces", "1", "--cmdenv", &once];
    let to = ["--input", "in.txt", "--output", "out", "--logs", "logs", "--coordinator", &url];
    let done = mr(folder, &[&job[..], &to].concat());
    assert!(done.status.success(), "{}", said(&done));
    assert!(said(&done).contains("`kontiki mr cat out` prints the output"), "{}", said(&done));

    let all = page(&http, "/").body;
    let id = all.split("/jobs/").nth(1).and_then(|rest| rest.split('"').next()).expect("a link");
    let one = page(&http, &format!("/jobs/{id}")).body;
    assert!(one.contains("&lt;b&gt;half&lt;/b&gt; of it") && !one.contains("<b>half"), "{one}");
    assert!(one.contains("exit status: 7") && one.contains("class=\"line\""), "{one}");
    assert_eq!(page(&http, "/jobs/0-1").status, 404);
    let status = said(&mr(folder, &["status", id, "--coordinator", &url]));
    for expect in [": failed, from ", ": done, from ", "    <b>half</b> of it\n", "of reduce 0"] {
        assert!(status.contains(expect), "no {expect} in {status}");
    }
    let logs = fs::read_dir(folder.join("logs")).expect("the folder").count();
    assert!(logs >= 2, "a file for each attempt, and not {logs}");
}

#[test]
fn a_command_that_hangs_is_ended() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    fs::write(folder.join("in.txt"), "a\n").expect("written");
    let to = ["--input", "in.txt", "--output", "out", "--reducer", "cat"];
    let job = |seconds: &str, mapper: &str| {
        let how = ["run", "--task-timeout", seconds, "--mapper", mapper];
        mr(folder, &[&how[..], &to].concat())
    };
    let hangs = job("1", "echo here >&2; sleep 1000");
    let text = said(&hangs);
    assert!(!hangs.status.success() && text.contains("for 1 s") && text.contains("here"), "{text}");
    // Writing to stderr counts as activity.
    let lives = job("3", "for i in 1 2 3 4 5 6 7 8; do sleep 0.5; echo $i >&2; done; cat");
    assert!(lives.status.success(), "{}", said(&lives));
}

#[test]
fn common_mistakes_are_hinted_at() {
    let folder = tempfile::tempdir().expect("a folder");
    let folder = folder.path();
    fs::write(folder.join("in.txt"), "a b\nc a\n").expect("written");
    let job = |mapper: &str, output: &str| {
        let to = ["--reducer", "cat", "--input", "in.txt", "--output", output];
        said(&mr(folder, &[&["run", "--mapper", mapper][..], &to].concat()))
    };
    let tab = "--map-output-separator";
    assert!(job("awk '{ print $1, 1 }'", "1").contains(tab));
    assert!(!job("awk '{ print $1 \"\\t\" 1 }'", "2").contains(tab));
    assert!(!job("cut -d' ' -f1", "3").contains(tab));
    let grep = "grep ... || true";
    assert!(job("set -e; grep x; cat", "4").contains(grep));
    assert!(!job("echo no >&2; exit 1", "5").contains(grep));
}
