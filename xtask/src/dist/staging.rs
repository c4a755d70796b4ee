//! The files that the tarball and the Debian package have in common.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::build::Build;
use kontiki_testkit::program::Program;

/// The files and directories of the project that are installed as documentation. They keep their
/// paths, so that the links between them work.
const DOCUMENTATION: [&str; 9] = [
    "README.md",
    "CHANGELOG.md",
    "LICENSE-MIT",
    "LICENSE-APACHE",
    "docs",
    "dist/kontiki.service",
    "dist/kontiki.toml",
    "dist/prometheus/alerts.yaml",
    "dist/grafana",
];

/// Installs the binary, completions, manual pages and documentation under `prefix`. The directory
/// of zsh's completions depends on the prefix.
pub(super) fn stage(build: &Build<'_>, prefix: &Path, zsh_dir: &str) -> Result<()> {
    copy(&build.binary, &prefix.join("bin/kontiki"))?;
    for (shell, path) in [
        ("bash", "share/bash-completion/completions/kontiki"),
        ("fish", "share/fish/vendor_completions.d/kontiki.fish"),
        ("zsh", &format!("{zsh_dir}/_kontiki")),
    ] {
        write(
            &prefix.join(path),
            &Program::new(&build.binary).args(["completions", shell]).output()?,
        )?;
    }
    Program::new(&build.binary).args(["manuals"]).args([prefix.join("share/man/man1")]).output()?;
    let docs = prefix.join("share/doc/kontiki");
    write(&docs.join("docs/dependencies.md"), &super::dependencies::page(build.root)?)?;
    DOCUMENTATION.iter().try_for_each(|path| copy(&build.root.join(path), &docs.join(path)))
}

/// Copies a file or a directory tree, and creates the parents of `to`.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    if from.is_dir() {
        return fs::read_dir(from)?.try_for_each(|entry| {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))
        });
    }
    to.parent().map(fs::create_dir_all).transpose()?;
    fs::copy(from, to).map(drop).with_context(|| format!("cannot copy {}", from.display()))
}

/// Writes a file, and creates its parents.
pub(super) fn write(path: &Path, text: &str) -> Result<()> {
    path.parent().map(fs::create_dir_all).transpose()?;
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}
