//! Tests that the custom job example works as documented.

use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_mapreduce::output::descriptor::{self, Content, Inherited};

/// Builds the example and returns its path. `cargo test --test it` alone does not build it.
///
/// To reuse the dependencies that are already built, this uses the whole workspace's features, and
/// hides the test's environment variables from build scripts that read them, such as ring's.
fn build_example() -> PathBuf {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let test_exe = std::env::current_exe().unwrap();
    let profile = test_exe.ancestors().find(|dir| dir.parent() == Some(target)).unwrap();
    let name = match profile.file_name().and_then(|name| name.to_str()) {
        Some("debug") => "dev",
        name => name.unwrap(),
    };
    let cargo_variables = std::env::vars_os().map(|(name, _)| name).filter(|name| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    });
    let mut build = Command::new(env!("CARGO"));
    for name in cargo_variables {
        build.env_remove(name);
    }
    let build = build
        .args(["build", "--locked", "--workspace", "--example", "own_job"])
        .args(["--profile", name, "--target-dir"])
        .arg(target)
        .output()
        .unwrap();
    assert!(build.status.success(), "{}", String::from_utf8_lossy(&build.stderr));
    profile.join("examples/own_job")
}

/// Reads an output's descriptor, without the list of its files.
fn properties(descriptor: &Path) -> serde_json::Value {
    let mut value: serde_json::Value =
        serde_json::from_slice(&std::fs::read(descriptor).unwrap()).unwrap();
    value.as_object_mut().unwrap().remove("files");
    value
}

#[test]
fn example_runs_in_threads_and_processes() {
    let dir = tempfile::tempdir().unwrap();
    let input = dir.path().join("in.txt");
    std::fs::write(&input, "b one\na x\nb three\n\na xyz\nb seven\na").unwrap();
    let program = build_example();
    for (name, args) in [("threads", &[][..]), ("processes", &["--processes", "2"])] {
        let output = dir.path().join(name);
        let run = Command::new(&program).args(args).arg(&output).arg(&input).output().unwrap();
        assert!(run.status.success(), "{name}: {}", String::from_utf8_lossy(&run.stderr));
        let mut files: Vec<_> =
            std::fs::read_dir(&output).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.sort();
        assert_eq!(properties(&files.remove(0)), serde_json::json!({"content": "lines"}));
        assert_eq!(files.len(), 4, "{files:?}");
        let parts: Vec<String> =
            files.iter().map(|file| std::fs::read_to_string(file).unwrap()).collect();
        let combined = parts.concat();
        let mut lines: Vec<&str> = combined.lines().collect();
        lines.sort_unstable();
        assert_eq!(lines, ["a 5 a xyz", "b 7 b seven"], "{name}");
    }
    let [first, second] = ["processes", "derived"].map(|name| dir.path().join(name));
    let marked = "{\"content\":\"lines\",\"localized\":true,\"incomplete_source\":\"a\"}\n";
    std::fs::write(first.join(".output.json"), marked).unwrap();
    let mut derive = Command::new(&program);
    assert!(!derive.arg(&second).arg(&first).output().unwrap().status.success());
    derive.arg("--allow-partial").output().unwrap();
    let [first, second] = [first, second].map(|dir| properties(&dir.join(".output.json")));
    assert_eq!(second, first);
    let unfinished = dir.path().join("threads");
    descriptor::begin(&unfinished, Content::Lines, &Inherited::default()).unwrap();
    let run = Command::new(&program).arg(dir.path().join("next")).arg(unfinished).output().unwrap();
    assert!(String::from_utf8_lossy(&run.stderr).contains("threads is not complete"));
}
