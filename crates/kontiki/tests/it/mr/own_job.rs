//! Runs the files and commands of the guide's page on custom jobs, outside the workspace.
//!
//! The page's `cargo build` compiles all dependencies, so only an acceptance run executes it. The
//! test has Cargo parse the manifest, and links the source with the workspace's libraries.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use kontiki_testkit::form::parameter;
use kontiki_testkit::ports::free_address;
use kontiki_testkit::process::Process;
use kontiki_testkit::program::{Program, is_installed};
use kontiki_testkit::skip::skipped;
use kontiki_testkit::wait::until;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::page::{Example, examples, output_matches};
use crate::support::{TIMEOUT, kontiki};

const PAGE: &str = include_str!("../../../../../docs/guide/own-job.md");
const BUILD: &str = "cargo build --release";
/// Enough for a clean build on a slow machine.
const BUILD_TIMEOUT: Duration = Duration::from_secs(3600);
/// The coordinator's address on the page, for which a free one is substituted.
const ADDRESS: &str = "127.0.0.1:7300";

#[test]
fn python_job_runs_as_written() {
    if !is_installed("python3") {
        return skipped("python3 is not installed");
    }
    let project = Project::follow(PAGE.split_once("## An inverted index in Rust").unwrap().0);

    let bare_name = "kontiki mr run --mapper map.py --reduces 0 --input books --output out";
    project.assert_fails(bare_name, "ship it with --files");

    // Submit from a directory that is not the workers'.
    project.run("mkdir scripts && mv map.py reduce.py scripts");
    let job = format!(
        "cd scripts && kontiki mr run --coordinator http://{ADDRESS} --input ../books --output out \
         --mapper 'python3 map.py' --reducer 'python3 reduce.py' --attempts 1"
    );
    for (flags, script) in
        [("", "map"), ("--skip-bad-records", "map"), ("--files map.py", "reduce")]
    {
        let hint = format!("`{script}.py` is missing on the worker: ship it with --files");
        project.assert_fails(&format!("{job} {flags}"), &hint);
    }
    project.run(&format!("{job} --files map.py,reduce.py"));
}

#[test]
#[ignore = "nightly"]
fn nightly_rust_job_runs_as_written() {
    if !is_installed("python3") {
        return skipped("python3 is not installed");
    }
    let mut project = Project::follow(PAGE);
    check_names_and_errors(&project);
    check_outdated_workers(&mut project);
}

fn check_names_and_errors(project: &Project) {
    project.run("tar cf books.tar books");
    project.run("target/release/indexer --processes 2 --job-version 1 members books.tar");
    assert_eq!(project.run("kontiki mr cat members | grep sea"), "sea 1 books.tar/books/a.txt\n");

    project.run(r"echo oar > a,b.txt && printf 'oar\nx\377\n' > bad.txt");
    let own_error = r#"key "oar": the file name a,b.txt contains a comma"#;
    project.assert_fails("target/release/indexer comma a,b.txt", own_error);
    project
        .assert_fails("target/release/indexer bad bad.txt", "bad.txt at offset 4: invalid utf-8");
}

/// Rebuilds the program with different output while its workers are running.
fn check_outdated_workers(project: &mut Project) {
    let submit = format!("target/release/indexer --coordinator http://{ADDRESS}");
    let worker = format!("target/release/indexer worker http://{ADDRESS}");
    project.servers.clear();
    project.address = free_address().unwrap().to_string();
    project.start(&format!("kontiki mr coordinator --listen {ADDRESS} --dir journal-2"));
    project.start(&format!("{worker} outdated-worker"));
    project.start(&format!("{worker} pinned-worker --job-version 1"));
    let source = project.dir.join("src/main.rs");
    let edited = fs::read_to_string(&source).unwrap().replace(r#""{} {}""#, r#""{} new {}""#);
    fs::write(source, edited).unwrap();
    project.build();

    project
        .assert_fails(&format!("{submit} declined books"), "runs a different version of the job");

    project.start(&format!("{worker} current-worker"));
    project.run(&format!("{submit} current books"));
    assert_eq!(project.run("kontiki mr cat current").matches(" new ").count(), 6);

    // An explicit version matches across builds.
    project.run(&format!("{submit} --job-version 1 pinned books"));
    assert_eq!(project.run("kontiki mr cat pinned"), project.run("kontiki mr cat index"));
}

/// The reader's directory, next to a link to this repository.
struct Project {
    /// Declared first, so that they stop before their directory is removed.
    servers: Vec<Process>,
    root: TempDir,
    dir: PathBuf,
    address: String,
}

impl Project {
    /// Saves the files of `page`, runs its commands, and checks their output.
    fn follow(page: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        symlink(workspace(), root.path().join("kontiki")).unwrap();
        let dir = root.path().join("job");
        fs::create_dir_all(dir.join("src")).unwrap();
        for rest in page.split("Save this as `").skip(1) {
            let name = rest.split_once('`').unwrap().0;
            let block = rest.split("```").nth(1).unwrap();
            fs::write(dir.join(name), block.split_once('\n').unwrap().1).unwrap();
        }
        let address = free_address().unwrap().to_string();
        let mut project = Self { servers: Vec::new(), root, dir, address };
        for Example { command, output } in examples(page) {
            if let Some(server) = command.strip_suffix(" &") {
                project.start(server);
            } else if command == BUILD {
                project.build();
            } else {
                let actual = project.run(&command);
                assert!(output_matches(&actual, &output), "`{command}` prints\n{actual}");
            }
        }
        project
    }

    fn shell(&self, command: &str) -> Program {
        let path =
            format!("{}:{}", kontiki().parent().unwrap().display(), env::var("PATH").unwrap());
        let script = format!("exec 2>&1; {}", command.replace(ADDRESS, &self.address));
        let shell = Program::new("sh").args(["-c", &script]).current_dir(&self.dir);
        // The coordinator keeps its token in the home directory, and Cargo its registry.
        let shell = if command == BUILD { shell } else { shell.env("HOME", self.root.path()) };
        shell.env("PATH", path).env("CARGO_TARGET_DIR", "target")
    }

    /// Runs a command that must succeed, and returns its stdout and stderr.
    fn run(&self, command: &str) -> String {
        let timeout = if command == BUILD { BUILD_TIMEOUT } else { TIMEOUT };
        let output = self.shell(command).run_with_timeout(timeout).unwrap();
        assert!(output.success, "`{command}` fails:\n{}", output.stdout);
        output.stdout
    }

    fn assert_fails(&self, command: &str, message: &str) {
        let output = self.shell(command).run_with_timeout(TIMEOUT).unwrap();
        let text = output.stdout;
        assert!(!output.success && text.contains(message), "`{command}` prints\n{text}");
    }

    /// Starts the coordinator or a worker, and waits until the coordinator lists all workers.
    fn start(&mut self, command: &str) {
        let workers = self.servers.len();
        let log = self.root.path().join(format!("server-{workers}"));
        let mut server = self.shell(&format!("exec {command}")).spawn_logged(&log).unwrap();
        let status = format!("kontiki mr status --json --coordinator http://{ADDRESS}");
        until(command, TIMEOUT, || {
            assert!(server.is_running(), "`{command}` exits:\n{}", server.stdout());
            let status: Value = serde_json::from_str(&self.shell(&status).output().ok()?).ok()?;
            (status["workers"].as_array()?.len() >= workers).then_some(())
        });
        self.servers.push(server);
    }

    fn build(&self) {
        if parameter("CARGO_BUILD", false) {
            self.run(BUILD);
            return;
        }
        let metadata = cargo().args(["metadata", "--no-deps", "--format-version=1"]);
        let metadata = metadata.current_dir(&self.dir).output().unwrap();
        let package = &serde_json::from_str::<Value>(&metadata).unwrap()["packages"][0];
        let dir = self.dir.join("target/release");
        fs::create_dir_all(&dir).unwrap();
        let rustc = Program::new("rustc")
            .args(["-Dwarnings", "--edition", package["edition"].as_str().unwrap()])
            .args([package["targets"][0]["src_path"].as_str().unwrap(), "-o"])
            .args([dir.join(package["name"].as_str().unwrap())])
            .args(package["dependencies"].as_array().unwrap().iter().flat_map(link_flags));
        rustc.output_with_timeout(BUILD_TIMEOUT).unwrap();
    }
}

/// Returns the `rustc` flags that link the workspace's build of a path dependency.
fn link_flags(dependency: &Value) -> Vec<String> {
    let name = dependency["name"].as_str().unwrap().replace('-', "_");
    let manifest = Path::new(dependency["path"].as_str().unwrap()).join("Cargo.toml");
    let manifest = manifest.canonicalize().expect("the dependency's path");
    // An example needs the libraries with the same features as the tests, so they are up to date.
    let messages = cargo()
        .args(["build", "--locked", "--workspace", "--example=own_job", "--message-format=json"])
        .current_dir(&workspace())
        .output_with_timeout(BUILD_TIMEOUT)
        .unwrap();
    let artifacts: Vec<Value> = messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|it| it["reason"] == "compiler-artifact")
        .collect();
    let file = |artifact: &Value| PathBuf::from(artifact["filenames"][0].as_str().unwrap());
    let library = artifacts.iter().find(|it| it["target"]["name"] == name);
    let library = library.expect("the dependency's library");
    assert_eq!(library["manifest_path"].as_str(), manifest.to_str());
    // Cargo builds each crate in a directory of its own.
    let search = |it| format!("-Ldependency={}", file(it).parent().unwrap().display());
    let link = format!("--extern={name}={}", file(library).display());
    artifacts.iter().map(search).chain([link]).collect()
}

/// Returns Cargo without the test's package variables, which would rerun build scripts that read
/// them, such as ring's.
fn cargo() -> Program {
    let mut cargo = Command::new(env!("CARGO"));
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_")
            || text.starts_with("CARGO_MANIFEST_")
            || text == "OUT_DIR"
        {
            cargo.env_remove(&name);
        }
    }
    cargo.into()
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}
