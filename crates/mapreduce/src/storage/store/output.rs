//! Job output to a Kontiki store. Each output row becomes a new key under the prefix, with a value.
//!
//! Invariants
//! - A job has a *fence*: a job key that is created before submission and deleted at the end. Every
//!   write is conditional on it, so no write succeeds after the job ends.
//! - Each output has a *mark*, which one attempt at a time claims: see [`writer`](super::writer). An
//!   attempt that finds it done writes nothing.
//! - A job replaces no key, and deletes only those that it has created: see [`undo`](super::undo).
//!
//! A transaction can only compare keys in the slot that it writes. In a sharded store, unless the
//! prefix has a hash tag, each written slot therefore has its own fence key and undo logs.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::time::Instant;

use bytes::Bytes;
use kontiki_client::{Client, GroupView, Opened};
use kontiki_platform::random_u64;

use super::fence::Fence;
use super::lines::RowFormat;
use super::mark::CommitMark;
use super::writer::KeysWriter;
use super::{RETRY_TIMEOUT, StoreUrl, WriteOutcome, block_on, client, owner, to_io_error};

/// The number of bytes to buffer before writing to their slots. Larger batches need fewer writes.
const WRITE_BYTES: usize = 8 << 20;
/// The same limit as a number of keys.
const WRITE_KEYS: usize = 64 << 10;

/// A key prefix that receives a job's output.
#[derive(Clone, Debug)]
pub struct KeysOutput {
    url: StoreUrl,
    fence: Option<Fence>,
    format: RowFormat,
}

/// An output that is prepared but not yet written.
#[derive(Debug)]
pub(crate) struct PreparedKeys {
    output: KeysOutput,
    file: PathBuf,
    number: u32,
    /// The writer, unless another attempt has written the output.
    writer: Option<KeysWriter>,
}

impl KeysOutput {
    pub(crate) fn parse(url: &[u8], fence: Option<Fence>) -> io::Result<Self> {
        let url = StoreUrl::parse(url)?;
        if url.prefix.is_empty() {
            let message = "an output needs a prefix: kontiki://HOST:PORT/PREFIX";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        Ok(Self { url, fence, format: RowFormat::default() })
    }

    pub(crate) fn with_format(self, format: RowFormat) -> Self {
        Self { format, ..self }
    }

    /// Fails with `FenceLost` if the job key is gone.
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

    /// Returns whether no key but the job key and the owner key has the prefix. Scans the whole keyspace
    /// unless the prefix has a hash tag.
    pub(crate) fn is_empty(&self) -> io::Result<bool> {
        block_on(async {
            let views = self.client().await?.open_views().await;
            let views = views.map_err(|error| to_io_error(&error))?;
            let own = self.fence.as_ref().map(|fence| [fence.key(), owner::key(&self.url.prefix)]);
            let mut is_empty = true;
            for GroupView { node, opened: Opened { view, .. }, .. } in &views.groups {
                let mut after = None;
                while is_empty {
                    let range = (0, u64::MAX);
                    let read =
                        node.read_view_elements(*view, &self.url.prefix, range, after, 1 << 20);
                    let page = read.await.map_err(|error| to_io_error(&error))?;
                    is_empty =
                        page.rows.iter().all(|row| own.iter().flatten().any(|key| *key == row.key));
                    after = page.last;
                    if after.is_none() {
                        break;
                    }
                }
            }
            views.close().await;
            Ok(is_empty)
        })
    }

    /// Creates the job's fence. The job must be the first to use the prefix.
    pub(crate) fn begin(&self) -> io::Result<Fence> {
        let key = self.key(format!("_mr-{:016x}", random_u64()?).as_bytes()).to_vec();
        let fence =
            block_on(async { Fence::create(&self.client().await?, key, &self.url.prefix).await })?;
        let claim =
            async { owner::claim(&self.client().await?, &self.url.prefix, &fence.key()).await };
        if let Err(error) = block_on(claim) {
            let _ = Self { fence: Some(fence), ..self.clone() }.end(0, false);
            return Err(error);
        }
        Ok(fence)
    }

    /// Revokes the fence, and gives up the prefix. With `rolls_back`, deletes the job's keys before.
    pub(crate) fn end(&self, outputs: u32, rolls_back: bool) -> io::Result<()> {
        let Some(fence) = &self.fence else { return Ok(()) };
        block_on(async {
            let client = self.client().await?;
            fence.remove(&client, outputs, rolls_back).await?;
            owner::release(&client, &self.url.prefix, &fence.key()).await
        })
    }

    /// Prepares output `number` by reading the versions on which its writes will be conditional.
    pub(crate) fn prepare(&self, file: &Path, number: u32) -> io::Result<PreparedKeys> {
        let unfenced = || io::Error::other("the job was submitted without `Description::prepare`");
        let fence = self.fence.as_ref().ok_or_else(unfenced)?;
        let (mut rows, mut slots) = (BufReader::new(File::open(file)?), BTreeSet::new());
        while let Some((key, _)) = self.format.read(&mut rows)? {
            slots.insert(fence.slot_of(&self.key(&key)));
            if !fence.is_per_slot() {
                break;
            }
        }
        let writer = block_on(async {
            let client = self.client().await?;
            fence.check(&client).await?;
            let mark =
                client.get(fence.mark_key(number)).await.map_err(|error| to_io_error(&error))?;
            if mark.as_ref().is_some_and(|mark| CommitMark::decode(&mark.value).is_done) {
                return Ok(None);
            }
            KeysWriter::prepare(&client, fence, number, mark.as_ref(), slots).await.map(Some)
        })?;
        Ok(PreparedKeys { output: self.clone(), file: file.to_path_buf(), number, writer })
    }

    async fn write_all(&self, file: &Path, mut writer: KeysWriter) -> io::Result<WriteOutcome> {
        let client = self.client().await?;
        let mut rows = BufReader::new(File::open(file)?);
        let mut outcome = writer.claim(&client).await?;
        while outcome == WriteOutcome::Written {
            let (mut pairs, mut bytes) = (Vec::new(), 0);
            while bytes < WRITE_BYTES
                && pairs.len() < WRITE_KEYS
                && let Some((key, value)) = self.format.read(&mut rows)?
            {
                let key = self.key(&key);
                bytes += key.len() + value.len();
                pairs.push((key, value.into()));
            }
            if pairs.is_empty() {
                return writer.finish(&client).await;
            }
            outcome = writer.write(&client, pairs).await?;
        }
        Ok(outcome)
    }
}

impl PreparedKeys {
    /// Writes the keys. Returns `Some` if another attempt may have taken over, in which case this
    /// one needs a new grant.
    pub(crate) fn write(self) -> io::Result<Option<Self>> {
        let Self { output, file, number, writer } = self;
        if let Some(writer) = writer
            && block_on(output.write_all(&file, writer))? == WriteOutcome::Superseded
        {
            return output.prepare(&file, number).map(Some);
        }
        // The data is in the store, so the local file is no longer needed.
        let _ = std::fs::remove_file(&file);
        Ok(None)
    }

    /// Writes the keys of a task that has no other attempt.
    pub(crate) fn write_alone(mut self) -> io::Result<()> {
        let mut first_failure = None;
        while let Some(again) = self.write()? {
            if first_failure.get_or_insert_with(Instant::now).elapsed() > RETRY_TIMEOUT {
                return Err(io::Error::other("the store does not acknowledge the output's writes"));
            }
            self = again;
        }
        Ok(())
    }
}
