//! The course's persistence test suite, run in the simulator and against real processes that are
//! killed with or without disk loss.

use anyhow::{Result, ensure};
use kontiki_testkit::resp::Reply;
use std::time::Duration;

use super::faults::{await_keys, check_fault_tolerance, readmit, small_cluster, write_keys};
use crate::acceptance::{Context, Measurements, wait};
use kontiki_testkit::program::Program;

/// Number of scenarios in the suite.
const SCENARIOS: usize = 15;
/// Time to wait before checking that a cluster without a quorum of intact disks serves nothing.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(10 * 60);

#[test]
#[ignore = "nightly"]
fn nightly_lost_disks_lose_no_data() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let mut measurements = Measurements::new();
    measurements.insert("scenarios".to_string(), scenarios(context)?.into());
    measurements.insert("processes".to_string(), processes(context)?.into());
    Ok(measurements)
}

/// Runs each simulator scenario with several seeds.
fn scenarios(context: &Context) -> Result<usize> {
    let kontiki = || Program::new(&context.binary).current_dir(&context.scratch);
    let listed = kontiki().args(["sim", "--list"]).output()?;
    let names: Vec<&str> = listed
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .filter(|name| name.starts_with("lab-diskv-"))
        .collect();
    ensure!(names.len() == SCENARIOS, "{} scenarios instead of {SCENARIOS}", names.len());
    for name in &names {
        kontiki()
            .args(["sim", "--scenario", name, "--seeds", context.scaled("3", "1")])
            .output_with_timeout(TIMEOUT)?;
    }
    Ok(names.len())
}

/// Kills real nodes: all at once, one at a time, then one at a time with disk loss. Finally checks
/// that nothing is served once a majority has lost its disks.
fn processes(context: &Context) -> Result<Vec<String>> {
    let mut steps = Vec::new();
    let mut cluster = small_cluster(context)?;
    write_keys(&mut cluster.connect(0)?, 1)?;
    // Test5BasicPersistence, Test5OneRestart.
    for node in 0..3 {
        cluster.kill(node);
    }
    for node in 0..3 {
        cluster.restart(node)?;
    }
    await_keys(&cluster, 2, 1)?;
    steps.push("all killed and started again".to_string());
    let mut round = 1;
    for node in 0..context.scaled(3, 1) {
        cluster.kill(node);
        let other = (node + 1) % 3;
        wait::until("writes of the other two", TIMEOUT, || {
            Ok(cluster
                .connect(other)
                .and_then(|mut client| write_keys(&mut client, round + 1))
                .ok())
        })?;
        round += 1;
        cluster.restart(node)?;
        await_keys(&cluster, node, round)?;
    }
    steps.push("each killed in turn".to_string());
    // Test5OneLostDisk, plus the suite's final checks on a rejoined node.
    for node in 0..context.scaled(3, 1) {
        cluster.kill(node);
        readmit(context, &mut cluster, node, (node + 1) % 3)?;
        check_fault_tolerance(&mut cluster, node, round)?;
        round += 1;
    }
    steps.push("each killed in turn with its disk".to_string());
    // Test5RejoinMix1: one intact disk, two lost.
    for node in [1, 2] {
        cluster.kill(node);
        let directory = cluster.directory(node);
        std::fs::remove_dir_all(&directory)?;
        std::fs::create_dir_all(&directory)?;
    }
    for node in [1, 2] {
        cluster.rejoin(node, 0)?;
    }
    wait::sleep(OBSERVATION_PERIOD);
    for node in 0..3 {
        let reply = cluster.connect(node)?.call(&["GET", "key:1"])?;
        ensure!(matches!(reply, Reply::Error(_)), "node {} returned {reply:?}", node + 1);
    }
    steps.push("two of three lost: silent".to_string());
    Ok(steps)
}
