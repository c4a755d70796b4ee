//! Corruption of map output between the map and reduce phases.

use kontiki_testkit::form::parameter;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::support::cluster::{MrCluster, TIMEOUT, map_stat};
use super::{assert_no_partial_output, figure, merged_output, random, scaled, sorted, until};

const MAPS: usize = 6;

/// Returns the finished shuffle files of a worker's latest job.
fn shuffle_files(worker: &Path) -> Vec<PathBuf> {
    let list = |dir: &Path| -> Vec<PathBuf> {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect()
    };
    let jobs = list(&worker.join("jobs"));
    let files = jobs.iter().flat_map(|job| list(job));
    files
        .filter(|path| path.extension().is_none() && path.with_extension("counters").exists())
        .collect()
}

/// Flips a byte, zeroes a range, or truncates the file.
fn corrupt(path: &Path) -> String {
    let mut bytes = fs::read(path).expect("a shuffle file");
    let at = random(bytes.len() as u64) as usize;
    let kind = match random(3) {
        0 => {
            bytes[at] ^= 1 << random(8);
            "flipped"
        }
        1 => {
            let end = (at + 1 + random(64) as usize).min(bytes.len());
            bytes[at..end].fill(0);
            "zeros"
        }
        _ => {
            bytes.truncate(at);
            "cut"
        }
    };
    fs::write(path, bytes).expect("a shuffle file");
    format!("{kind} at {at}")
}

/// Each round holds back the last map task, corrupts the output of the others, and then lets it
/// finish.
#[test]
fn corrupt_map_output_is_regenerated() {
    let cluster = MrCluster::start(2, Duration::from_secs(10));
    let input = cluster.path("input");
    fs::create_dir(&input).expect("a directory");
    let mut text = String::new();
    for file in 0..MAPS {
        let lines: Vec<String> = (0..40)
            .map(|line| format!("key-{:03}\tvalue {file}-{line}\n", line * 37 % 101))
            .collect();
        fs::write(input.join(format!("f{file}")), lines.concat()).expect("an input");
        text.push_str(&lines.concat());
    }
    let expected = sorted(text.as_bytes());
    let (mut reruns, trials) = (0, parameter("TRIALS", scaled(40, 8)));
    for trial in 0..trials {
        let go = cluster.path("go");
        let _ = fs::remove_file(&go);
        let last = format!("f{}", MAPS - 1);
        let mapper = format!(
            "case $mapreduce_map_input_file in */{last}) while [ ! -e '{}' ]; do sleep 0.02; done;; \
             esac; cat",
            go.display()
        );
        let name = format!("out-{trial}");
        let mut run = cluster.run(
            &name,
            [
                "--mapper",
                &mapper,
                "--reducer",
                "cat",
                "--reduces",
                "3",
                "--input",
                &input.to_string_lossy(),
            ],
        );
        let files = until("map outputs", TIMEOUT, || {
            let mut files = shuffle_files(&cluster.worker_dir(0));
            files.extend(shuffle_files(&cluster.worker_dir(1)));
            (files.len() == MAPS - 1).then_some(files)
        });
        // Corrupt one file, or all of them.
        let chosen = random(files.len() as u64 + 1) as usize;
        let victims =
            files.iter().enumerate().filter(|(at, _)| chosen == files.len() || *at == chosen);
        let corruptions: Vec<String> = victims.map(|(_, path)| corrupt(path)).collect();
        fs::write(&go, "").expect("release the last map task");
        let status = run.process.wait(TIMEOUT);
        if status.success() {
            assert!(merged_output(&run.output) == expected, "wrong output after {corruptions:?}");
            reruns += map_stat(&run.await_report(), "reruns");
        } else {
            assert!(
                merged_output(&run.output).is_empty(),
                "output of a job that failed, {corruptions:?}"
            );
        }
        assert_no_partial_output(&run.output);
        // Workers only clean up finished jobs every five seconds.
        for worker in [0, 1] {
            let _ = fs::remove_dir_all(cluster.worker_dir(worker).join("jobs"));
            fs::create_dir(cluster.worker_dir(worker).join("jobs")).expect("a directory");
        }
    }
    assert!(reruns > 0, "no damage was noticed in {trials} runs");
    figure("runs_with_damage", trials);
    figure("maps_run_again", reruns);
}
