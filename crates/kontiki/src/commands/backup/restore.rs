//! `kontiki restore`: loads a backup into a new or a running store.
//!
//! The whole file is verified before anything is written. A pipe is therefore spooled to a temporary
//! file first.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};
use kontiki_terminal::Connector;
use kontiki_terminal::calendar::{format_utc, now_ms};
use kontiki_terminal::progress::{print_stderr, show_progress};
use kontiki_types::{SYSTEM_DATABASE, split_key};
use rustix::process::{Pid, Signal, kill_process};

use super::file::{Header, Reader, SPLIT_WARNING, Totals};
use super::location::{Location, sync_parent, with_suffix};
use crate::cli::RestoreArgs;
use crate::commands::bulk::{BulkLoader, LargeString, runtime};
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
    let source = Source::new(Location::parse(&args.file)?, args.check)?;
    let verified = source.verify()?;
    let Verified { header, totals: Totals { keys, bytes }, .. } = &verified;
    let taken_at = format_utc(header.taken_at_ms);
    if header.may_split {
        print_stderr(format_args!("warning: the backup {SPLIT_WARNING}"));
    }
    if args.check {
        let verdict = if header.may_split { "intact but not atomic" } else { "sound" };
        println!(
            "{verdict}: {keys} keys, {bytes} bytes, of {} group{}, taken {taken_at} from \
             cluster {:016x}",
            header.groups.len(),
            if header.groups.len() == 1 { "" } else { "s" },
            header.cluster
        );
        return Ok(());
    }
    match &args.dir {
        Some(dir) => restore_into_dir(args, dir, (&source, &verified))?,
        None => runtime()?.block_on(restore_into_store(
            args,
            &args.address.connector()?,
            (&source, &verified),
        ))?,
    }
    println!("{keys} keys, {bytes} bytes restored");
    if let Some(dir) = &args.dir {
        println!("hint: kontiki up --nodes {} --dir {}", args.nodes, dir.display());
    }
    Ok(())
}

/// A backup that can be read twice.
pub(super) struct Source {
    location: Location,
    /// The contents, if the location is a pipe.
    spool: Option<File>,
}

/// The result of verifying a backup.
pub(super) struct Verified {
    pub(super) header: Header,
    totals: Totals,
    /// The number of keys besides the system keys, which hold users and function libraries.
    pub(super) user_keys: u64,
    largest_string: Option<LargeString>,
}

impl Source {
    pub(super) fn new(location: Location, is_read_once: bool) -> Result<Self> {
        if is_read_once || location.is_rereadable() {
            return Ok(Self { location, spool: None });
        }
        let mut input = location.open().with_context(|| format!("cannot open {location}"))?;
        let spool =
            tempfile::tempfile().and_then(|mut file| io::copy(&mut input, &mut file).map(|_| file));
        let spool = spool.with_context(|| {
            let directory = std::env::temp_dir();
            format!(
                "cannot copy {location} to a temporary file in {} (TMPDIR)",
                directory.display()
            )
        })?;
        Ok(Self { location, spool: Some(spool) })
    }

    pub(super) fn verify(&self) -> Result<Verified> {
        let ((mut reader, header), mut largest_string) = (self.open()?, None);
        let mut user_keys = 0;
        while let Some(rows) = reader.next_rows().with_context(|| self.unusable())? {
            let keys = rows.iter().filter(|it| !it.is_later_part()).map(|it| &it.row.key);
            user_keys += keys.filter(|key| split_key(key).0 != SYSTEM_DATABASE).count() as u64;
            let strings = rows.iter().filter_map(LargeString::of_row);
            largest_string = strings.chain(largest_string).max_by_key(LargeString::entry_bytes);
        }
        Ok(Verified { header, totals: reader.totals(), user_keys, largest_string })
    }

    pub(super) fn open(&self) -> Result<(Reader<impl Read>, Header)> {
        let input: Box<dyn Read> = match self.spool.as_ref() {
            Some(mut spool) => spool.rewind().and_then(|()| spool.try_clone()).map(Box::new)?,
            None => {
                self.location.open().with_context(|| format!("cannot open {}", self.location))?
            }
        };
        Reader::open(BufReader::with_capacity(1 << 20, input)).with_context(|| self.unusable())
    }

    fn unusable(&self) -> String {
        format!("the backup {} cannot be used", self.location)
    }
}

/// Loads the backup into a running store.
async fn restore_into_store(
    args: &RestoreArgs,
    connector: &Connector,
    (source, verified): (&Source, &Verified),
) -> Result<()> {
    let partial_hint = "the backup was only partly restored\nhint: fix the cause, and restore again with --replace or --mirror";
    let name = source.location.to_string();
    let mut loader =
        BulkLoader::open(connector, ["restore", &name], &args.overwrite, partial_hint).await?;
    if let Some(string) = &verified.largest_string {
        string.ensure_fits(loader.client())?;
    }
    let (mut reader, _) = source.open()?;
    while let Some(rows) = reader.next_rows()? {
        let written = loader.add(rows).await?;
        show_progress(format_args!("{written} of {} keys", verified.totals.keys));
    }
    let client = loader.client().clone();
    loader.finish(None).await?;
    if let Err(error) = client.merge_lineage(&verified.header.restored_lineage(now_ms())).await {
        print_stderr(format_args!(
            "warning: the store has not recorded its source, so restore-from will take their \
             backups for unrelated: {error}"
        ));
    }
    Ok(())
}

/// Restores into a new local cluster. Its directory is renamed to `dir` only once the restore is
/// complete.
fn restore_into_dir(args: &RestoreArgs, dir: &Path, backup: (&Source, &Verified)) -> Result<()> {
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
    let mut cluster = TemporaryCluster::start(args, &staging)?;
    let connector =
        Connector::local(&cluster.address).with_min_timeout(args.address.call_timeout());
    runtime()?.block_on(restore_into_store(args, &connector, backup))?;
    cluster.stop()?;
    fs::rename(&staging, dir)
        .with_context(|| format!("cannot rename the directory to {}", dir.display()))?;
    sync_parent(dir).with_context(|| format!("cannot sync the parent of {}", dir.display()))
}

/// A temporary `kontiki up` cluster, which runs for the duration of the restore.
struct TemporaryCluster {
    up: Child,
    /// gRPC address of a node.
    address: String,
}

impl TemporaryCluster {
    fn start(args: &RestoreArgs, dir: &Path) -> Result<Self> {
        let binary = std::env::current_exe().context("cannot locate the kontiki executable")?;
        let mut command = Command::new(binary);
        // The temporary cluster must not inherit the addresses and credentials meant for the real
        // one.
        NODE_VARIABLES.iter().chain(&MANAGEMENT_VARIABLES).for_each(|name| {
            command.env_remove(name);
        });
        let mut up = command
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
