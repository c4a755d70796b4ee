//! Job observability: commands' stderr, attempt timelines and hints.

use std::fs;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output};

use kontiki_testkit::process::Process;

use super::support::cluster::TIMEOUT;
use super::support::directory::Directory;
use super::{kontiki, until};
use crate::support::http::{self, Response};

fn mr(dir: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(kontiki());
    command.arg("mr").args(arguments).current_dir(dir).output().expect("run kontiki")
}

/// Returns stdout followed by stderr.
fn combined_output(finished: &Output) -> String {
    let all = [&finished.stdout[..], &finished.stderr].concat();
    String::from_utf8_lossy(&all).into_owned()
}

/// Fetches one of the coordinator's HTTP pages.
fn page(address: &str, path: &str) -> Response {
    http::get(address, path, TIMEOUT).expect("a response")
}

#[test]
#[ignore = "slow"]
fn shows_attempts_and_their_stderr() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    fs::write(dir.join("in.txt"), "a\n").expect("written");
    let mut command = Command::new(kontiki());
    command.args([
        "mr",
        "coordinator",
        "--insecure",
        "--listen",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
        "--dir",
        "c",
    ]);
    let coordinator = Process::start(
        {
            command.current_dir(dir);
            command
        },
        &dir.join("coordinator-log"),
    );
    let (url, http) = until("the coordinator's addresses", TIMEOUT, || {
        let combined_output = coordinator.stdout();
        let line = combined_output.strip_suffix('\n')?.to_owned();
        let after = |name: &str| line.split_whitespace().skip_while(|it| *it != name).nth(1);
        Some((format!("http://{}", after("grpc")?), after("http")?.to_owned()))
    });
    let mut worker = Command::new(kontiki());
    worker.args(["mr", "worker", "--coordinator", &url, "--dir", "w"]).current_dir(dir);
    let _worker = Process::start(worker, &dir.join("worker-log"));
    let fails = "echo '<b>half</b> of it' >&2; [ -e \"$ONCE\" ] || { : >\"$ONCE\"; exit 7; }; cat";
    let once = format!("ONCE={}", dir.join("once").display());
    let job = ["run", "--mapper", fails, "--reducer", "cat", "--reduces", "1", "--cmdenv", &once];
    let to = ["--input", "in.txt", "--output", "out", "--logs", "logs", "--coordinator", &url];
    let finished = mr(dir, &[&job[..], &to].concat());
    assert!(finished.status.success(), "{}", combined_output(&finished));
    assert!(
        combined_output(&finished).contains("`kontiki mr cat out` prints the output"),
        "{}",
        combined_output(&finished)
    );

    let index_page = page(&http, "/").body;
    let id =
        index_page.split("/jobs/").nth(1).and_then(|rest| rest.split('"').next()).expect("a link");
    let job_page = page(&http, &format!("/jobs/{id}")).body;
    assert!(
        job_page.contains("&lt;b&gt;half&lt;/b&gt; of it") && !job_page.contains("<b>half"),
        "{job_page}"
    );
    assert!(
        job_page.contains("exit status: 7") && job_page.contains("class=\"line\""),
        "{job_page}"
    );
    assert_eq!(page(&http, "/jobs/0-1").status, 404);
    let status = combined_output(&mr(dir, &["status", id, "--coordinator", &url]));
    for expected in [": failed, from ", ": done, from ", "    <b>half</b> of it\n", "of reduce 0"] {
        assert!(status.contains(expected), "no {expected} in {status}");
    }
    let logs = fs::read_dir(dir.join("logs")).expect("the log directory").count();
    assert!(logs >= 2, "a file for each attempt, and not {logs}");
}

#[test]
#[ignore = "slow"]
fn task_timeout_kills_hung_command() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    fs::write(dir.join("in.txt"), "a\n").expect("written");
    let to = ["--input", "in.txt", "--output", "out", "--reducer", "cat"];
    let job = |seconds: &str, mapper: &str| {
        let mode = ["run", "--task-timeout", seconds, "--mapper", mapper];
        mr(dir, &[&mode[..], &to].concat())
    };
    let hung = job("1", "echo here >&2; sleep 1000");
    let text = combined_output(&hung);
    assert!(!hung.status.success() && text.contains("for 1 s") && text.contains("here"), "{text}");
    // Writing to stderr counts as activity.
    let active = job("3", "for i in 1 2 3 4 5 6 7 8; do sleep 0.5; echo $i >&2; done; cat");
    assert!(active.status.success(), "{}", combined_output(&active));
}

#[test]
#[ignore = "slow"]
fn hints_at_common_mistakes() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    fs::write(dir.join("in.txt"), "a b\nc a\n").expect("written");
    let job = |mapper: &str, output: &str| {
        let to = ["--reducer", "cat", "--input", "in.txt", "--output", output];
        combined_output(&mr(dir, &[&["run", "--mapper", mapper][..], &to].concat()))
    };
    let tab = "--map-output-separator";
    assert!(job("awk '{ print $1, 1 }'", "1").contains(tab));
    assert!(!job("awk '{ print $1 \"\\t\" 1 }'", "2").contains(tab));
    assert!(!job("cut -d' ' -f1", "3").contains(tab));
    let grep = "grep ... || true";
    assert!(job("set -e; grep x; cat", "4").contains(grep));
    assert!(!job("echo no >&2; exit 1", "5").contains(grep));
}

#[test]
#[ignore = "slow"]
fn pages_need_the_password_for_commands_paths_and_stderr() {
    let dir =
        Directory::with_files(&[("private-input", "a\n"), ("password", "pw\n"), ("secret", "s\n")]);
    let coordinator = "exec \"$K\" mr coordinator --listen 127.0.0.1:0 --http 127.0.0.1:0 --dir c \
                       --lease 2 --password-file password --secret-file secret";
    let coordinator = Process::start(dir.shell(coordinator), &dir.path("coordinator-log"));
    let (grpc, http) = until("the coordinator's addresses", TIMEOUT, || {
        let line = coordinator.stdout().strip_suffix('\n')?.to_owned();
        let after = |name: &str| line.split_whitespace().skip_while(|it| *it != name).nth(1);
        Some((after("grpc")?.to_owned(), after("http")?.to_owned()))
    });
    let worker = format!("exec \"$K\" mr worker --coordinator {grpc} --dir w --secret-file secret");
    let mut worker = Process::start(dir.shell(&worker), &dir.path("worker-log"));
    let run = format!(
        "exec \"$K\" mr run --coordinator {grpc} --password-file password --reduces 0 --input \
         private-input --output private-output --mapper \
         'if mkdir first; then echo private-stderr >&2; exit 1; fi; touch second; sleep 600'"
    );
    let _run = Process::start(dir.shell(&run), &dir.path("run-log"));
    until("the second attempt", TIMEOUT, || dir.path("second").exists().then_some(()));
    worker.kill();
    let status: serde_json::Value =
        serde_json::from_str(&page(&http, "/status.json").body).expect("JSON");
    let job = format!("/jobs/{}", status["jobs"][0]["job"].as_str().expect("an id"));
    until("a lost attempt", TIMEOUT, || {
        page(&http, &job).body.contains("state lost").then_some(())
    });
    for path in ["/", "/status.json", &job] {
        let body = page(&http, path).body;
        assert!(!body.contains("private") && !body.contains("mkdir"), "{body}");
    }
    assert_eq!(page(&http, "/login").status, 401);
    let fetch = |credentials: &str| {
        let mut stream = TcpStream::connect(&http).expect("connected");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        write!(
            stream,
            "GET {job} HTTP/1.0\r\nHost: {http}\r\nAuthorization: {credentials}\r\n\r\n"
        )
        .expect("sent");
        std::io::read_to_string(stream).expect("a response")
    };
    assert!(!fetch("Bearer wrong").contains("private"));
    for body in [fetch("Bearer pw"), fetch("Basic dTpwdw==")] {
        for expected in
            ["private-input", "private-output", "<pre>private-stderr", "mapper `if", "<th>started"]
        {
            assert!(body.contains(expected), "no {expected} in {body}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn driver_warns_that_the_coordinator_is_silent() {
    // The listener never accepts, so connections hang.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let dir = Directory::with_files(&[("in", "a\n")]);
    let address = silent.local_addr().expect("an address");
    let run =
        format!("exec \"$K\" mr run wc --quiet --input in --output out --coordinator {address}");
    let run = Process::start(dir.shell(&run), &dir.path("log"));
    until("a warning", TIMEOUT, || run.stderr().contains("is not answering").then_some(()));
}
