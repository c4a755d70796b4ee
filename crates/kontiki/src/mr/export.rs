//! A job's output as one file or stream.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write, stdout};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use kontiki_mapreduce::driver::takeover::check_not_input;
use kontiki_mapreduce::output::results::copy;
use kontiki_mapreduce::storage::scratch::ScratchDir;
use kontiki_mapreduce::table::export_csv;
use kontiki_platform::names::FileName;

use super::data::ignore_broken_pipe;

const BUFFER_BYTES: usize = 256 * 1024;

/// The options for a single output file.
#[derive(Args, Debug)]
pub(super) struct ExportArgs {
    /// Write the result to this file, or to stdout with `-`. A table becomes CSV with a header, in
    /// natural order, in which no cell is a spreadsheet formula.
    #[arg(long, value_name = "FILE")]
    pub(super) output_file: Option<PathBuf>,
    /// Start that CSV with a byte-order mark, by which Excel recognizes UTF-8.
    #[arg(long)]
    pub(super) bom: bool,
}

impl ExportArgs {
    /// Returns the file to write, or `None` for stdout.
    pub(super) fn file(&self) -> Option<&Path> {
        self.output_file.as_deref().filter(|path| *path != Path::new("-"))
    }

    /// Checks that the file's directory exists, before a job runs.
    pub(super) fn check(&self) -> Result<()> {
        if let Some(path) = self.file() {
            ensure!(
                directory_of(path).is_dir(),
                "the directory of {} does not exist",
                path.escaped()
            );
            ensure!(!path.is_dir(), "--output-file {} is a directory", path.escaped());
        }
        Ok(())
    }

    /// Writes the output files `parts`: as CSV with a header if `is_table`, and otherwise unchanged.
    pub(super) fn write(&self, parts: &[Vec<u8>], is_table: bool) -> Result<()> {
        let replaced = Vec::from_iter(self.file().map(Path::to_owned));
        check_not_input(&replaced, &mut parts.iter().map(Vec::as_slice))?;
        let write_to = |out: &mut dyn Write| -> io::Result<()> {
            let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
            if is_table {
                out.write_all(if self.bom { "\u{feff}".as_bytes() } else { b"" })?;
                export_csv(parts, ScratchDir::create(&std::env::temp_dir())?.path(), &mut out)?;
            } else {
                parts.iter().try_for_each(|part| copy(part, &mut out))?;
            }
            out.flush()
        };
        match self.file() {
            None => ignore_broken_pipe(write_to(&mut stdout().lock()))
                .context("cannot print the output"),
            Some(path) => replace_file(path, write_to)
                .with_context(|| format!("cannot write {}", path.escaped())),
        }
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Writes a file that appears atomically. A device, pipe or symlink is written through instead.
fn replace_file(
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let existing = fs::symlink_metadata(path).ok();
    if existing.as_ref().is_some_and(|metadata| !metadata.is_file()) {
        return write(&mut File::create(path)?);
    }
    let mode = existing.map_or(0o666, |file| file.permissions().mode());
    let scratch = ScratchDir::create(directory_of(path))?;
    let staged = scratch.path().join("file");
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&staged)?;
    write(&mut file)?;
    file.sync_all()?;
    fs::rename(staged, path)?;
    File::open(directory_of(path))?.sync_all()
}
