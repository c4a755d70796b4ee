//! The Debian package, built with Debian's own tools from the same files as the tarball.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::build::Build;
use super::staging::{copy, stage, write};
use kontiki_testkit::program::{Program, is_installed};

/// Builds the package. Returns `None` on a machine without the tools.
pub(super) fn package(build: &Build<'_>) -> Result<Option<PathBuf>> {
    if !is_installed("dpkg-deb") || !is_installed("dpkg-shlibdeps") {
        return Ok(None);
    }
    let (tree, dist) = (build.scratch.join("debian/kontiki"), build.root.join("dist"));
    stage(build, &tree.join("usr"), "share/zsh/vendor-completions")?;
    copy(&dist.join("kontiki.toml"), &tree.join("etc/kontiki/kontiki.toml"))?;
    let unit = fs::read_to_string(dist.join("kontiki.service"))?;
    // Drop the instructions for installing by hand.
    let unit = unit.split_once("\n\n").map_or(&*unit, |(_, sections)| sections);
    write(
        &tree.join("usr/lib/systemd/system/kontiki.service"),
        &unit.replace("/usr/local/bin", "/usr/bin"),
    )?;
    follow_policy(build, &tree)?;

    copy(&dist.join("debian"), &tree.join("DEBIAN"))?;
    let architecture = Program::new("dpkg").args(["--print-architecture"]).output()?;
    let size =
        Program::new("du").args(["-sk", "--apparent-size", "."]).current_dir(&tree).output()?;
    let fields = [
        ("@VERSION@", build.version.as_str()),
        ("@ARCHITECTURE@", architecture.trim()),
        ("@SIZE@", size.split_whitespace().next().unwrap_or_default()),
        ("@LIBRARIES@", &libraries(build)?),
    ];
    let control = fs::read_to_string(dist.join("debian/control"))?;
    let control = fields.iter().fold(control, |text, (name, value)| text.replace(name, value));
    write(&tree.join("DEBIAN/control"), &control)?;

    let file = build.output.join(format!("kontiki_{}_{}.deb", build.version, architecture.trim()));
    Program::new("chmod").args(["-R", "u=rwX,go=rX"]).args([&tree]).output()?;
    Program::new("chmod").args(["0640"]).args([tree.join("etc/kontiki/kontiki.toml")]).output()?;
    let options = ["--root-owner-group", "-Zgzip", "-z6", "--build"];
    Program::new("dpkg-deb").args(options).args([&tree, &file]).output()?;
    Ok(Some(file))
}

/// Strips the binary, and names and compresses the documentation as Debian's policy requires.
fn follow_policy(build: &Build<'_>, tree: &Path) -> Result<()> {
    Program::new("strip")
        .args(["--remove-section=.comment"])
        .args([tree.join("usr/bin/kontiki")])
        .output()?;
    let docs = tree.join("usr/share/doc/kontiki");
    let licence = fs::read_to_string(build.root.join("LICENSE-MIT"))?;
    let copyright = format!(
        "Kontiki is available under the Apache License 2.0, in \
         /usr/share/common-licenses/Apache-2.0,\nor under the following license. \
         docs/dependencies.md lists the licenses of its libraries.\n\n{licence}"
    );
    write(&docs.join("copyright"), &copyright)?;
    ["LICENSE-MIT", "LICENSE-APACHE"]
        .iter()
        .try_for_each(|name| fs::remove_file(docs.join(name)))?;
    copy(&docs.join("CHANGELOG.md"), &docs.join("changelog"))?;
    let compressed = [tree.join("usr/share/man"), docs.join("changelog")];
    Program::new("gzip").args(["-9", "--no-name", "--recursive"]).args(compressed).output()?;
    Ok(())
}

/// Returns the packages of the shared libraries that the binary needs, with their versions.
fn libraries(build: &Build<'_>) -> Result<String> {
    // The tool insists on a source package's control file.
    write(&build.scratch.join("debian/control"), "Source: kontiki\n")?;
    let tool = Program::new("dpkg-shlibdeps").args(["-O", "debian/kontiki/usr/bin/kontiki"]);
    let output = tool.current_dir(&build.scratch).output()?;
    let libraries = output.lines().find_map(|line| line.strip_prefix("shlibs:Depends="));
    Ok(libraries.context("dpkg-shlibdeps names no libraries")?.to_owned())
}
