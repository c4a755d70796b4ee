//! Lint for machine-specific paths and package registry hosts.

use super::Finding;
use crate::tree::Tree;

/// Forbidden paths, split with `concat!` so that this file passes the lint.
const FORBIDDEN_PATHS: [&str; 2] = [concat!("/wo", "rk/"), concat!("/ro", "ot/")];
const HOSTS: [&str; 7] = [
    concat!("index.", "crates.io"),
    concat!("static.", "crates.io"),
    concat!("crates.io", "-index"),
    concat!("registry.", "npmjs.org"),
    concat!("py", "pi.org"),
    concat!("files.", "pythonhosted.org"),
    concat!("deb.", "debian.org"),
];

pub fn inspect(tree: &Tree) -> Vec<Finding> {
    tree.iter().flat_map(|(path, text)| inspect_file(path, text)).collect()
}

fn inspect_file(path: &str, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let mut report =
            |message, hint| findings.push(Finding::at(path, number + 1, message, hint));
        for dir in FORBIDDEN_PATHS.iter().filter(|dir| mentions_path(line, dir)) {
            report(format!("machine-specific path {dir}"), "use a path relative to the project");
        }
        // Cargo generates the registry URLs in the lock file.
        if path != "Cargo.lock" {
            for host in HOSTS.iter().filter(|host| line.contains(*host)) {
                report(format!("registry host {host}"), "name the package, not its host");
            }
        }
    }
    findings
}

/// Returns whether an absolute path in `line` starts with `dir`. `https://x/work/` does not
/// match.
fn mentions_path(line: &str, dir: &str) -> bool {
    line.match_indices(dir).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        before.is_none_or(|c| !c.is_alphanumeric() && !matches!(c, '.' | '_' | '-' | '}' | '$'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, text: &str, expected: usize) {
        assert_eq!(inspect(&Tree::from_files(&[(path, text)])).len(), expected, "in {text}");
    }

    #[test]
    fn reports_paths_and_hosts() {
        let dir = FORBIDDEN_PATHS[0];
        check("README.md", &format!("run {dir}x"), 1);
        check("bench/run.sh", &format!("cd \"{dir}main\""), 1);
        check("package-lock.json", &format!("\"https://{}/x\"", HOSTS[3]), 1);
    }

    #[test]
    fn allows_relative_paths_and_lock_file() {
        check("README.md", "target/work/x and $HOME/work/x", 0);
        check("Cargo.lock", &format!("registry+https://{}", HOSTS[2]), 0);
    }
}
