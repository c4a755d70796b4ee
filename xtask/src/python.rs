//! The gate's Python checks: ruff for new files, and mypy for those that are not tests.

use anyhow::{Context, Result, ensure};
use kontiki_testkit::program::Program;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The last commit without these checks. Its files are exempt, except those directly in `bench/`.
const BASELINE: &str = "97f334e2";

/// Returns whether all new files pass.
pub fn check(root: &Path) -> Result<bool> {
    let git = |arguments: &[&str]| Program::new("git").args(arguments).current_dir(root).output();
    let current = git(&["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
    let baseline = git(&["ls-tree", "-z", "-r", "--name-only", BASELINE])
        .with_context(|| format!("commit {BASELINE} not found; use a clone with full history"))?;
    let mut files = new_files(&current, &baseline);
    files.retain(|file| root.join(file).exists());
    let tools = install(root)?;
    let cache = tools.with_file_name("cache");
    let run = |tool: &str, arguments: &[&str], files: &[&str]| {
        let tool = Program::new(tools.join(tool)).args(arguments).args(["--cache-dir"]);
        tool.args([&cache]).args(["--"]).args(files).current_dir(root).succeeds()
    };
    let mut passed = run("ruff", &["check"], &files)?;
    passed &= run("ruff", &["format", "--check"], &files)?;
    // One directory at a time, since scripts in different directories may have the same name.
    files.retain(|file| !is_test(file));
    files.sort_by_key(|file| directory(file));
    for siblings in files.chunk_by(|a, b| directory(a) == directory(b)) {
        passed &= run("mypy", &["--strict", "--follow-imports=silent"], siblings)?;
    }
    Ok(passed)
}

/// Returns the Python files of `current` that `baseline` does not exempt. Both are NUL-separated.
fn new_files<'a>(current: &'a str, baseline: &str) -> Vec<&'a str> {
    let baseline: BTreeSet<&str> =
        baseline.split('\0').filter(|file| directory(file) != "bench").collect();
    current.split('\0').filter(|file| file.ends_with(".py") && !baseline.contains(file)).collect()
}

fn directory(file: &str) -> &str {
    file.rsplit_once('/').map_or("", |(directory, _)| directory)
}

fn is_test(file: &str) -> bool {
    file.split('/').any(|part| part == "tests" || part.starts_with("test_"))
}

/// Installs the pinned tools into the target directory, and returns the directory of their programs.
pub fn install(root: &Path) -> Result<PathBuf> {
    let home = crate::target_directory(root).join("tools/python");
    let python = home.join("bin/python");
    if !python.exists() {
        Program::new("python3").args(["-m", "venv"]).args([&home]).output()?;
    }
    let pip = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--requirement"];
    let pip = Program::new(&python)
        .args(pip)
        .args([root.join("xtask/requirements.txt")])
        .args(["--no-compile"]);
    ensure!(pip.succeeds()?, "cannot install xtask/requirements.txt");
    Ok(home.join("bin"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_new_files_and_tells_tests_apart() {
        let files =
            new_files("old.py\0bench/new.py\0tests/a/new.py\0new.rs\0", "old.py\0gone.py\0");
        assert_eq!(files, ["bench/new.py", "tests/a/new.py"]);
        assert_eq!([files[0], files[1], "bench/test_x.py"].map(is_test), [false, true, true]);
    }
}
