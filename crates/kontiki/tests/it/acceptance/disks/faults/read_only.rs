//! A file system that turns read-only under a running node, as ext4 does after an error.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::full_disk::Mounts;
use super::{TIMEOUT, await_keys, check_fault_tolerance, strip_paths, write_keys};
use crate::acceptance::{Context, Skip, require_programs, wait};
use kontiki_testkit::program::Program;

pub(super) fn run(context: &Context) -> Result<Value> {
    require_programs(&["mkfs.ext4", "mount"])?;
    let path = context.scratch.join("data/node-2");
    let image = context.scratch.join("node-2.ext4");
    std::fs::create_dir_all(&path)?;
    std::fs::File::create(&image)?.set_len(400 << 20)?;
    Program::new("mkfs.ext4").args(["-q", "-F"]).args([&image]).output()?;
    let mount = || Program::new("mount").args(["-o", "loop"]).args([&image, &path]);
    let mounted = mount().run_with_timeout(TIMEOUT)?;
    if !mounted.success {
        return Err(Skip(format!("no file system can be mounted: {}", mounted.stderr)).into());
    }
    let _mounts = Mounts(vec![path.clone()]);
    // `up` only formats empty directories.
    std::fs::remove_dir_all(path.join("lost+found"))?;
    let flags = ["--groups", "1", "--log-keep", "256KiB", "--memory", "3MiB"];
    let mut cluster = context.cluster_with(&flags, &super::SMALL_SEGMENTS)?;
    write_keys(&mut cluster.connect(0)?, 1)?;
    await_keys(&cluster, 1, 1)?;
    Program::new("mount").args(["-o", "remount,abort"]).args([&path]).run_with_timeout(TIMEOUT)?;
    // The other nodes keep serving.
    write_keys(&mut cluster.connect(0)?, 2)?;
    cluster.await_exit(1)?;
    let message = std::fs::read_to_string(context.scratch.join("up-1.err"))?;
    let message = message.lines().rev().find(|line| line.contains("[node 2] error:"));
    let Some(message) = message else { anyhow::bail!("node 2 logged no error before exiting") };
    let message = strip_paths(message, context);
    let error = super::expect_start_failure(context, &mut cluster, 1)?;
    // Repair the file system and restart the node.
    let unmounted = Program::new("umount").args([&path]).run_with_timeout(TIMEOUT)?;
    ensure!(unmounted.success, "umount: {}", unmounted.stderr);
    let _ = Program::new("fsck.ext4").args(["-p"]).args([&image]).run_with_timeout(TIMEOUT)?;
    wait::until("the file system to be mounted again", TIMEOUT, || {
        Ok(mount().run_with_timeout(TIMEOUT)?.success.then_some(()))
    })?;
    cluster.restart(1)?;
    check_fault_tolerance(&mut cluster, 1, 2)?;
    cluster.stop()?;
    Ok(json!({
        "the node ends": message,
        "the others": "go on",
        "started on it": error,
        "file system mended": "started: all there",
    }))
}
