//! The files of `--input`.
//!
//! Unlike a job's input, a directory includes names that start with an underscore, as those of
//! many photos do. Only the metadata of job outputs and the run's own files are left out silently.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use kontiki_mapreduce::input::{expand, list_names, path_of};
use kontiki_mapreduce::output::descriptor::{Inherited, explain_empty};
use kontiki_mapreduce::output::names::SUCCESS_FILE as SUCCESS;
use kontiki_mapreduce::output::upstream;
use kontiki_mapreduce::storage::objects::{ObjectUrl, is_url};
use kontiki_mapreduce::storage::store::is_store;
use kontiki_mapreduce::streaming::each::ITEMS_FILE;
use kontiki_platform::names::FileName;

/// A lister of input files.
pub(super) struct FileLister {
    /// The run's canonical directories, if they exist.
    output: Option<PathBuf>,
    logs: Option<PathBuf>,
    /// The entries of directories that were left out for their leading dot.
    hidden: Vec<PathBuf>,
}

impl FileLister {
    pub(super) fn new(output: Option<&Path>, logs: Option<&Path>) -> Self {
        let [output, logs] = [output, logs].map(|dir| dir?.canonicalize().ok());
        Self { output, logs, hidden: Vec::new() }
    }

    /// Lists the files of `inputs` in order, and warns about hidden ones and incomplete outputs.
    pub(super) fn list(mut self, inputs: &[&[u8]]) -> Result<(Vec<Vec<u8>>, Inherited)> {
        let mut names = Vec::new();
        for input in inputs {
            ensure!(!is_store(input), "the keys of a store are not files");
            let mut found = if is_url(input) { self.objects(input)? } else { self.files(input)? };
            if found.is_empty() && !self.is_own_directory(path_of(input)) {
                // This explains what is wrong with the input.
                found = list_names(&[input])?;
            }
            names.extend(found);
        }
        let outputs = job_outputs(&names);
        let is_in_output = |path: &Path| path.parent().is_some_and(|dir| outputs.contains(dir));
        let is_metadata = |path: &Path| starts_with(path, b'_') && is_in_output(path);
        names.retain(|name| !path_of(name).ancestors().any(is_metadata));
        self.remove_own_files(&mut names);
        let inherited = self.check_upstream(inputs, &mut names)?;
        if names.is_empty() {
            let dirs = inputs.iter().map(|input| path_of(input));
            for dir in dirs.filter(|dir| !self.is_own_directory(dir)) {
                if let Some(cause) = explain_empty(dir) {
                    bail!("cannot read {}: {cause}", dir.escaped());
                }
            }
        }
        ensure!(
            !names.is_empty(),
            "the input has no files other than this run's output and job metadata"
        );
        self.hidden.retain(|path| !is_in_output(path));
        if let Some(first) = self.hidden.first() {
            eprintln!(
                "warning: hidden files are left out ({}, such as {})\nhint: name them in --input to include them",
                self.hidden.len(),
                first.escaped()
            );
        }
        Ok((names, inherited))
    }

    /// Runs [`upstream::check`], and prints its warnings.
    pub(super) fn check_upstream(
        &self,
        inputs: &[&[u8]],
        names: &mut Vec<Vec<u8>>,
    ) -> Result<Inherited> {
        let own = self.output.clone().unwrap_or_default();
        let (warnings, inherited) = upstream::check(inputs, &own, names, |name| name)?;
        for warning in warnings {
            eprintln!("warning: {warning}");
        }
        Ok(inherited)
    }

    fn objects(&mut self, url: &[u8]) -> Result<Vec<Vec<u8>>> {
        let is_pattern = url.iter().any(|byte| b"*?[".contains(byte));
        if is_pattern || !url.ends_with(b"/") && ObjectUrl::parse(url)?.length()?.is_some() {
            return Ok(list_names(&[url])?);
        }
        let mut names = Vec::new();
        for (name, _) in ObjectUrl::parse(url)?.list()? {
            let key = path_of(&name).strip_prefix(path_of(url)).unwrap_or(path_of(&name));
            if key.ancestors().any(|path| starts_with(path, b'.')) {
                self.hidden.push(path_of(&name).to_owned());
            } else {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn files(&mut self, input: &[u8]) -> Result<Vec<Vec<u8>>> {
        let context = |path: &Path| format!("cannot read {}", path.escaped());
        let roots = match fs::symlink_metadata(path_of(input)) {
            Ok(_) => vec![input.to_vec()],
            Err(_) => expand(input).with_context(|| context(path_of(input)))?,
        };
        let mut pending: Vec<PathBuf> =
            roots.iter().rev().map(|root| path_of(root).into()).collect();
        let mut names = Vec::new();
        while let Some(path) = pending.pop() {
            let metadata = match fs::metadata(&path) {
                // A dangling symbolic link.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                metadata => metadata.with_context(|| context(&path))?,
            };
            if metadata.is_file() {
                names.push(path.into_os_string().into_vec());
            } else if metadata.is_dir() && !self.is_own_directory(&path) {
                let mut children: Vec<PathBuf> = fs::read_dir(&path)
                    .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect())
                    .with_context(|| context(&path))?;
                children.sort_unstable();
                self.hidden.extend(children.extract_if(.., |child| starts_with(child, b'.')));
                pending.extend(children.into_iter().rev());
            }
        }
        Ok(names)
    }

    fn is_own_directory(&self, dir: &Path) -> bool {
        self.output.is_some() && dir.canonicalize().ok() == self.output
    }

    /// Removes the run's outputs and logs, which a pattern may match directly.
    fn remove_own_files(&self, names: &mut Vec<Vec<u8>>) {
        // Names are grouped by directory, so one cached entry is enough.
        let (mut dir, mut canonical) = (PathBuf::new(), PathBuf::new());
        names.retain(|name| {
            let path = Path::new(".").join(path_of(name.strip_prefix(b"file://").unwrap_or(name)));
            if let Some(parent) = path.parent().filter(|parent| *parent != dir) {
                (dir, canonical) = (parent.to_owned(), parent.canonicalize().unwrap_or_default());
            }
            let is_log = self.logs.as_ref() == Some(&canonical)
                && path
                    .extension()
                    .is_some_and(|extension| extension == "txt" || extension == "out")
                && path
                    .file_stem()
                    .is_some_and(|stem| stem.as_bytes().iter().all(u8::is_ascii_digit));
            !is_log && self.output.as_ref().is_none_or(|output| !canonical.starts_with(output))
        });
    }
}

fn starts_with(path: &Path, byte: u8) -> bool {
    path.file_name().is_some_and(|name| name.as_bytes().first() == Some(&byte))
}

/// Returns the directories among `names` that hold a job's output.
fn job_outputs(names: &[Vec<u8>]) -> BTreeSet<PathBuf> {
    let output = |path: &Path| {
        let name = path.file_name()?.to_str()?;
        let is_marker = name.starts_with("mr-out-") || [SUCCESS, ITEMS_FILE].contains(&name);
        path.parent().filter(|_| is_marker).map(Path::to_owned)
    };
    names.iter().filter_map(|name| output(path_of(name))).collect()
}
