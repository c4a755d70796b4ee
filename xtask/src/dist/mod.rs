//! `cargo xtask dist`: builds the packages, and runs those that need no container engine.

mod build;
mod debian;
mod dependencies;
mod smoke;
mod staging;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use build::Build;
use kontiki_testkit::program::Program;
use kontiki_testkit::skip::report_skip;

/// Builds all packages into `packages/` in the target directory.
pub fn run(root: &Path, arguments: &[String]) -> Result<bool> {
    let target = crate::target_directory(root);
    let binary = match arguments {
        [] => build_binary(root, &target)?,
        [flag, binary] if flag == "--binary" => {
            fs::canonicalize(binary).with_context(|| format!("cannot find {binary}"))?
        }
        _ => bail!("unknown arguments {arguments:?}\nhint: the only flag is --binary FILE"),
    };
    let version = Program::new(&binary).args(["--version"]).output()?;
    let version =
        version.split_whitespace().nth(1).context("the binary has no version")?.to_owned();
    let (output, scratch) = (target.join("packages"), target.join("packaging"));
    for dir in [&output, &scratch] {
        if dir.exists() {
            fs::remove_dir_all(dir)?;
        }
        fs::create_dir_all(dir)?;
    }
    let build = Build { root, binary, version, output, scratch };

    smoke::run_tarball(&tarball(&build)?)?;
    match debian::package(&build)? {
        Some(package) => smoke::run_debian_package(&package)?,
        None => report_skip("no Debian package: dpkg-deb and dpkg-shlibdeps are not installed"),
    }
    chart(&build)?;
    for file in ["Dockerfile", "dist/compose.yaml"] {
        let source = root.join(file);
        fs::copy(&source, build.output.join(source.file_name().unwrap_or_default()))?;
    }
    let checksums = write_checksums(&build.output)?;
    fs::remove_dir_all(&build.scratch)?;
    print!("{}:\n{checksums}", build.output.display());
    Ok(true)
}

fn build_binary(root: &Path, target: &Path) -> Result<PathBuf> {
    let arguments = ["build", "--locked", "--profile", "dist", "--bin", "kontiki"];
    ensure!(
        Program::new("cargo").args(arguments).current_dir(root).succeeds()?,
        "the build failed"
    );
    Ok(target.join("dist/kontiki"))
}

/// Builds the tarball, which is laid out like `/usr/local`.
fn tarball(build: &Build<'_>) -> Result<PathBuf> {
    let name = format!("kontiki-{}-{}-linux", build.version, std::env::consts::ARCH);
    let prefix = build.scratch.join(&name);
    staging::stage(build, &prefix, "share/zsh/site-functions")?;
    let file = build.output.join(format!("{name}.tar.gz"));
    archive(&file, &build.scratch, &name)?;
    Ok(file)
}

/// Builds the Helm chart, which is an archive of its directory.
fn chart(build: &Build<'_>) -> Result<()> {
    let (charts, version) = (build.root.join("dist/helm"), &build.version);
    let manifest = fs::read_to_string(charts.join("kontiki/Chart.yaml"))?;
    for key in ["version", "appVersion"] {
        let line = format!("{key}: {version}");
        ensure!(manifest.lines().any(|found| found == line), "Chart.yaml lacks `{line}`");
    }
    archive(&build.output.join(format!("kontiki-{version}.tgz")), &charts, "kontiki")
}

/// Archives the directory `name` in `parent`.
fn archive(file: &Path, parent: &Path, name: &str) -> Result<()> {
    let options =
        ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mode=u=rwX,go=rX"];
    let tar = Program::new("tar").args(options).args(["-czf"]).args([file]).args([name]);
    tar.current_dir(parent).output()?;
    Ok(())
}

fn write_checksums(dir: &Path) -> Result<String> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<Result<Vec<_>>>()?;
    names.sort();
    let checksums = Program::new("sha256sum").args(names).current_dir(dir).output()?;
    fs::write(dir.join("SHA256SUMS"), &checksums)?;
    Ok(checksums)
}
