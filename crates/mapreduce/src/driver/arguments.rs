//! The command line of a program with a custom job.

use std::ffi::OsString;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::{Args, Parser, Subcommand, value_parser};
use kontiki_platform::names::FileName;

use super::Fallible;
use crate::job::spec::REDUCES_MAX;
use crate::rpc::access::{Secret, Security, Tls};

/// Run this program's MapReduce job.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    pub(super) worker: Option<WorkerCommand>,
    /// A new or empty directory, or a URL prefix.
    #[arg(required = true)]
    pub(super) output: Option<PathBuf>,
    /// Files, directories, glob patterns and URLs.
    #[arg(required = true)]
    pub(super) input: Vec<OsString>,
    /// Replace the complete output of an earlier job.
    #[arg(long)]
    pub(super) overwrite: bool,
    /// Read an input that is known to be partial or stale, such as an output of `mr each` with failed
    /// items.
    #[arg(long)]
    pub(super) allow_partial: bool,
    /// Number of reduce tasks and output files.
    #[arg(long, default_value_t = 4, value_name = "N", value_parser = value_parser!(u32).range(..=i64::from(REDUCES_MAX)))]
    pub(super) reduces: u32,
    /// Run on this many worker processes instead of threads.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=1024))]
    pub(super) processes: Option<u32>,
    /// Submit the job to this coordinator, whose workers run this program.
    #[arg(long, value_name = "URL", conflicts_with = "processes")]
    pub(super) coordinator: Option<String>,
    /// Version of the job, which must be the same on the driver and its workers [default: a
    /// checksum of this executable].
    #[arg(long, global = true, value_name = "TEXT")]
    pub(super) job_version: Option<String>,
    #[command(flatten)]
    pub(super) access: AccessArguments,
}

#[derive(Subcommand)]
pub(super) enum WorkerCommand {
    /// Run as a worker of a coordinator (`kontiki mr coordinator`).
    Worker(WorkerArguments),
}

#[derive(Args)]
pub(super) struct WorkerArguments {
    /// The coordinator's URL.
    pub(super) url: String,
    /// Directory for map output.
    pub(super) dir: PathBuf,
    /// Listen address for serving map output to other workers [default: a free port on loopback or,
    /// with a secret, on the interface that leads to the coordinator].
    #[arg(long, value_name = "IP:PORT")]
    pub(super) listen: Option<SocketAddr>,
    /// Address at which other workers reach this one [default: the listen address].
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) advertise: Option<String>,
    /// Number of concurrent tasks.
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(super) slots: u32,
    /// Exit if the coordinator is unreachable for this long [default: never].
    #[arg(long, value_name = "SECONDS")]
    pub(super) give_up: Option<u64>,
    #[command(flatten)]
    pub(super) access: AccessArguments,
}

#[derive(Args)]
pub(super) struct AccessArguments {
    /// File whose first line is the secret shared by the coordinator and its workers.
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// File whose first line is the password for submitting jobs.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Certificate of the trusted CA (PEM). Enables TLS.
    #[arg(long, value_name = "FILE")]
    tls_authority: Option<PathBuf>,
    /// This process's certificate chain (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["tls_key", "tls_authority"])]
    tls_certificate: Option<PathBuf>,
    /// Private key for the certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    tls_key: Option<PathBuf>,
}

impl AccessArguments {
    pub(super) fn security(&self) -> Fallible<Security> {
        let identity = self.tls_certificate.as_deref().zip(self.tls_key.as_deref());
        let tls = |authority| Tls::from_files(identity, Some(authority));
        Ok(Security {
            secret: self.secret_file.as_deref().map(read_secret).transpose()?,
            password: self.password_file.as_deref().map(read_secret).transpose()?,
            tls: self.tls_authority.as_deref().map(tls).transpose()?,
        })
    }
}

fn read_secret(path: &Path) -> Fallible<Secret> {
    let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.escaped()))?;
    let line = text.lines().next().filter(|line| !line.is_empty());
    Ok(Secret::new(line.ok_or_else(|| format!("the first line of {} is empty", path.escaped()))?))
}
