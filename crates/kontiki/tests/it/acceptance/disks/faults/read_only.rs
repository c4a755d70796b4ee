//! A file system that turns read-only under a running node, as ext4 does after an error.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{TIMEOUT, await_keys, check_fault_tolerance, strip_paths, write_keys};
use crate::acceptance::{Context, wait};
use kontiki_testkit::root::{self, Mount};

pub(super) fn run(context: &Context) -> Result<Value> {
    let path = context.scratch.join("data/node-2");
    let image = context.scratch.join("node-2.ext4");
    std::fs::File::create(&image)?.set_len(400 << 20)?;
    let Some(_mount) = Mount::ext4(&path, &image) else { return Ok(json!("skipped")) };
    let flags = ["--groups", "1", "--log-keep", "256KiB", "--memory", "3MiB"];
    let mut cluster = context.cluster_with(&flags, &super::SMALL_SEGMENTS)?;
    write_keys(&mut cluster.connect(0)?, 1)?;
    await_keys(&cluster, 1, 1)?;
    root::program("mount").args(["-o", "remount,abort"]).args([&path]).run_with_timeout(TIMEOUT)?;
    // The other nodes keep serving.
    write_keys(&mut cluster.connect(0)?, 2)?;
    cluster.await_exit(1)?;
    let message = std::fs::read_to_string(context.scratch.join("up-1.err"))?;
    let message = message.lines().rev().find(|line| line.contains("[node 2] error:"));
    let Some(message) = message else { anyhow::bail!("node 2 logged no error before exiting") };
    let message = strip_paths(message, context);
    let error = super::expect_start_failure(context, &mut cluster, 1)?;
    // Repair the file system and restart the node.
    let unmounted = root::program("umount").args([&path]).run_with_timeout(TIMEOUT)?;
    ensure!(unmounted.success, "umount: {}", unmounted.stderr);
    let _ = root::program("fsck.ext4").args(["-p"]).args([&image]).run_with_timeout(TIMEOUT)?;
    wait::until("the file system to be mounted again", TIMEOUT, || {
        let mount = root::program("mount").args(["-o", "loop"]).args([&image, &path]);
        Ok(mount.run_with_timeout(TIMEOUT)?.success.then_some(()))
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
