//! Word count and inverted index, checked against a sequential run and an independent
//! implementation.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{figure, kontiki, merged_output, random, scaled};

/// Awkward input: mixed line endings, letters of many scripts, marks and digits
/// that are not letters, and no final newline.
const FIXTURE: &[u8] = "It's a test\r\nstra\u{df}e na\u{ef}ve \u{3b1}\u{3b2}\u{3b3} \u{434}\u{43e}\u{43c}\x01\
    \u{5d0}\u{5d1} \u{6c9}\u{634}\u{645} \u{4e2d}\u{6587} \u{b2}x \u{2160}I e\u{301}t 12ab34\r\n\n\ta b  c"
    .as_bytes();

/// Returns the files in `KONTIKI_BOOKS` if it is set, otherwise text from `mr gen`.
fn inputs(dir: &Path) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = match std::env::var_os("KONTIKI_BOOKS") {
        Some(books) => {
            let entries = fs::read_dir(books).expect("the books");
            entries.map(|entry| entry.expect("a book").path()).collect()
        }
        None => {
            let mut generate = Command::new(kontiki());
            generate.args([
                "mr",
                "gen",
                "text",
                "--size",
                scaled("3MiB", "100KiB"),
                "--files",
                "3",
            ]);
            generate.arg("--output").arg(dir.join("text"));
            assert!(generate.status().expect("run kontiki").success());
            (0..3).map(|number| dir.join(format!("text/part-{number}"))).collect()
        }
    };
    let odd = dir.join("odd");
    fs::write(&odd, FIXTURE).expect("a file");
    files.push(odd);
    files.sort();
    files
}

fn run(app: &str, files: &[PathBuf], mode: &[&str], output: &Path) -> Vec<u8> {
    let mut command = Command::new(kontiki());
    command.args(["mr", "run", app, "--quiet"]).args(mode).arg("--output").arg(output);
    let finished = command.arg("--input").args(files).output().expect("run kontiki");
    assert!(
        finished.status.success(),
        "{app} {mode:?}: {}",
        String::from_utf8_lossy(&finished.stderr)
    );
    merged_output(output)
}

#[test]
#[ignore = "slow"]
fn any_split_size_matches_reference() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = inputs(dir.path());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../bench/mr/words.py");
    let largest = files.iter().map(|file| fs::metadata(file).expect("a file").len()).max();
    let (mut runs, sizes) = (0, scaled(12, 3));
    for (app, name) in [("wc", "wc"), ("indexer", "index")] {
        let independent = Command::new("python3").arg(&script).arg(name).args(&files).output();
        let independent = independent.expect("python3 runs");
        assert!(independent.status.success());
        let output = dir.path().join(format!("{app}-sequential"));
        let sequential = run(app, &files, &["--sequential"], &output);
        assert!(sequential == independent.stdout, "{app}: differs from words.py");
        for size in 0..sizes {
            // Split sizes are log-uniform, from a few lines to whole files.
            let split = (largest.unwrap_or(1) >> random(10)).max(100) + random(1000);
            let split = split.to_string();
            let output = dir.path().join(format!("{app}-{size}"));
            let mut mode = vec!["--split-size", &split, "--workers", "2"];
            if size % 3 == 0 {
                mode.push("--processes");
            }
            assert!(
                run(app, &files, &mode, &output) == sequential,
                "{app}: wrong output, {mode:?}"
            );
            fs::remove_dir_all(&output).expect("removed");
            runs += 1;
        }
    }
    figure("runs", runs);
}
