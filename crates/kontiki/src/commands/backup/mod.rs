//! `kontiki backup`: online backup of a whole store to one file.
//!
//! The command opens a view (a pinned snapshot) of each group, all in the same shard configuration,
//! and reads each to its end. Every key thus appears exactly once, even during slot migrations.
//! Each group is read at a single log index, which it reached after the command started.

mod file;
mod restore;
mod salvage;

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kontiki_client::{AnyRow, Client, GroupView};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::cli::BackupArgs;
use crate::commands::bulk::{PAGE_BYTES, connect, runtime};
use crate::connect::client_error;
use file::{Header, Totals, Writer};

pub(crate) use restore::run as restore;
pub(crate) use salvage::run as recover_with_loss;

/// Number of groups read concurrently, and capacity of the queue of pages to be written.
const READERS: usize = 4;

pub(crate) fn backup(args: &BackupArgs) -> Result<()> {
    if args.file.exists() && !args.force {
        bail!("{} exists\nhint: choose another name, or pass --force", args.file.display());
    }
    runtime()?.block_on(async {
        let client = connect(&args.address.connector()?).await?;
        let partial = with_suffix(&args.file, "partial");
        let written = write_backup(&client, &partial).await;
        let (totals, groups) = match written {
            Ok(written) => written,
            Err(error) => {
                let _ = fs::remove_file(&partial);
                return Err(error);
            }
        };
        fs::rename(&partial, &args.file)
            .with_context(|| format!("cannot rename the backup to {}", args.file.display()))?;
        sync_parent(&args.file)?;
        let Totals { keys, bytes } = totals;
        let groups = if groups == 1 { "1 group".to_owned() } else { format!("{groups} groups") };
        println!("{keys} keys, {bytes} bytes, of {groups}: {}", args.file.display());
        Ok(())
    })
}

/// Writes and syncs the backup. Returns its totals and the number of groups.
async fn write_backup(client: &Client, path: &Path) -> Result<(Totals, usize)> {
    let views = client
        .open_views()
        .await
        .map_err(client_error)
        .context("cannot open views of all groups")?;
    if !views.are_whole {
        eprintln!(
            "note: no snapshot barrier was established, so the backup may contain part of a \
             cross-group transaction"
        );
    }
    let header = Header {
        cluster: client.status().await.map_err(client_error)?.cluster_id,
        taken_at_ms: SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64,
        epoch: views.groups.first().map_or(0, |view| view.opened.epoch),
        groups: views.groups.iter().map(|view| (view.group, view.opened.applied_index)).collect(),
    };
    let file = create_private(path).with_context(|| format!("cannot write {}", path.display()))?;
    let context = || format!("cannot write {}", path.display());
    let mut writer = Writer::new(BufWriter::new(file), &header).with_context(context)?;

    let (sender, mut pages) = mpsc::channel::<Vec<AnyRow>>(READERS);
    let mut pending_views = views.groups.clone();
    let mut readers = JoinSet::new();
    loop {
        while readers.len() < READERS
            && let Some(view) = pending_views.pop()
        {
            readers.spawn(read_view(view, sender.clone()));
        }
        tokio::select! {
            Some(rows) = pages.recv() => writer.write_rows(&rows).with_context(context)?,
            joined = readers.join_next() => match joined {
                Some(read) => read??,
                None => break,
            },
        }
    }
    // All readers have finished. Drop the last sender, so that draining the queue terminates.
    drop(sender);
    while let Some(rows) = pages.recv().await {
        writer.write_rows(&rows).with_context(context)?;
    }
    let (file, totals) = writer.finish().with_context(context)?;
    file.into_inner().map_err(|error| error.into_error()).with_context(context)?.sync_all()?;
    Ok((totals, views.groups.len()))
}

/// Reads a view to its end, and sends its pages to the writer.
async fn read_view(view: GroupView, pages: mpsc::Sender<Vec<AnyRow>>) -> Result<()> {
    let GroupView { group, address, node, opened } = view;
    let mut after: Option<Bytes> = None;
    loop {
        let page = node.read_view_of_any_kind(opened.view, after, PAGE_BYTES);
        let (rows, last) = page.await.map_err(client_error).with_context(|| {
            let index = opened.applied_index;
            format!(
                "cannot read group {group} as of index {index} on {address}\nhint: a backup \
                 fails if the node that it is reading from stops; run it again"
            )
        })?;
        if !rows.is_empty() && pages.send(rows).await.is_err() {
            // The writer has failed, and reports the error itself.
            return Ok(());
        }
        after = last;
        if after.is_none() {
            // Best effort: an idle view expires anyway.
            let _ = node.close_view(opened.view).await;
            return Ok(());
        }
    }
}

/// Creates a file with mode 0600, because a backup contains all data and the password hashes.
fn create_private(path: &Path) -> io::Result<File> {
    // A file left by an interrupted run would keep its mode, and other processes may have it open.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// Returns `path` with a suffix appended, for temporary files.
fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(suffix);
    name.into()
}

/// Syncs the parent directory, which makes the name of `path` durable.
fn sync_parent(path: &Path) -> Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or(Path::new("."));
    File::open(dir)?.sync_all().with_context(|| format!("cannot sync {}", dir.display()))
}
