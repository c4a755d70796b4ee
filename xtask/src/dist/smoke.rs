//! Smoke tests: each package runs the README's first example, outside the checkout.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use kontiki_testkit::cluster::LocalCluster;
use kontiki_testkit::process::Process;
use kontiki_testkit::resp::{Client, Reply};

use kontiki_testkit::program::Program;

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn run_tarball(package: &Path) -> Result<()> {
    in_temporary_dir(|dir| {
        Program::new("tar")
            .args(["--strip-components=1", "-xzf"])
            .args([package])
            .current_dir(dir)
            .output()?;
        ensure!(dir.join("share/man/man1/kontiki-cluster-status.1").exists(), "no manual pages");
        let crates = fs::read_to_string(dir.join("share/doc/kontiki/docs/dependencies.md"))?;
        ensure!(crates.contains("| tokio v"), "the list of dependencies is incomplete");
        run_example(&dir.join("bin/kontiki"), dir)
    })
}

pub(super) fn run_debian_package(package: &Path) -> Result<()> {
    in_temporary_dir(|dir| {
        Program::new("dpkg-deb").args(["--extract"]).args([package, dir]).output()?;
        let binary = dir.join("usr/bin/kontiki");
        let mode = fs::metadata(dir.join("etc/kontiki/kontiki.toml"))?.permissions().mode() & 0o777;
        ensure!(mode == 0o640, "kontiki.toml has mode {mode:o}");
        let check = ["config", "--check", "--config", "etc/kontiki/kontiki.toml"];
        Program::new(&binary).args(check).current_dir(dir).output()?;
        run_example(&binary, dir)
    })
}

fn in_temporary_dir(work: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    work(tempfile::tempdir()?.path())
}

fn run_example(binary: &Path, dir: &Path) -> Result<()> {
    let mut up = Command::new(binary);
    up.args(["up", "--base-port", "0"]).current_dir(dir);
    let cluster = LocalCluster::launch(Process::start(up, &dir.join("up")).with_drop_signal("INT"));
    let call = |node: usize, args: &[&str]| {
        Client::connect_with(&cluster.nodes[node].resp, REPLY_TIMEOUT)?.call(args)
    };
    ensure!(call(0, &["SET", "greeting", "hello"])?.is_ok(), "SET failed");
    ensure!(call(1, &["STRLEN", "greeting"])? == Reply::Integer(5), "node 2 lacks the key");
    cluster.nodes[2].signal("KILL");
    ensure!(call(1, &["INCR", "visits"])? == Reply::Integer(1), "INCR failed without node 3");
    Ok(())
}
