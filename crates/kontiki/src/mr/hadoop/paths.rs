//! Hadoop path resolution.
//!
//! HDFS paths map into the directory that `KONTIKI_HDFS` names, and cannot escape it.

use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_mapreduce::input::expand;
use kontiki_platform::names::FileName;

/// The environment variable that names the HDFS root.
const ROOT_VARIABLE: &str = "KONTIKI_HDFS";

/// A resolver for Hadoop paths.
pub(super) struct Paths {
    /// The HDFS root directory, if configured.
    hdfs: Option<PathBuf>,
    /// Whether paths without a scheme refer to HDFS.
    default_is_hdfs: bool,
    user: String,
}

/// A resolved local path, with its display form.
#[derive(Debug, Clone)]
pub(super) struct ResolvedPath {
    pub(super) path: PathBuf,
    /// The Hadoop-style path, for messages and for programs that parse the output of `fs`.
    pub(super) display: String,
}

/// A parsed path.
struct ParsedPath {
    /// `hdfs://HOST`, `file://`, or empty.
    scheme: String,
    /// The root of the path's file system.
    root: PathBuf,
    /// The base directory for relative paths.
    home: PathBuf,
    is_relative: bool,
    path: PathBuf,
}

impl Paths {
    /// Creates a resolver from the environment. Without `KONTIKI_HDFS`, paths without a scheme are
    /// local, as in an unconfigured Hadoop.
    pub(super) fn from_env() -> Result<Self> {
        let hdfs = match std::env::var_os(ROOT_VARIABLE).filter(|dir| !dir.is_empty()) {
            None => None,
            Some(dir) => {
                let (name, word) = (dir.escaped(), dir.quoted());
                let canonical = fs::canonicalize(&dir).with_context(|| {
                    format!(
                        "{ROOT_VARIABLE} is not a directory: {name}\n\
                             hint: create it with `mkdir -p {word}`"
                    )
                });
                Some(canonical?)
            }
        };
        let names = ["HADOOP_USER_NAME", "LOGNAME", "USER"];
        let user = names.iter().find_map(|name| std::env::var(name).ok());
        let user = user.filter(|user| !user.is_empty() && !user.contains('/') && user != "..");
        let plain_is_hdfs = hdfs.is_some();
        Ok(Self {
            hdfs,
            default_is_hdfs: plain_is_hdfs,
            user: user.unwrap_or_else(|| "root".to_owned()),
        })
    }

    /// Treats paths without a scheme as local, regardless of the environment.
    pub(super) fn prefer_local(&mut self) {
        self.default_is_hdfs = false;
    }

    fn parse(&self, text: &str) -> Result<ParsedPath> {
        let (scheme, rest) = match text.split_once(':') {
            Some((scheme @ ("hdfs" | "file" | "viewfs"), rest)) => (scheme, rest),
            Some((scheme, rest)) if rest.starts_with("//") => {
                bail!("{text}: {scheme}:// is not supported here, only hdfs:// and file://")
            }
            _ => ("", text),
        };
        let (host, path) = match rest.strip_prefix("//") {
            Some(rest) if !scheme.is_empty() => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            _ => ("", rest),
        };
        let is_hdfs = if scheme.is_empty() { self.default_is_hdfs } else { scheme != "file" };
        let is_relative = !path.starts_with('/') && scheme.is_empty();
        let scheme = match scheme {
            "" => String::new(),
            scheme => format!("{scheme}://{host}"),
        };
        if !is_hdfs {
            let home = std::env::current_dir().context("cannot get the current directory")?;
            let path = home.join(path);
            return Ok(ParsedPath { scheme, root: "/".into(), home, is_relative, path });
        }
        let Some(root) = self.hdfs.clone() else {
            bail!(
                "{text} is an HDFS path, but {ROOT_VARIABLE} is not set\nhint: set it to the \
                 directory that holds HDFS paths: export {ROOT_VARIABLE}=$HOME/hdfs"
            );
        };
        let home = root.join("user").join(&self.user);
        let mut names: Vec<&str> = if is_relative { vec!["user", &self.user] } else { Vec::new() };
        for name in path.split('/').filter(|name| !["", "."].contains(name)) {
            if name != ".." {
                names.push(name);
            } else if names.pop().is_none() {
                bail!("{text} leads out of HDFS");
            }
        }
        let path = names.into_iter().fold(root.clone(), |path, name| path.join(name));
        Ok(ParsedPath { scheme, root, home, is_relative, path })
    }

    /// Resolves a path, which need not exist.
    pub(super) fn resolve(&self, text: &str) -> Result<ResolvedPath> {
        let parsed = self.parse(text)?;
        check_contained(&parsed.root, &parsed.path, text)?;
        Ok(ResolvedPath { path: parsed.path, display: text.to_owned() })
    }

    /// Returns the existing paths that a path or glob pattern matches, in byte order.
    pub(super) fn glob(&self, text: &str) -> Result<Vec<ResolvedPath>> {
        let mut matched = Vec::new();
        for text in expand_braces(text) {
            let parsed = self.parse(&text)?;
            let exists = fs::symlink_metadata(&parsed.path).is_ok();
            if exists || !text.contains(['*', '?', '[']) {
                if !exists {
                    bail!("`{text}': No such file or directory");
                }
                matched.push(self.resolve(&text)?);
                continue;
            }
            let rest = parsed.path.strip_prefix(&parsed.root).unwrap_or(&parsed.path);
            let pattern = escape_glob(&parsed.root).join(rest);
            let found = expand(pattern.as_os_str().as_bytes())
                .with_context(|| format!("`{text}': cannot expand the pattern"))?;
            if found.is_empty() {
                bail!("`{text}': No such file or directory");
            }
            for path in found {
                let path = PathBuf::from(OsString::from_vec(path));
                let display = parsed.display_path(&path);
                check_contained(&parsed.root, &path, &display)?;
                matched.push(ResolvedPath { path, display });
            }
        }
        Ok(matched)
    }

    /// Returns whether the path is the HDFS root or the local root.
    pub(super) fn is_root(&self, path: &Path) -> bool {
        path.parent().is_none() || self.hdfs.as_deref() == Some(path)
    }

    /// Checks that a file under the HDFS root is not a symlink that escapes it.
    pub(super) fn check(&self, file: &Path) -> Result<()> {
        match &self.hdfs {
            Some(root) if file.starts_with(root) => {
                check_contained(root, file, &file.display().to_string())
            }
            _ => Ok(()),
        }
    }
}

impl ParsedPath {
    fn display_path(&self, path: &Path) -> String {
        let relative_to = |dir: &Path| path.strip_prefix(dir).ok().map(Path::display);
        match relative_to(&self.home).filter(|_| self.is_relative) {
            Some(rest) => rest.to_string(),
            None => match relative_to(&self.root) {
                Some(rest) => format!("{}/{rest}", self.scheme),
                None => path.display().to_string(),
            },
        }
    }
}

/// Checks that no symlink in `path` escapes `root`. The path's last components need not exist.
fn check_contained(root: &Path, path: &Path, display: &str) -> Result<()> {
    let mut ancestors = path.ancestors();
    let exists = |path: &&Path| match fs::symlink_metadata(path) {
        Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        Ok(_) => true,
    };
    let Some(existing) = ancestors.find(exists) else { return Ok(()) };
    let target =
        fs::canonicalize(existing).with_context(|| format!("`{display}': dangling symlink"))?;
    if !target.starts_with(root) {
        bail!("`{display}': a link that leads out of HDFS");
    }
    Ok(())
}

/// Escapes a path for use in a glob pattern.
fn escape_glob(path: &Path) -> PathBuf {
    let mut pattern = Vec::new();
    for byte in path.as_os_str().as_bytes() {
        match byte {
            b'*' | b'?' | b'[' => pattern.extend([b'[', *byte, b']']),
            b'\\' => pattern.extend(b"\\\\"),
            _ => pattern.push(*byte),
        }
    }
    OsString::from_vec(pattern).into()
}

/// Splits a comma-separated list. Commas inside braces belong to a pattern.
pub(super) fn split_list(text: &str) -> Vec<&str> {
    let mut depth = 0_u32;
    let parts = text.split(|character| {
        match character {
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        character == ',' && depth == 0
    });
    parts.filter(|part| !part.is_empty()).collect()
}

/// Expands braces: `a{b,c}` becomes `ab` and `ac`.
fn expand_braces(text: &str) -> Vec<String> {
    let parts = || {
        let open = text.find('{')?;
        let mut depth = 0;
        let close = text.get(open..)?.find(|character| {
            depth += i32::from(character == '{') - i32::from(character == '}');
            depth == 0
        })?;
        Some((text.get(..open)?, text.get(open + 1..open + close)?, text.get(open + close + 1..)?))
    };
    let Some((before, inner, after)) = parts() else { return vec![text.to_owned()] };
    let expansions = split_list(inner)
        .into_iter()
        .flat_map(|choice| expand_braces(&format!("{before}{choice}{after}")));
    expansions.collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn paths(root: &Path) -> Paths {
        Paths { hdfs: Some(root.to_owned()), default_is_hdfs: true, user: "ann".to_owned() }
    }

    #[test]
    fn paths_cannot_escape_root() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let dir = fs::canonicalize(dir.path()).expect("a path");
        let root = dir.join("hdfs[1]");
        for subdir in ["hdfs[1]/a/b", "hdfs[1]/user/ann", "outside"] {
            fs::create_dir_all(dir.join(subdir)).expect("create dir");
        }
        fs::write(dir.join("outside/secret"), "").expect("written");
        fs::write(root.join("a/part-0"), "").expect("written");
        symlink(dir.join("outside"), root.join("a/out")).expect("linked");
        symlink(dir.join("outside/new"), root.join("a/dangling")).expect("linked");
        symlink("../a", root.join("a/in")).expect("linked");
        let paths = paths(&root);
        for (text, target) in [
            ("/a", "a"),
            ("hdfs:///a/b/../x", "a/x"),
            ("hdfs://host:8020/a", "a"),
            ("b/c", "user/ann/b/c"),
            ("../bob", "user/bob"),
            ("/a/in/b", "a/in/b"),
            ("/a/new/deep", "a/new/deep"),
        ] {
            assert_eq!(paths.resolve(text).expect(text).path, root.join(target), "{text}");
        }
        for bad in [
            "/..",
            "hdfs:///a/../../outside",
            "../../../outside",
            "/a/out",
            "/a/out/secret",
            "/a/out/new",
            "/a/dangling",
            "hdfs://..",
            "gs://bucket/x",
        ] {
            let found = paths.resolve(bad);
            assert!(found.is_err() || found.is_ok_and(|it| it.path == root), "{bad}");
        }
        assert!(paths.glob("/a/out/*").is_err() && paths.glob("/a/*").is_err());
        let all = |text: &str| -> Vec<String> {
            paths.glob(text).expect(text).into_iter().map(|found| found.display).collect()
        };
        assert_eq!(all("hdfs:///a/p*"), ["hdfs:///a/part-0"]);
        assert_eq!(all("/{a/part-0,user}"), ["/a/part-0", "/user"]);
        assert_eq!(all("/user/*"), ["/user/ann"]);
        fs::write(root.join("user/ann/x"), "").expect("written");
        assert_eq!(all("*"), ["x"]);
        let outside = dir.join("outside/secret");
        let local = format!("file://{}", outside.display());
        assert_eq!(paths.resolve(&local).expect("a file").path, outside);
        let none = Paths { hdfs: None, default_is_hdfs: false, user: "ann".to_owned() };
        assert!(none.resolve("hdfs:///a").is_err());
        assert_eq!(none.resolve("/tmp").expect("a file").path, Path::new("/tmp"));
    }

    #[test]
    fn splits_lists_and_expands_braces() {
        assert_eq!(split_list("a,{b,c}d,,e"), ["a", "{b,c}d", "e"]);
        assert_eq!(expand_braces("x{a,b{1,2}}y"), ["xay", "xb1y", "xb2y"]);
        assert_eq!(expand_braces("x{a"), ["x{a"]);
    }
}
