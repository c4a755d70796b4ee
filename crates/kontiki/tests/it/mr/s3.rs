//! S3 input and output, configured through the standard environment variables.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use kontiki_testkit::process::Process;

use super::ownership::gated_job;
use super::support::cluster::{MrCluster, TIMEOUT};
use super::support::directory::Directory;
use super::{kontiki, sorted, until};
use crate::support::s3_server::{self, BUCKET, KEY_ID, S3Server};

/// Returns a `kontiki mr run` command with the mock server's credentials.
fn run(endpoint: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(kontiki());
    s3_server::configure(&mut command, endpoint);
    command.args(["mr", "run", "--workers", "2", "--quiet"]).args(arguments);
    command
}

fn stderr(finished: &Output) -> String {
    String::from_utf8_lossy(&finished.stderr).into_owned()
}

fn succeed(mut command: Command) {
    let finished = command.output().expect("run kontiki");
    assert!(finished.status.success(), "{}", stderr(&finished));
}

/// Uploads generated text to the bucket, and returns the expected output of `wc`.
fn books(server: &S3Server, dir: &Path) -> Vec<u8> {
    let files = dir.join("books");
    let mut generate = Command::new(kontiki());
    generate.args(["mr", "gen", "text", "--size", "60KiB", "--files", "8", "--output"]);
    assert!(generate.arg(&files).status().expect("run kontiki").success());
    for file in fs::read_dir(&files).expect("files").flatten() {
        let name = format!("in/a b/{}", file.file_name().to_string_lossy());
        server.put(&name, fs::read(file.path()).expect("a file"));
    }
    let output = dir.join("expected");
    let mut sequential = Command::new(kontiki());
    sequential.args(["mr", "run", "wc", "--quiet", "--sequential", "--input"]).arg(&files);
    succeed({
        sequential.arg("--output").arg(&output);
        sequential
    });
    super::merged_output(&output)
}

fn merged_output(server: &S3Server, prefix: &str) -> Vec<u8> {
    let mut objects = server.objects(prefix);
    objects.retain(|key, _| !key.ends_with("/.output.json"));
    sorted(&objects.into_values().flatten().collect::<Vec<u8>>())
}

/// Covers paginated listings, glob patterns, splits within objects, threads and processes.
#[test]
#[ignore = "slow"]
fn job_reads_and_writes_bucket() {
    let server = S3Server::start();
    let dir = tempfile::tempdir().expect("a directory");
    let expected = books(&server, dir.path());
    for (name, more) in [("threads", &["--reduces", "5"][..]), ("processes", &["--processes"])] {
        let input = format!("s3://{BUCKET}/in/a b/part-*");
        let output = format!("s3://{BUCKET}/out/{name}");
        let arguments = ["wc", "--split-size", "5000", "--input", &input, "--output", &output];
        succeed(run(&server.url(), &[&arguments[..], more].concat()));
        assert!(merged_output(&server, &format!("out/{name}/")) == expected, "{name}");
    }
    assert_eq!(server.objects("out/threads/mr-out-").len(), 5);
    assert_eq!(server.uploads_open(), 0);
}

#[test]
fn descriptor_in_a_bucket_gives_columns_and_completeness() {
    let server = S3Server::start();
    server.put("in/text", "b a b\n");
    let (input, output) = (format!("s3://{BUCKET}/in"), format!("s3://{BUCKET}/out"));
    let job = |arguments: &[&str], output: &str| {
        run(&server.url(), &[arguments, &["--input", &input, "--output", output]].concat())
    };
    let sum = ["sum", "--of", "count", "--input", &output, "--output-file", "-"];
    let sum = || run(&server.url(), &sum).output().expect("run kontiki");
    let assert_sum = |expected: &[u8]| {
        let finished = sum();
        assert_eq!(finished.stdout, expected, "{}", stderr(&finished));
    };
    succeed(job(&["wc"], &format!("{output}/a")));
    assert_sum(b"sum_count\n3\n");
    // This job was killed before its first part, and its claim remains until it is deleted.
    server.put("out/b/.output.json", r#"{"content":"lines","unfinished":true}"#);
    assert!(stderr(&sum()).contains("out/b is not complete"));
    let refused =
        job(&["wc", "--overwrite"], &format!("{output}/b")).output().expect("run kontiki");
    assert!(stderr(&refused).contains("is claimed"), "{}", stderr(&refused));
    server.remove_prefix("out/b/");
    succeed(job(&["wc"], &format!("{output}/b")));
    assert_sum(b"sum_count\n6\n");

    // An output whose state is unknown may be unfinished.
    server.put("out/c/.output.json", r#"{"content":"lines","unfinished":true}"#);
    server.break_key("out/c/.output.json");
    let failed = sum();
    assert!(!failed.status.success() && stderr(&failed).contains("out/c"), "{}", stderr(&failed));
}

/// Multipart uploads and ranged downloads are byte-exact, despite 503 responses and connections
/// that drop in the middle of an object.
#[test]
#[ignore = "slow"]
fn retries_transient_failures() {
    let server = S3Server::start();
    let lines: Vec<u8> =
        (0..900_000_u32).flat_map(|line| format!("{line:09}\n").into_bytes()).collect();
    server.put("in/large", lines.clone());
    let (input, output) = (format!("s3://{BUCKET}/in/large"), format!("s3://{BUCKET}/out"));
    let arguments =
        ["--mapper", "cat", "--reducer", "NONE", "--input", &input, "--output", &output];
    server.fail(3, 2);
    succeed(run(&server.url(), &arguments));
    assert_eq!(server.failures_left(), 0, "all injected failures occurred");
    assert!(server.parts() >= 2, "{} parts", server.parts());
    let objects = server.objects("out/");
    assert_eq!(objects.keys().collect::<Vec<_>>(), ["out/.output.json", "out/mr-out-0"]);
    assert!(objects["out/mr-out-0"] == lines);
}

/// Takes the credentials, region and endpoint from a profile, and accepts a Hadoop-style URL.
#[test]
#[ignore = "slow"]
fn reads_settings_from_profile() {
    let server = S3Server::start();
    server.put("in/text", "some words\n");
    let dir = tempfile::tempdir().expect("a directory");
    let (config, keys) = (dir.path().join("config"), dir.path().join("credentials"));
    let settings = format!("[profile me]\nregion = eu-test-1\nendpoint_url = {}\n", server.url());
    fs::write(&config, settings).expect("written");
    let key = format!("[me]\naws_access_key_id = {KEY_ID}\naws_secret_access_key = secret\n");
    fs::write(&keys, key).expect("written");
    let (input, output) = (format!("s3a://{BUCKET}/in"), format!("s3a://{BUCKET}/out"));
    let mut job = run("", &["wc", "--reduces", "1", "--input", &input, "--output", &output]);
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION", "AWS_ENDPOINT_URL"] {
        job.env_remove(name);
    }
    job.env("AWS_CONFIG_FILE", config).env("AWS_SHARED_CREDENTIALS_FILE", keys);
    job.env("AWS_PROFILE", "me");
    succeed(job);
    assert_eq!(merged_output(&server, "out/"), b"some 1\nwords 1\n");
}

/// Permanent errors are reported with their cause, and nothing is written.
#[test]
#[ignore = "slow"]
fn reports_permanent_errors_before_running() {
    let server = S3Server::start();
    server.put("in/text", "some words\n");
    server.put("full/mr-out-0", "");
    let input = format!("s3://{BUCKET}/in");
    let output = format!("s3://{BUCKET}/out");
    let check = |command: &mut Command, expected: &[&str]| {
        let finished = command.output().expect("run kontiki");
        let stdout = stderr(&finished);
        assert!(!finished.status.success(), "{stdout}");
        for text in expected {
            assert!(stdout.contains(text), "no {text} in {stdout}");
        }
        assert_eq!(server.objects("").len(), 2, "nothing was written");
        assert_eq!(server.parts(), 0);
    };
    let to = |input: &str, output: &str| {
        run(&server.url(), &["wc", "--input", input, "--output", output])
    };
    check(&mut to(&format!("s3://{BUCKET}/absent"), &output), &["there is no", "absent"]);
    check(&mut to(&format!("s3://{BUCKET}/in/*.txt"), &output), &["nothing matches", "in/*.txt"]);
    check(&mut to("s3://other/in", &output), &["s3://other/in"]);
    check(&mut to(&input, &format!("s3://{BUCKET}/full")), &["full", "is not empty"]);
    check(&mut to(&input, "s3://other/out"), &["the output s3://other/out", "NoSuchBucket"]);
    check(to(&input, &output).env("AWS_ACCESS_KEY_ID", "nobody"), &["403", "AccessDenied"]);
    check(to(&input, &output).env_remove("AWS_ACCESS_KEY_ID"), &["AWS_ACCESS_KEY_ID"]);
    check(&mut to("s3:///in", &output), &["bucket"]);
    check(&mut to("gs://bucket/in", &output), &["no access to gs://bucket"]);
    let before = server.requests();
    check(to(&input, &output).env("AWS_ENDPOINT_URL", "http://127.0.0.1:1"), &["127.0.0.1:1"]);
    assert_eq!(server.requests(), before);
    // A job whose user code fails permanently leaves no output.
    let failing =
        ["--mapper", "cat", "--reducer", "exit 3", "--input", &input, "--output", &output];
    check(&mut run(&server.url(), &failing), &["exit"]);
    assert_eq!(server.uploads_open(), 0);
}

/// Eight seconds of `SlowDown`, a lost response to a completed upload, and unusual keys left by
/// other programs.
#[test]
#[ignore = "slow"]
fn tolerates_throttling_lost_responses_and_odd_keys() {
    let server = S3Server::start();
    for (key, text) in [
        ("in/", ""),
        ("in/a//b", "one\n"),
        ("in/part#1", "two\n"),
        ("in/c/", ""),
        ("in/what?", "three\n"),
        ("out/", ""),
    ] {
        server.put(key, text);
    }
    let (input, output) = (format!("s3://{BUCKET}/in"), format!("s3://{BUCKET}/out"));
    let names = "while read -r word; do echo \"$word ${mapreduce_map_input_file#s3://*/}\"; done";
    let arguments =
        ["--mapper", names, "--reducer", "cat", "--reduces", "2", "--input", &input, "--output"];
    server.slow_down(Duration::from_secs(8));
    server.finish_silently(1);
    succeed(run(&server.url(), &[&arguments[..], &[&output]].concat()));
    let expected = b"one in/a//b\nthree in/what?\ntwo in/part#1\n";
    assert_eq!(merged_output(&server, "out/mr-out-"), expected);
    // A failed job's objects are deleted one at a time.
    let half = "text=$(cat); case $text in *two*) sleep 1; exit 1;; esac; echo $text";
    let output = format!("s3://{BUCKET}/failed");
    let failing = ["--mapper", "cat", "--reducer", half, "--input", &input, "--output", &output];
    let finished = run(&server.url(), &failing).output().expect("run kontiki");
    assert!(!finished.status.success());
    assert_eq!(server.objects("failed/").len(), 0, "{}", stderr(&finished));
    // Virtual-hosted style. The host name does not resolve, so the mock server acts as a proxy.
    let mut hosted = run("http://s3.test", &[&arguments[..], &["s3://books/hosted"]].concat());
    hosted.env("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true").env("http_proxy", server.url());
    succeed(hosted);
    assert_eq!(merged_output(&server, "hosted/"), expected);
}

/// Replaces the input by one of the same length, before each of the job's requests for it in turn.
#[test]
#[ignore = "slow"]
fn replaced_object_gives_one_version_or_an_error() {
    let server = S3Server::start();
    let input = format!("s3://{BUCKET}/in.csv");
    // The columns change places, so the plan for one version is wrong for the other.
    let old = format!("size,cost\n{}", "1,5\n".repeat(1000));
    let new = format!("cost,size\n{}", "7,2\n".repeat(1000));
    let job =
        ["sum", "--of", "cost", "--split-size", "2100", "--attempts", "1", "--output-file", "-"];
    for mode in [&[][..], &["--processes"]] {
        let mut failures = 0;
        for requests in 0.. {
            server.put("in.csv", old.clone());
            server.replace_after(requests, "in.csv", new.clone());
            let finished =
                run(&server.url(), &[&job[..], &["--input", &input], mode].concat()).output();
            let finished = finished.expect("run kontiki");
            let is_replaced = server.objects("in.csv")["in.csv"] == new.as_bytes();
            match &finished.stdout[..] {
                b"sum_cost\n5000\n" if !is_replaced => break,
                b"sum_cost\n5000\n" | b"sum_cost\n7000\n" => {}
                _ => {
                    let error = stderr(&finished);
                    let names_cause = error.contains("was replaced") || error.contains("changed");
                    assert!(!finished.status.success() && names_cause, "{requests}: {finished:?}");
                    failures += 1;
                }
            }
        }
        assert!(failures > 3, "{failures}");
    }
}

#[test]
#[ignore = "slow"]
fn detached_job_keeps_its_claim() {
    let (server, cluster) = (S3Server::start(), MrCluster::start(0, Duration::from_secs(10)));
    server.put("in", "word\n");
    let submit = |output: &str| {
        let mut command = Command::new(kontiki());
        s3_server::configure(&mut command, &server.url());
        command.args(["mr", "run", "wc", "--detach", "--coordinator", &cluster.url()]);
        command.args(["--input", &format!("s3://{BUCKET}/in"), "--output", output]);
        command.output().expect("run kontiki")
    };
    assert!(submit(&format!("s3://{BUCKET}/out")).status.success());
    let refused = submit(&format!("s3a://{BUCKET}/out/"));
    assert!(stderr(&refused).contains("is claimed"), "{}", stderr(&refused));
    assert_eq!(server.objects("out/").len(), 1, "the first job's descriptor remains");
    assert!(submit(&format!("s3://{BUCKET}/other")).status.success());
}

/// Starts a gated job on the prefix `out`.
fn start_job(server: &S3Server, dir: &Directory, name: &str, arguments: &str) -> Process {
    let job = gated_job(dir, name);
    let mut shell = dir.shell(&format!("exec {job} --output s3://{BUCKET}/out {arguments}"));
    s3_server::configure(&mut shell, &server.url());
    Process::start(shell, &dir.path(&format!("{name}-log")))
}

/// Two jobs once both succeeded on one prefix, and mixed their rows.
#[test]
fn one_of_several_jobs_claims_a_prefix() {
    let (server, dir) = (S3Server::start(), Directory::with_files(&[("in", "1\n2\n")]));
    // The second round replaces the output of the first.
    for (names, arguments) in [(["a", "b", "c"], ""), (["d", "e", "f"], "--overwrite")] {
        let mut jobs =
            Vec::from(names.map(|name| (name, start_job(&server, &dir, name, arguments))));
        until("two refusals", TIMEOUT, || {
            jobs.retain_mut(|(_, job)| {
                let has_exited = job.exit_status().is_some();
                assert!(!has_exited || job.stderr().contains("is claimed"), "{}", job.stderr());
                !has_exited
            });
            (jobs.len() == 1).then_some(())
        });
        let (name, job) = &mut jobs[0];
        dir.write(&format!("{name}-go"), "");
        assert!(job.wait(TIMEOUT).success(), "{}", job.stderr());
        assert_eq!(merged_output(&server, "out/"), format!("{name}1\n{name}2\n").as_bytes());
    }
    server.put("out/notes", "mine");
    let before = server.objects("out/");
    let mut refused = start_job(&server, &dir, "g", "--overwrite");
    assert!(!refused.wait(TIMEOUT).success() && refused.stderr().contains("notes"));
    assert_eq!(server.objects("out/"), before);
}

#[test]
fn job_that_has_lost_its_claim_changes_nothing() {
    for mode in ["", "--processes --workers 1"] {
        let (server, dir) =
            (S3Server::start(), Directory::with_files(&[("in", "1\n"), ("new-go", "")]));
        let mut old = start_job(&server, &dir, "old", mode);
        until("a reducer", TIMEOUT, || dir.path("old-begun").exists().then_some(()));
        server.remove_prefix("out/");
        assert!(start_job(&server, &dir, "new", "").wait(TIMEOUT).success());
        let before = server.objects("out/");
        dir.write("old-go", "");
        assert!(
            !old.wait(TIMEOUT).success() && old.stderr().contains("taken it over"),
            "{}",
            old.stderr()
        );
        assert_eq!(server.objects("out/"), before);
    }
}
