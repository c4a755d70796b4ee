//! `kontiki mr cat`: prints a job's output files as one text.

use std::io::{self, BufWriter, Write, stdout};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;
use kontiki_mapreduce::output::results::{copy, outputs};
use kontiki_mapreduce::storage::objects::is_url;

use super::data::unless_closed;
use super::output_lock;

#[derive(Args, Debug)]
#[command(after_help = "Example:\n  kontiki mr cat counts")]
pub(super) struct CatArgs {
    /// The --output of a finished job.
    #[arg(required = true, value_name = "DIR")]
    output: Vec<PathBuf>,
}

pub(super) fn run(args: &CatArgs) -> Result<()> {
    let mut out = BufWriter::with_capacity(256 * 1024, stdout().lock());
    for folder in &args.output {
        let shown = folder.display();
        for output in in_order(folder)? {
            let mut error = None;
            let written = copy(&output, &mut ErrorRecorder { out: &mut out, error: &mut error });
            match error {
                Some(error) => return unless_closed(Err(error)).context("cannot write to stdout"),
                None => written.with_context(|| format!("cannot read the output in {shown}"))?,
            }
        }
    }
    unless_closed(out.flush()).context("cannot write to stdout")
}

/// Returns the files of a complete output, in order.
pub(super) fn in_order(folder: &Path) -> Result<Vec<Vec<u8>>> {
    let shown = folder.display();
    if !is_url(folder.as_os_str().as_bytes()) && output_lock::is_incomplete(folder) {
        bail!("{shown} is not complete: its job is still running, or was killed");
    }
    let found = outputs(folder).with_context(|| format!("cannot read the directory {shown}"))?;
    if found.is_empty() {
        bail!("there is no output of a job in {shown}");
    }
    Ok(found)
}

/// A writer that records its errors, to distinguish them from read errors.
struct ErrorRecorder<'a, W> {
    out: W,
    error: &'a mut Option<io::Error>,
}

impl<W: Write> Write for ErrorRecorder<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).map_err(|error| {
            let kind = error.kind();
            if kind != io::ErrorKind::Interrupted {
                *self.error = Some(error);
            }
            kind.into()
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
