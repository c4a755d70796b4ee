//! The build of the previous release from git history, the starting point of the upgrade tests.

mod source_compatibility;

use anyhow::{Context, Result, bail, ensure};
use std::path::{Path, PathBuf};
use std::{env, fs};
use tempfile::{NamedTempFile, TempDir};
use toml::Table;

use kontiki_testkit::program::Program;

/// The commit of the previous release.
const COMMIT: &str = "650845d6";

/// The path of its binary in the target directory, where the tests expect it.
const BINARY: &str = "released/kontiki-0.6.0";

/// Runs `cargo xtask released`: builds the previous release if it is missing, and type-checks its
/// documented programs against the current crates.
pub fn build(root: &Path, arguments: &[String]) -> Result<bool> {
    let target = crate::target_directory(root);
    match arguments {
        [] => println!("{}", install(root, &target)?.display()),
        [flag] if flag == "--check" => {}
        _ => bail!("unknown arguments {arguments:?}\nhint: the only flag is --check"),
    }
    source_compatibility::check(root, &target)
}

/// Copies the release's binary from the cache, building it if necessary. Returns its path.
fn install(root: &Path, target: &Path) -> Result<PathBuf> {
    let binary = target.join(BINARY);
    if !binary.exists() {
        let cached = cache_directory(target).join(COMMIT);
        if !cached.exists() {
            let compiled = compile(root, target)?;
            copy_atomically(&compiled, &cached)?;
            // It has the path of the current binary, which Cargo restores when it next runs.
            fs::remove_file(compiled)?;
        }
        copy_atomically(&cached, &binary)?;
    }
    Ok(binary)
}

/// Returns the directory that keeps the releases' binaries, by commit, for all clones of this user.
fn cache_directory(target: &Path) -> PathBuf {
    let configured =
        env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute());
    let cache = configured.or_else(|| Some(env::home_dir()?.join(".cache")));
    let platform = format!("{}-{}", env::consts::ARCH, env::consts::OS);
    let shared = cache.map(|cache| cache.join("kontiki/released").join(platform));
    shared
        .filter(|dir| fs::create_dir_all(dir).is_ok())
        .unwrap_or_else(|| target.join("released/cache"))
}

/// Copies a file so that an interruption leaves no truncated one.
fn copy_atomically(from: &Path, to: &Path) -> Result<()> {
    let dir = to.parent().context("a file has a directory")?;
    fs::create_dir_all(dir)?;
    let partial = NamedTempFile::new_in(dir)?;
    fs::copy(from, &partial).with_context(|| format!("cannot write {}", to.display()))?;
    partial.persist(to)?;
    Ok(())
}

/// Builds the release, and returns the path of its binary.
fn compile(root: &Path, target: &Path) -> Result<PathBuf> {
    let source = unpack(root, target)?;
    // With the current profile, the build reuses the dependencies of `cargo test --workspace`.
    let current: Table = fs::read_to_string(root.join("Cargo.toml"))?.parse()?;
    let profile = current.get("profile").and_then(|profiles| profiles.get("dev"));
    let profile = profile.context("Cargo.toml has no dev profile")?.clone();
    let path = source.path().join("Cargo.toml");
    let mut manifest: Table = fs::read_to_string(&path)?.parse()?;
    manifest.insert("profile".to_owned(), Table::from_iter([("dev".to_owned(), profile)]).into());
    fs::write(path, manifest.to_string())?;

    let built = Program::new("cargo")
        .args(["build", "--workspace", "--bin", "kontiki", "--target-dir"])
        .args([target])
        .current_dir(source.path())
        .succeeds()?;
    ensure!(built, "the release {COMMIT} does not build");
    Ok(target.join("debug/kontiki"))
}

/// Unpacks the release's files into a temporary directory.
fn unpack(root: &Path, target: &Path) -> Result<TempDir> {
    fs::create_dir_all(target)?;
    let (source, archive) = (TempDir::new_in(target)?, NamedTempFile::new_in(target)?);
    Program::new("git")
        .args(["archive", "--format=tar", "--output"])
        .args([archive.path()])
        .args([COMMIT])
        .current_dir(root)
        .output()
        .with_context(|| format!("commit {COMMIT} not found; use a clone with full history"))?;
    Program::new("tar")
        .args(["--extract", "--file"])
        .args([archive.path()])
        .current_dir(source.path())
        .output()?;
    Ok(source)
}
