//! External sort of data much larger than memory.
//!
//! If a memory cgroup (v1 or v2) can be created, the kernel kills the process when it exceeds the
//! limit. Otherwise, only the peak RSS from `/proc` is checked.

use anyhow::{Context as _, Result, bail, ensure};
use kontiki_testkit::form::parameter;
use kontiki_testkit::procfs;
use kontiki_testkit::root::Cgroup;
use kontiki_testkit::wait::POLL_INTERVAL;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::acceptance::{Context, Measurements};
use kontiki_testkit::program::Program;

const TIMEOUT: Duration = Duration::from_secs(15 * 60);
const WORKERS: u64 = 2;
/// The engine's allowed overhead on top of the workers' budgets.
const OVERHEAD_MIB: u64 = 48;

#[test]
#[ignore = "slow"]
fn sort_stays_within_its_memory() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    let (input, output) = (context.scratch.join("input"), context.scratch.join("output"));
    let size: u64 = parameter("BYTES", context.scaled(300_000_000, 50_000_000));
    let memory: u64 = parameter("MEMORY_MIB", context.scaled(32, 8));
    let allowed_mib = WORKERS * memory + OVERHEAD_MIB;
    Program::new(&context.binary)
        .args(["mr", "gen", "sort", "--size", &size.to_string(), "--output"])
        .args([&input])
        .output_with_timeout(TIMEOUT)?;
    let cgroup = Cgroup::new(allowed_mib << 20);
    let start = Instant::now();
    // The shell waits until it is in the cgroup.
    let mut sort = Program::new("sh")
        .args(["-c", r#"read -r _; exec "$@""#, "sort"])
        .args([&context.binary])
        .args(["mr", "run", "sort", "--quiet", "--workers", &WORKERS.to_string()])
        .args(["--memory", &format!("{memory}MiB")])
        .args(["--input".as_ref(), input.as_os_str(), "--output".as_ref(), output.as_os_str()])
        .spawn_logged_with_stdin(&context.scratch.join("sort"))?;
    if let Some(cgroup) = &cgroup {
        cgroup.attach(sort.id())?;
    }
    sort.close_stdin();
    let mut peak_kib = 0;
    while sort.is_running() {
        ensure!(start.elapsed() < TIMEOUT, "the sort takes too long");
        peak_kib = peak_kib.max(procfs::peak_rss_bytes(sort.id()).unwrap_or(0) >> 10);
        std::thread::sleep(POLL_INTERVAL);
    }
    let status = sort.finish(TIMEOUT)?;
    let seconds = start.elapsed().as_secs_f64();
    let stderr = fs::read_to_string(context.scratch.join("sort.err")).unwrap_or_default();
    ensure!(status.success(), "the sort failed: {status}\n{stderr}");
    ensure!(peak_kib <= allowed_mib << 10, "a peak of {peak_kib} KiB, {allowed_mib} MiB allowed");
    check_sorted(&input.join("part-0"), &output)?;
    let enforcement = if cgroup.is_some() { "memory cgroup" } else { "peak RSS from /proc" };
    Ok(Measurements::from_iter([
        ("bytes".to_owned(), size.into()),
        ("seconds".to_owned(), ((seconds * 10.0).round() / 10.0).into()),
        ("allowed_mib".to_owned(), allowed_mib.into()),
        ("peak_rss_mib".to_owned(), (peak_kib >> 10).into()),
        ("limit_by".to_owned(), enforcement.into()),
    ]))
}

/// Calls `each` on every line. Returns the line count and an order-independent checksum.
fn scan_lines(path: &Path, mut each: impl FnMut(&[u8]) -> Result<()>) -> Result<(u64, u64)> {
    let file = fs::File::open(path).with_context(|| path.display().to_string())?;
    let mut reader = BufReader::with_capacity(1 << 20, file);
    let (mut count, mut checksum, mut line) = (0, 0_u64, Vec::new());
    while reader.read_until(b'\n', &mut line)? > 0 {
        each(&line)?;
        count += 1;
        checksum = checksum.wrapping_add(hash_line(&line));
        line.clear();
    }
    Ok((count, checksum))
}

/// Hashes a line eight bytes at a time, for speed on gigabytes of input.
fn hash_line(line: &[u8]) -> u64 {
    line.chunks(8).fold(line.len() as u64, |number, chunk| {
        let mut word = [0; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        (number ^ u64::from_le_bytes(word)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
    })
}

/// Checks that the output is sorted across partitions and is a permutation of the input.
fn check_sorted(input: &Path, output: &Path) -> Result<()> {
    let expected = scan_lines(input, |_| Ok(()))?;
    let (mut found, mut last) = ((0, 0_u64), Vec::new());
    for part in 0.. {
        let path = output.join(format!("mr-out-{part}"));
        if !path.exists() {
            break;
        }
        let (count, checksum) = scan_lines(&path, |line| {
            if line < last.as_slice() {
                bail!("{} is not in order", path.display());
            }
            last.clear();
            last.extend_from_slice(line);
            Ok(())
        })?;
        found = (found.0 + count, found.1.wrapping_add(checksum));
    }
    ensure!(
        found == expected,
        "{} lines in, {} out, or their contents differ",
        expected.0,
        found.0
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_unsorted_or_altered_output() {
        let dir = std::env::temp_dir().join(format!("kontiki-sorted-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a directory");
        let input = dir.join("input");
        fs::write(&input, "b\na\nc\n").expect("written");
        let verdict = |first: &str, second: &str| {
            fs::write(dir.join("mr-out-0"), first).expect("written");
            fs::write(dir.join("mr-out-1"), second).expect("written");
            check_sorted(&input, &dir).is_ok()
        };
        assert!(verdict("a\nb\n", "c\n"));
        assert!(!verdict("a\nc\n", "b\n"));
        assert!(!verdict("a\nb\n", "d\n"));
        assert!(!verdict("a\nb\n", ""));
        fs::remove_dir_all(&dir).expect("removed");
    }
}
