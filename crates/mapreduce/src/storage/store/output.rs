//! Job output to a Kontiki store. Each output line becomes a key under the prefix, with a value.
//!
//! Invariants
//! - A job has a *fence*: a job key that is created before submission and deleted at the end. Every
//!   write is conditional on its version, so no write succeeds after the job ends. A local job has no
//!   competing attempts, and only checks the key before each write.
//! - Each output also has a *mark*, the task's fence key. Every write is conditional on the mark's
//!   version and updates it. An attempt reads the mark *before* requesting the grant. If another
//!   attempt is granted and writes after that, the version changes and the first attempt's writes
//!   are rejected.
//! - An output's last write sets the mark to [`DONE`], atomically with its keys. An attempt that
//!   finds it done writes nothing.
//!
//! Each key is thus written by one attempt, or by a failed attempt and then again by its successor.
//! If a non-deterministic reducer emits different keys on a retry, some keys of the failed attempt
//! may remain.
//!
//! A transaction can only compare keys in the slot that it writes. In a sharded store, unless the
//! prefix has a hash tag, each written slot therefore has its own fence key: see
//! [`sharded`](super::sharded).

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_client::{Client, Compare, GroupView, Op, OpResult, Opened, Version};
use kontiki_types::Slot;
use kontiki_wal::random_u64;

use super::fence::Fence;
use super::mark::DONE;
use super::sharded::{self, ShardedWriter};
use super::{StoreUrl, WriteOutcome, block_on, client, is_transient, lines, owner, to_io_error};
use crate::error::FenceLost;

/// The target size of one write, which is far below the entry size limit.
const WRITE_BYTES: usize = 512 << 10;
/// The maximum number of keys per write.
const WRITE_KEYS: usize = 512;
/// How long an unfenced write is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// A key prefix that receives a job's output.
#[derive(Clone, Debug)]
pub struct KeysOutput {
    url: StoreUrl,
    fence: Option<Fence>,
    is_sole_writer: bool,
}

/// An output that is prepared but not yet written.
#[derive(Debug)]
pub(crate) struct PreparedKeys {
    output: KeysOutput,
    file: PathBuf,
    number: u32,
    /// The expected version of the output's mark.
    mark_version: Version,
    is_done: bool,
    /// The per-slot fencing state, in a sharded store.
    sharded: Option<ShardedWriter>,
}

impl KeysOutput {
    pub(crate) fn parse(url: &[u8], fence: Option<Fence>) -> io::Result<Self> {
        let url = StoreUrl::parse(url)?;
        if url.prefix.is_empty() {
            let message = "an output needs a prefix: kontiki://HOST:PORT/PREFIX";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        Ok(Self { url, fence, is_sole_writer: false })
    }

    /// Returns the output for a job in which no two attempts of a task overlap, so that it needs no marks.
    pub(crate) fn for_sole_writer(self) -> Self {
        Self { is_sole_writer: true, ..self }
    }

    /// Returns the fence on which writes are conditional.
    fn write_fence(&self) -> Option<&Fence> {
        self.fence.as_ref().filter(|_| !self.is_sole_writer)
    }

    /// Fails with [`FenceLost`] if the job key is gone.
    pub(crate) fn check_fence(&self) -> io::Result<()> {
        let Some(fence) = &self.fence else { return Ok(()) };
        block_on(async { fence.check(&self.client().await?).await })
    }

    async fn client(&self) -> io::Result<Client> {
        client(&self.url.addresses, true).await
    }

    fn key(&self, name: &[u8]) -> Bytes {
        Bytes::from([&self.url.prefix, name].concat())
    }

    /// Returns whether no key but the job key and the owner key has the prefix. Scans the whole keyspace unless the prefix
    /// has a hash tag.
    pub(crate) fn is_empty(&self) -> io::Result<bool> {
        block_on(async {
            let mut is_empty = true;
            let own = self.fence.as_ref().map(|fence| [fence.key(), owner::key(&self.url.prefix)]);
            self.for_each_page(async |_, page| {
                is_empty = page.iter().all(|key| own.as_ref().is_some_and(|own| own.contains(key)));
                Ok(is_empty)
            })
            .await?;
            Ok(is_empty)
        })
    }

    /// Calls `visit` with every page of keys under the prefix, until it returns false. The pages of
    /// a group come from one snapshot.
    async fn for_each_page(
        &self,
        mut visit: impl AsyncFnMut(&Client, Vec<Bytes>) -> io::Result<bool>,
    ) -> io::Result<()> {
        let writer = self.client().await?;
        let views = writer.open_views().await.map_err(|error| to_io_error(&error))?;
        let mut keep_going = true;
        for GroupView { node, opened: Opened { view, .. }, .. } in &views.groups {
            let mut after = None;
            while keep_going {
                let range = (0, u64::MAX);
                let read = node.read_view_elements(*view, &self.url.prefix, range, after, 1 << 20);
                let read = read.await;
                let page = read.map_err(|error| to_io_error(&error))?;
                if !page.rows.is_empty() {
                    let keys = page.rows.into_iter().map(|row| row.key).collect();
                    keep_going = visit(&writer, keys).await?;
                }
                after = page.last;
                if after.is_none() {
                    break;
                }
            }
            // Best effort: the view would also expire by itself.
            let _ = node.close_view(*view).await;
        }
        Ok(())
    }

    /// Creates the job's fence. The job must be the first to use the prefix.
    pub(crate) fn begin(&self) -> io::Result<Fence> {
        let key = self.key(format!("_mr-{:016x}", random_u64()?).as_bytes()).to_vec();
        let fence =
            block_on(async { Fence::create(&self.client().await?, key, &self.url.prefix).await })?;
        let claim =
            async { owner::claim(&self.client().await?, &self.url.prefix, &fence.key()).await };
        if let Err(error) = block_on(claim) {
            let _ = Self { fence: Some(fence), ..self.clone() }.end(0);
            return Err(error);
        }
        Ok(fence)
    }

    /// Revokes the fence, and gives up the prefix.
    pub(crate) fn end(&self, outputs: u32) -> io::Result<()> {
        let Some(fence) = &self.fence else { return Ok(()) };
        self.revoke(outputs)?;
        block_on(async {
            owner::release(&self.client().await?, &self.url.prefix, &fence.key()).await
        })
    }

    /// Deletes the fence and the marks of `outputs` outputs. All later writes are rejected.
    pub(crate) fn revoke(&self, outputs: u32) -> io::Result<()> {
        let Some(fence) = &self.fence else { return Ok(()) };
        block_on(async { fence.remove(&self.client().await?, outputs).await })
    }

    /// Deletes all keys under the prefix, which was empty before the job. They come from snapshots, so
    /// a job that starts once the owner key is gone loses none.
    pub(crate) fn remove_all(&self) -> io::Result<()> {
        block_on(self.for_each_page(async |client, keys| {
            for chunk in keys.chunks(WRITE_KEYS) {
                let deletes = chunk.iter().map(|key| Op::Delete { key: key.clone() });
                client.batch(deletes).await.map_err(|error| to_io_error(&error))?;
            }
            Ok(true)
        }))
    }

    /// Stores the content of an auxiliary file under the key `name`.
    pub(crate) fn add(&self, file: &Path, name: &str) -> io::Result<()> {
        let (key, value) = (self.key(name.as_bytes()), std::fs::read(file)?.into());
        block_on(async {
            let client = self.client().await?;
            let ops = vec![Op::Set { key, value }];
            let Some(fence) = self.write_fence().filter(|fence| !fence.is_per_slot()) else {
                return self.write_with_retries(&client, ops).await.map(drop);
            };
            let result = client.transaction([fence.compare()], ops).await;
            result.map_err(|error| to_io_error(&error))?.map(drop).ok_or(FenceLost.into())
        })
    }

    /// Prepares output `number` by reading the versions on which its writes will be conditional.
    pub(crate) fn prepare(&self, file: &Path, number: u32) -> io::Result<PreparedKeys> {
        let mut prepared = PreparedKeys {
            output: self.clone(),
            file: file.to_path_buf(),
            number,
            mark_version: Version::ABSENT,
            is_done: false,
            sharded: None,
        };
        if let Some(fence) = self.write_fence() {
            block_on(async {
                let client = self.client().await?;
                fence.check(&client).await?;
                let mark = client
                    .get(fence.mark_key(number))
                    .await
                    .map_err(|error| to_io_error(&error))?;
                if let Some(mark) = &mark {
                    prepared.mark_version = mark.version;
                    prepared.is_done = mark.value.starts_with(DONE);
                }
                if fence.is_per_slot() && !prepared.is_done {
                    let slots = self.read_slots(file)?;
                    let writer =
                        ShardedWriter::prepare(&client, fence, number, mark.as_ref(), slots);
                    prepared.sharded = Some(writer.await?);
                }
                Ok(())
            })?;
        }
        Ok(prepared)
    }

    /// Writes a batch unconditionally, after a check of the job key. It is idempotent, and so is retried.
    async fn write_with_retries(&self, client: &Client, ops: Vec<Op>) -> io::Result<WriteOutcome> {
        let start = Instant::now();
        loop {
            let write = async {
                if let Some(fence) = &self.fence
                    && client.get(fence.key()).await?.is_none()
                {
                    return Ok(false);
                }
                client.batch(ops.clone()).await.map(|_| true)
            };
            match write.await {
                Ok(true) => return Ok(WriteOutcome::Written),
                Ok(false) => return Err(FenceLost.into()),
                Err(error) if is_transient(&error) && start.elapsed() < RETRY_TIMEOUT => {}
                Err(error) => return Err(to_io_error(&error)),
            }
        }
    }

    /// Returns the slots of all keys in an output file.
    fn read_slots(&self, file: &Path) -> io::Result<BTreeSet<Slot>> {
        let mut file = BufReader::new(File::open(file)?);
        let (mut line, mut slots) = (Vec::new(), BTreeSet::new());
        while file.read_until(b'\n', &mut line)? > 0 {
            let (key, _) = lines::decode(line.strip_suffix(b"\n").unwrap_or(&line));
            slots.insert(Slot::of(&self.key(&key)));
            line.clear();
        }
        Ok(slots)
    }
}

impl PreparedKeys {
    /// Writes the keys. Returns `Some` if another attempt may have taken over, in which case this
    /// one needs a new grant.
    pub(crate) fn write(mut self) -> io::Result<Option<Self>> {
        if !self.is_done {
            match block_on(self.write_all())? {
                WriteOutcome::Written => {}
                WriteOutcome::Superseded => {
                    return self.output.prepare(&self.file, self.number).map(Some);
                }
            }
        }
        // The data is in the store, so the local file is no longer needed.
        let _ = std::fs::remove_file(&self.file);
        Ok(None)
    }

    async fn write_all(&mut self) -> io::Result<WriteOutcome> {
        let client = self.output.client().await?;
        if let Some(writer) = &mut self.sharded
            && writer.claim(&client).await? == WriteOutcome::Superseded
        {
            return Ok(WriteOutcome::Superseded);
        }
        let (bytes_max, keys_max) = match &self.sharded {
            Some(_) => (sharded::WRITE_BYTES, sharded::WRITE_KEYS),
            None => (WRITE_BYTES, WRITE_KEYS),
        };
        let mut file = BufReader::new(File::open(&self.file)?);
        let mut line = Vec::new();
        loop {
            let (mut ops, mut bytes) = (Vec::new(), 0);
            let is_last = loop {
                line.clear();
                if file.read_until(b'\n', &mut line)? == 0 {
                    break true;
                }
                let (key, value) = lines::decode(line.strip_suffix(b"\n").unwrap_or(&line));
                let key = self.output.key(&key);
                bytes += key.len() + value.len();
                ops.push(Op::Set { key, value: value.into() });
                if bytes >= bytes_max || ops.len() >= keys_max {
                    // Peek, so that the last batch can mark the output as done.
                    break file.fill_buf()?.is_empty();
                }
            };
            match self.write_batch(&client, ops, is_last).await? {
                WriteOutcome::Written if is_last => return Ok(WriteOutcome::Written),
                WriteOutcome::Written => {}
                WriteOutcome::Superseded => return Ok(WriteOutcome::Superseded),
            }
        }
    }

    /// Writes one batch, atomically unless it spans several slots of a sharded store.
    async fn write_batch(
        &mut self,
        client: &Client,
        mut ops: Vec<Op>,
        is_last: bool,
    ) -> io::Result<WriteOutcome> {
        let Some(fence) = self.output.write_fence() else {
            return self.output.write_with_retries(client, ops).await;
        };
        if let Some(writer) = &mut self.sharded {
            return match writer.write(client, ops).await? {
                WriteOutcome::Written if is_last => writer.finish(client).await,
                outcome => Ok(outcome),
            };
        }
        let mark = fence.mark_key(self.number);
        let compares = [fence.compare(), Compare::version(&mark, self.mark_version)];
        let state = if is_last { Bytes::from_static(DONE) } else { Bytes::from_static(b"begun") };
        ops.push(Op::Set { key: mark.into(), value: state });
        match client.transaction(compares, ops).await {
            Ok(Some(results)) => {
                if let Some(OpResult::Set(version)) = results.last() {
                    self.mark_version = *version;
                }
                Ok(WriteOutcome::Written)
            }
            Ok(None) => Ok(WriteOutcome::Superseded),
            // The outcome is unknown. The caller finds out by reading the mark again.
            Err(error) if is_transient(&error) => Ok(WriteOutcome::Superseded),
            Err(error) => Err(to_io_error(&error)),
        }
    }
}
