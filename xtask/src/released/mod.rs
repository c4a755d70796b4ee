//! Builds of past releases from git history, the starting points of the upgrade tests.

mod source_compatibility;
mod type_growth;

use anyhow::{Context, Result, bail, ensure};
use std::path::{Path, PathBuf};
use std::{env, fs};
use toml::Table;

use kontiki_testkit::program::Program;

/// The libraries whose released programs must keep compiling.
const PUBLIC_CRATES: [&str; 4] = ["raft", "wal", "client", "mapreduce"];

/// A released commit.
struct Release {
    commit: &'static str,
    /// The name of its binary in `released/`.
    binary: &'static str,
    /// The version assigned to its packages, so that builds sharing a target directory do not
    /// collide. Only needed before 0.4.0, when all releases had the version 0.1.0.
    version: Option<&'static str>,
    /// Patches the unpacked sources to reuse the current compiled dependencies.
    adapt: fn(&Path) -> Result<()>,
}

const RELEASES: [Release; 6] = [
    Release { commit: "ea28346", binary: "kontiki", version: Some("0.0.0"), adapt: adapt_ea28346 },
    Release {
        commit: "3559ac7",
        binary: "kontiki-3559ac7",
        version: Some("0.0.1"),
        adapt: |_| Ok(()),
    },
    Release {
        commit: "97f334e2",
        binary: "kontiki-97f334e2",
        version: Some("0.0.2"),
        adapt: |_| Ok(()),
    },
    Release { commit: "611dd214", binary: "kontiki-611dd214", version: None, adapt: |_| Ok(()) },
    Release { commit: "be10e32a", binary: "kontiki-be10e32a", version: None, adapt: |_| Ok(()) },
    Release { commit: "650845d6", binary: "kontiki-650845d6", version: None, adapt: |_| Ok(()) },
];

/// Runs `cargo xtask released`: builds each missing release into `released/` in the target
/// directory, and type-checks the newest release's programs against the current crates.
pub fn build(root: &Path, arguments: &[String]) -> Result<bool> {
    let target = crate::target_directory(root);
    let newest = RELEASES[RELEASES.len() - 1].commit;
    let releases = match arguments {
        [] => &RELEASES[..],
        [flag] if flag == "--newest" => &RELEASES[RELEASES.len() - 1..],
        [flag] if flag == "--check" => &[],
        [flag, commit @ ..] if flag == "--types" && commit.len() <= 1 => {
            return type_growth::check(
                root,
                &target,
                commit.first().map_or(newest, String::as_str),
            );
        }
        _ => bail!("unknown arguments {arguments:?}\nhint: give --newest, --check or --types"),
    };
    for release in releases {
        let binary = target.join("released").join(release.binary);
        if !binary.exists() {
            let cached = cache_directory(&target).join(release.commit);
            if !cached.exists() {
                let compiled = compile(root, &target, release)?;
                copy_atomically(&compiled, &cached)?;
                // It has the path of the current binary, which Cargo restores when it next runs.
                fs::remove_file(compiled)?;
            }
            copy_atomically(&cached, &binary)?;
        }
        println!("{}", binary.display());
    }
    source_compatibility::check(root, &target, newest)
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
    let partial = to.with_extension(format!("partial-{}", std::process::id()));
    to.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| fs::copy(from, &partial))
        .and_then(|_| fs::rename(&partial, to))
        .with_context(|| format!("cannot write {}", to.display()))
}

/// Builds a release, and returns the path of its binary.
fn compile(root: &Path, target: &Path, release: &Release) -> Result<PathBuf> {
    let source = source(root, target, release)?;
    let built = Program::new("cargo")
        .args(["build", "--workspace", "--bin", "kontiki", "--target-dir"])
        .args([target])
        .current_dir(&source)
        .succeeds()?;
    ensure!(built, "the release {} does not build", release.commit);
    fs::remove_dir_all(&source)?;
    Ok(target.join("debug/kontiki"))
}

/// Unpacks the files of a commit, and returns their directory.
fn unpack(root: &Path, target: &Path, commit: &str) -> Result<PathBuf> {
    let source = target.join("released/source");
    if source.exists() {
        fs::remove_dir_all(&source)?;
    }
    fs::create_dir_all(&source)?;
    let archive = target.join("released/source.tar");
    Program::new("git")
        .args(["archive", "--output"])
        .args([&archive])
        .args([commit])
        .current_dir(root)
        .output()
        .with_context(|| format!("commit {commit} not found; use a clone with full history"))?;
    Program::new("tar")
        .args(["--extract", "--file"])
        .args([&archive])
        .current_dir(&source)
        .output()?;
    fs::remove_file(&archive)?;
    Ok(source)
}

/// Unpacks the files of a release, and changes the manifests so that its build shares the target
/// directory and the compiled dependencies of `cargo test --workspace`.
fn source(root: &Path, target: &Path, release: &Release) -> Result<PathBuf> {
    let Release { commit, version, .. } = *release;
    let source = unpack(root, target, commit)?;
    (release.adapt)(&source)?;
    if let Some(version) = version {
        for file in ["Cargo.toml", "Cargo.lock"] {
            edit(&source.join(file), |text| set_own_version(text, version))?;
        }
    }

    let current: Table = fs::read_to_string(root.join("Cargo.toml"))?.parse()?;
    let profile = current.get("profile").and_then(|profiles| profiles.get("dev"));
    let profile = profile.context("Cargo.toml has no dev profile")?.clone();
    let path = source.join("Cargo.toml");
    let mut manifest: Table = fs::read_to_string(&path)?.parse()?;
    manifest.insert("profile".to_owned(), Table::from_iter([("dev".to_owned(), profile)]).into());
    fs::write(path, manifest.to_string())?;
    Ok(source)
}

fn adapt_ea28346(source: &Path) -> Result<()> {
    // This release's MapReduce reads `file://` through a dependency feature that would force a
    // rebuild of everything else. The upgrade tests cover only the store, so drop the feature.
    edit(&source.join("Cargo.toml"), |text| {
        text.replace(", features = [\"fs\"] }\nreqwest", " }\nreqwest")
    })?;
    edit(&source.join("crates/mapreduce/src/objects/mod.rs"), |text| {
        let retained = text.lines().filter(|line| !line.contains("LocalFileSystem"));
        retained.flat_map(|line| [line, "\n"]).collect()
    })?;
    // Match a feature that the current tests enable in a shared build dependency.
    edit(&source.join("crates/net/Cargo.toml"), |text| {
        text.replace("[build-dependencies]\n", "[build-dependencies]\nindexmap = \"2\"\n")
    })
}

fn edit(path: &Path, change: impl Fn(&str) -> String) -> Result<()> {
    let text = fs::read_to_string(path).with_context(|| path.display().to_string())?;
    Ok(fs::write(path, change(&text))?)
}

/// Sets the version of the project's own packages in a manifest or lock file.
fn set_own_version(text: &str, version: &str) -> String {
    let mut is_own = false;
    let lines = text.lines().map(|line| {
        let names_own = ["kontiki", "xtask"].iter().any(|name| {
            line.starts_with(&format!("name = \"{name}")) || line.starts_with(&format!("{name}-"))
        });
        is_own =
            names_own || line == "[workspace.package]" || is_own && line.starts_with("version");
        match is_own {
            true => line.replace("version = \"0.1.0\"", &format!("version = \"{version}\"")),
            false => line.to_owned(),
        }
    });
    lines.collect::<Vec<_>>().join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::set_own_version;

    #[test]
    fn renumbers_only_own_packages() {
        let manifest = "[workspace.package]\nversion = \"0.1.0\"\n\n[workspace.dependencies]\n\
                        kontiki-kv = { path = \"crates/kv\", version = \"0.1.0\" }\n\
                        other = \"0.1.0\"\n";
        let lock = "[[package]]\nname = \"kontiki-kv\"\nversion = \"0.1.0\"\n\n[[package]]\n\
                    name = \"other\"\nversion = \"0.1.0\"\n";
        assert_eq!(set_own_version(manifest, "0.0.0").matches("0.0.0").count(), 2);
        assert_eq!(set_own_version(lock, "0.0.0").matches("0.0.0").count(), 1);
        assert!(
            set_own_version(lock, "0.0.0").ends_with("name = \"other\"\nversion = \"0.1.0\"\n")
        );
    }
}
