//! `kontiki restore`: loads a backup into a new or a running store.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};
use kontiki_bulk::backup::{Backup, BackupSettings, Undelete, sync_parent, with_suffix};
use kontiki_client::{Options, Secret};
use kontiki_platform::random_token;
use kontiki_terminal::Connector;
use rustix::process::{Pid, Signal, kill_process};

use crate::cli::RestoreArgs;
use crate::connect::NODE_VARIABLES;

/// The variables of a node's environment that would make the temporary cluster act as that node's.
const MANAGEMENT_VARIABLES: [&str; 5] = [
    "KONTIKI_CLUSTER_SIZE",
    "KONTIKI_PEER_TEMPLATE",
    "KONTIKI_LISTEN_SENTINEL",
    "KONTIKI_BACKUP_TO",
    "KONTIKI_RESTORE_FROM",
];

pub(crate) fn run(args: &RestoreArgs) -> Result<()> {
    if args.check {
        println!("{}", Backup::check(&args.file)?);
        return Ok(());
    }
    let backup = Backup::open(&args.file)?;
    if !args.patterns.is_empty() {
        let undelete = Undelete {
            patterns: &args.patterns,
            replace: args.overwrite.replace,
            dry_run: args.dry_run,
            allow_partial: args.allow_partial,
        };
        return undelete.run(&backup, &args.address.connector()?);
    }
    let size = match &args.dir {
        Some(dir) => restore_into_dir(args, dir, &backup)?,
        None => backup.restore(
            &args.address.connector()?,
            BackupSettings::Ignore,
            args.overwrite.policy(),
            args.allow_partial,
        )?,
    };
    println!("{size} restored");
    if let Some(dir) = &args.dir {
        println!("hint: kontiki up --nodes {} --dir {}", args.nodes, dir.display());
    }
    Ok(())
}

/// Restores into a new local cluster. Its directory is renamed to `dir` only once the restore is
/// complete.
fn restore_into_dir(args: &RestoreArgs, dir: &Path, backup: &Backup) -> Result<String> {
    let staging = with_suffix(dir, "restoring");
    for path in [dir, &staging] {
        if path.exists() {
            bail!(
                "{} exists\nhint: restore creates a new directory; remove any leftovers of an \
                 earlier attempt",
                path.display()
            );
        }
    }
    let create = || {
        staging.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::DirBuilder::new().mode(0o700).create(&staging)
    };
    create().with_context(|| format!("cannot create {}", staging.display()))?;
    let token = random_token()?;
    let mut cluster = TemporaryCluster::start(args, &staging, &token)?;
    let timeout = Options::default().timeout.max(args.address.call_timeout());
    let connector =
        Connector::new(cluster.address.clone(), timeout, Some(Secret::new(token)), None)?;
    let size = backup.restore(
        &connector,
        BackupSettings::Adopt,
        args.overwrite.policy(),
        args.allow_partial,
    )?;
    cluster.stop()?;
    fs::rename(&staging, dir)
        .with_context(|| format!("cannot rename the directory to {}", dir.display()))?;
    sync_parent(dir).with_context(|| format!("cannot sync the parent of {}", dir.display()))?;
    Ok(size)
}

/// A temporary `kontiki up` cluster, which runs for the duration of the restore. Only this process
/// knows its password.
struct TemporaryCluster {
    up: Child,
    /// gRPC address of a node.
    address: String,
}

impl TemporaryCluster {
    fn start(args: &RestoreArgs, dir: &Path, token: &str) -> Result<Self> {
        let binary = std::env::current_exe().context("cannot locate the kontiki executable")?;
        let mut command = Command::new(binary);
        // The temporary cluster must not inherit the addresses and credentials meant for the real
        // one.
        NODE_VARIABLES.iter().chain(&MANAGEMENT_VARIABLES).for_each(|name| {
            command.env_remove(name);
        });
        let mut up = command
            .envs([("KONTIKI_REQUIREPASS", token), ("KONTIKI_CLUSTER_SECRET", token)])
            .args(["up", "--base-port", "0", "--nodes", &args.nodes.to_string()])
            .args(["--groups", &args.groups.to_string(), "--dir"])
            .arg(dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start a cluster")?;
        let out = up.stdout.take();
        let mut local = Self { up, address: String::new() };
        for line in out.into_iter().flat_map(|out| BufReader::new(out).lines()) {
            let line = line.context("cannot read the output of `kontiki up`")?;
            let mut words = line.split_whitespace();
            if words.next() == Some("ready:") && !local.address.is_empty() {
                return Ok(local);
            }
            if let Some(address) = words.skip_while(|word| *word != "grpc").nth(1) {
                local.address = address.to_owned();
            }
        }
        bail!("the cluster in {} did not come up", dir.display())
    }

    fn stop(&mut self) -> Result<()> {
        if let Some(pid) = i32::try_from(self.up.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process(pid, Signal::TERM);
        }
        let status = self.up.wait()?;
        if !status.success() {
            bail!("the temporary cluster exited with {status}");
        }
        Ok(())
    }
}

impl Drop for TemporaryCluster {
    fn drop(&mut self) {
        if let Ok(None) = self.up.try_wait() {
            let _ = self.stop();
        }
    }
}
