//! Disk fault matrix. Each row runs on its own cluster and records what the operator sees.

mod damaged_files;
mod full_disk;
mod lost_directories;
mod read_only;

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_testkit::resp::{Client, Reply};
use serde_json::{Map, Value};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::acceptance::moves::shards::cluster_command_with_timeout;
use crate::acceptance::{Context, Measurements, wait};
use crate::support::Cluster;
use kontiki_testkit::program::{Output, Program};

/// Recovery timeout. Recovery takes a few seconds, or longer on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Number of keys written before each fault and verified after it.
const KEYS: usize = 300;
const VALUE_BYTES: usize = 4096;

/// A test case: injects a fault and returns the observed behaviour.
type Case = fn(&Context) -> Result<Value>;

/// All test cases. CI runs the first `CASES_SMALL`.
const CASES: [(&str, Case); 15] = [
    ("emptied directory", lost_directories::single),
    ("byte flipped in a table of the state", damaged_files::table),
    ("swapped directories", lost_directories::swapped),
    ("bytes flipped that nobody reads", damaged_files::unread_files),
    ("byte flipped in the log of a running node", damaged_files::unread_log),
    ("emptied directories of a majority", lost_directories::majority),
    ("a majority lost for good", lost_directories::permanent_majority),
    ("swapped log folders", lost_directories::swapped_logs),
    ("state folder removed", damaged_files::no_state),
    ("byte flipped in the identity", damaged_files::identity),
    ("byte flipped in the log", damaged_files::log),
    ("byte flipped in a manifest of the state", damaged_files::manifest),
    ("byte flipped in a snapshot", damaged_files::snapshot),
    ("full disk on all nodes", full_disk::run),
    ("file system that became read-only", read_only::run),
];
const CASES_SMALL: usize = 3;
/// Environment variable that filters the rows by a substring of their name.
const FILTER_VARIABLE: &str = "KONTIKI_FAULT_ROWS";

#[test]
#[ignore = "slow"]
fn disk_faults_lose_no_data_silently() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let (mut measurements, mut failed) = (Map::new(), Vec::new());
    let wanted = std::env::var(FILTER_VARIABLE).ok();
    let count =
        if wanted.is_some() { CASES.len() } else { context.scaled(CASES.len(), CASES_SMALL) };
    for (at, (name, case)) in CASES.iter().take(count).enumerate() {
        if wanted.as_ref().is_some_and(|wanted| !name.contains(wanted.as_str())) {
            continue;
        }
        let scratch = context.scratch.join(format!("row-{at}"));
        std::fs::create_dir_all(&scratch)?;
        let context = Context { scratch, ..context.clone() };
        match case(&context) {
            Ok(observed) => {
                println!("{name}: {observed}");
                measurements.insert((*name).to_string(), observed);
            }
            // Continue with the remaining rows.
            Err(error) => {
                println!("{name}: failed: {error:#}");
                failed.push(*name);
            }
        }
    }
    ensure!(failed.is_empty(), "rows failed: {}", failed.join("; "));
    Ok(measurements)
}

/// Settings that fill log segments with little data.
const SMALL_SEGMENTS: [(&str, &str); 2] =
    [("KONTIKI_SEGMENT_BYTES", "1048576"), ("KONTIKI_ENTRY_BYTES_MAX", "524288")];

/// Starts a cluster that flushes SSTables and compacts its log after little data.
pub(super) fn small_cluster(context: &Context) -> Result<Cluster> {
    let flags = ["--groups", "1", "--log-keep", "256KiB", "--memory", "3MiB"];
    context.cluster_with(&flags, &SMALL_SEGMENTS)
}

fn key(at: usize) -> String {
    format!("key:{at}")
}

fn value(at: usize, round: usize) -> String {
    let mut value = format!("{round}:{at}:");
    value.push_str(&"v".repeat(VALUE_BYTES));
    value
}

/// Writes every key's value for `round`. Repeated rounds force a flush to SSTables.
pub(super) fn write_keys(client: &mut Client, round: usize) -> Result<()> {
    for at in 0..KEYS {
        let reply = client.call(&["SET", &key(at), &value(at, round)])?;
        ensure!(reply.is_ok(), "SET {} returned {reply:?}", key(at));
    }
    Ok(())
}

/// Checks that every key has its value for `round`.
fn check_keys(client: &mut Client, round: usize) -> Result<()> {
    for at in 0..KEYS {
        let reply = client.call(&["GET", &key(at)])?;
        let expected = Reply::Bulk(value(at, round).into_bytes());
        ensure!(reply == expected, "GET {} returned a wrong value", key(at));
    }
    Ok(())
}

/// Retries [`check_keys`] until the node serves all keys.
pub(super) fn await_keys(cluster: &Cluster, node: usize, round: usize) -> Result<()> {
    let mut last = None;
    let checked = wait::until("all keys as written", TIMEOUT, || {
        let checked = cluster.connect(node).and_then(|mut client| check_keys(&mut client, round));
        let is_ok = checked.is_ok();
        last = checked.err();
        Ok(is_ok.then_some(()))
    });
    match (checked, last) {
        (Err(error), Some(last)) => Err(error.context(format!("{last:#}"))),
        (checked, _) => checked,
    }
}

/// Runs `kontiki verify --json` on a directory, and returns the exit code and findings.
fn verify(context: &Context, directory: &Path) -> Result<(Option<i32>, Vec<Value>)> {
    let Output { code, stdout, stderr, .. } = Program::new(&context.binary)
        .args(["verify", "--json"])
        .args([directory])
        .run_with_timeout(TIMEOUT)?;
    let report: Value = serde_json::from_str(&stdout)
        .with_context(|| format!("unexpected output of verify: {stdout}{stderr}"))?;
    Ok((code, report["findings"].as_array().cloned().unwrap_or_default()))
}

/// Checks that `kontiki verify` reports the corruption in `file`, and returns that finding.
fn expect_verify_finding(context: &Context, directory: &Path, file: &Path) -> Result<String> {
    let (code, findings) = verify(context, directory)?;
    ensure!(code == Some(4), "verify exited with {code:?}: {findings:?}");
    let named = findings.iter().find(|found| {
        found["file"].as_str().is_some_and(|named| Path::new(named).ends_with(short_path(file)))
    });
    let Some(found) = named else { bail!("verify does not name {}: {findings:?}", file.display()) };
    Ok(format!(
        "{} {} offset {} group {} entries {}..{}: {}",
        found["part"].as_str().unwrap_or_default(),
        short_path(file).display(),
        found["offset"],
        found["group"],
        found["first_index"],
        found["last_index"],
        strip_paths(found["detail"].as_str().unwrap_or_default(), context)
    ))
}

/// Returns the last two path components, which identify a file on any machine.
fn short_path(path: &Path) -> PathBuf {
    let names: Vec<_> = path.components().collect();
    names[names.len().saturating_sub(2)..].iter().collect()
}

/// Corrupts the byte at `at` thousandths of the file's length. Writes in place, so that a running
/// node never sees a truncated file.
fn flip_byte(path: &Path, at: u64) -> Result<()> {
    let file = std::fs::File::options().read(true).write(true).open(path)?;
    let offset = file.metadata()?.len() * at / 1000;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).with_context(|| path.display().to_string())?;
    Ok(file.write_all_at(&[byte[0] ^ 0x20], offset)?)
}

/// Restarts a node that must fail, and returns its error and hint. It may listen briefly first.
fn expect_start_failure(context: &Context, cluster: &mut Cluster, node: usize) -> Result<String> {
    let id = cluster.nodes[node].id;
    if cluster.restart(node).is_ok() {
        cluster.await_exit(node).context("the node started although it should have failed")?;
    }
    let output = std::fs::read_to_string(context.scratch.join(format!("node-{id}.err")))?;
    // A hint may contain "error: " too, but not at the start of a line.
    let log = format!("\n{output}");
    let (_, output) =
        log.rsplit_once("\nerror: ").with_context(|| format!("no error in the log: {output}"))?;
    ensure!(output.contains("hint:"), "the error has no remedy: {output}");
    Ok(strip_paths(output, context))
}

fn strip_paths(text: &str, context: &Context) -> String {
    let scratch = context.scratch.display().to_string();
    text.trim().replace(&scratch, "DIR").replace('\n', " ")
}

/// Follows the remedy in the error messages: wipes the directory, starts the node with `--join`,
/// and readmits it.
pub(super) fn readmit(
    context: &Context,
    cluster: &mut Cluster,
    node: usize,
    witness: usize,
) -> Result<String> {
    let directory = cluster.directory(node);
    std::fs::remove_dir_all(&directory)?;
    std::fs::create_dir_all(&directory)?;
    cluster.rejoin(node, witness)?;
    let id = cluster.nodes[node].id.to_string();
    // The command itself waits until the peers have learned of the new directory.
    let args = ["readmit", "--node", &id];
    let output = cluster_command_with_timeout(context, cluster, witness, &args, TIMEOUT)?;
    ensure!(output.contains("is a voter again"), "unexpected output of readmit: {output}");
    Ok(output.trim().replace('\n', " "))
}

/// Checks that fault tolerance is restored: with `back` recovered and another node killed, all keys
/// are readable and writable.
pub(super) fn check_fault_tolerance(
    cluster: &mut Cluster,
    recovered: usize,
    round: usize,
) -> Result<()> {
    await_keys(cluster, recovered, round)?;
    let (failing, other) = ((recovered + 1) % 3, (recovered + 2) % 3);
    cluster.kill(failing);
    await_keys(cluster, recovered, round)?;
    write_keys(&mut cluster.connect(recovered)?, round + 1)?;
    await_keys(cluster, other, round + 1)?;
    cluster.restart(failing)?;
    await_keys(cluster, failing, round + 1)
}

/// Returns the matching files under `dir`, sorted.
fn find_files(dir: &Path, is_wanted: impl Fn(&Path) -> bool + Copy) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let path = entry?.path();
        match path.is_dir() {
            true => found.extend(find_files(&path, is_wanted)?),
            false if is_wanted(&path) => found.push(path),
            false => {}
        }
    }
    found.sort();
    Ok(found)
}
