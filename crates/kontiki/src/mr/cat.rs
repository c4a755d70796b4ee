//! `kontiki mr cat`: prints a job's output files as one text.

use std::io::{self, BufWriter, Write, stdout};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;
use kontiki_mapreduce::output::results::{copy, outputs};
use kontiki_mapreduce::storage::objects::is_url;

use super::data::ignore_broken_pipe;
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
    for dir in &args.output {
        let display = dir.display();
        for output in list_outputs(dir)? {
            let mut error = None;
            let result = copy(&output, &mut ErrorRecorder { out: &mut out, error: &mut error });
            match error {
                Some(error) => {
                    return ignore_broken_pipe(Err(error)).context("cannot write to stdout");
                }
                None => result.with_context(|| format!("cannot read the output in {display}"))?,
            }
        }
    }
    ignore_broken_pipe(out.flush()).context("cannot write to stdout")
}

/// Returns the files of a complete output, in order.
pub(super) fn list_outputs(dir: &Path) -> Result<Vec<Vec<u8>>> {
    let display = dir.display();
    if !is_url(dir.as_os_str().as_bytes()) && output_lock::is_incomplete(dir) {
        bail!("{display} is not complete: its job is still running, or was killed");
    }
    let files = outputs(dir).with_context(|| format!("cannot read the directory {display}"))?;
    if files.is_empty() {
        bail!("there is no output of a job in {display}");
    }
    Ok(files)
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
