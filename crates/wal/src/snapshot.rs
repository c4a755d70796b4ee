//! Snapshot files: a group's state at one index as a byte stream, built locally or received from a
//! peer.
//!
//! A snapshot is written under a temporary name, and renamed only once it is complete, verified
//! against its hash, and synced. A file with a final name is therefore intact unless it was
//! corrupted later. The content is stored in blocks whose CRCs are verified on every read, and a
//! hash of the whole content accompanies the snapshot between nodes. A partially received file
//! survives a restart, so that its transfer can resume. See `docs/internals/formats.md` for the
//! layout.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kontiki_raft::{Membership, SnapshotMeta};
use kontiki_types::{
    ByteReader, GroupId, Incarnation, Index, IndirectSort, LogId, Member, NodeId, ReplicaId, Term,
};
use xxhash_rust::xxh3::Xxh3;

use crate::disk::{Disk, File, hint};

/// The snapshot format version that this release reads and writes.
pub const SNAPSHOT_VERSION: u32 = 1;
const MAGIC: [u8; 8] = *b"KTKISNP\n";
/// The size of the header page.
const HEADER: usize = 4096;
/// The on-disk size of a block: a CRC followed by content.
const BLOCK: usize = 64 << 10;
const CONTENT: usize = BLOCK - 4;

/// An error reading or writing a snapshot file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// An I/O error.
    #[error("cannot {action} {path}: {source}{hint}", hint = hint(source))]
    Io {
        /// The failed operation.
        action: &'static str,
        /// The affected file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is corrupt.
    #[error("{path}: offset {offset}: {detail}")]
    Damaged {
        /// The corrupt file.
        path: PathBuf,
        /// The offset of the corruption.
        offset: u64,
        /// A description of the problem.
        detail: &'static str,
    },
    /// The file has an unsupported format version.
    #[error("{path} has snapshot format version {found}; this program reads version {supported}")]
    Version {
        /// The snapshot file.
        path: PathBuf,
        /// The file's version.
        found: u32,
        /// The supported version.
        supported: u32,
    },
    /// The received data does not match the announced size or hash. Restart the transfer.
    #[error("the received snapshot of group {group} at {id} has the wrong size or hash")]
    Mismatch {
        /// The group.
        group: GroupId,
        /// The snapshot's position.
        id: LogId,
    },
    /// A chunk starts beyond the bytes received so far.
    #[error("out-of-order snapshot chunk at offset {got}, expected {expected}")]
    OutOfOrder {
        /// The number of bytes received so far.
        expected: u64,
        /// The chunk's offset.
        got: u64,
    },
    /// The configuration has too many members to fit in the header.
    #[error("the configuration is too large for a snapshot header")]
    TooManyMembers,
}

/// The part of a snapshot's metadata that is known before its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHead {
    /// The last entry included in the snapshot.
    pub id: LogId,
    /// The configuration in effect at that entry.
    pub membership: Arc<Membership>,
    /// The log id of that configuration.
    pub membership_id: LogId,
}

/// A node's snapshot directory.
#[derive(Clone)]
pub struct Snapshots<D: Disk> {
    disk: D,
    directory: PathBuf,
    unique: Arc<AtomicU64>,
}

impl<D: Disk> Snapshots<D> {
    /// Opens the directory, and removes snapshots that a previous process left partly built. Partly
    /// received ones are kept; see [`Snapshots::resume`].
    ///
    /// # Errors
    /// Returns [`SnapshotError::Io`] on an I/O error.
    pub fn open(disk: D, directory: &Path) -> Result<Self, SnapshotError> {
        disk.create_dir(directory).map_err(io_error("create", directory))?;
        let names = disk.list(directory).map_err(io_error("list", directory))?;
        for name in names.iter().filter(|name| name.ends_with(".part")) {
            let path = directory.join(name);
            disk.remove(&path).map_err(io_error("remove", &path))?;
        }
        let (directory, unique) = (directory.to_path_buf(), Arc::default());
        Ok(Self { disk, directory, unique })
    }

    /// Opens an existing directory for inspection, without creating or cleaning it.
    pub fn existing(disk: D, directory: &Path) -> Self {
        Self { disk, directory: directory.to_path_buf(), unique: Arc::default() }
    }

    /// Returns the group, last entry and path of every complete snapshot, including corrupt ones.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Io`] on an I/O error.
    pub fn all(&self) -> Result<Vec<(GroupId, LogId, PathBuf)>, SnapshotError> {
        let path = |group, id| self.directory.join(file_name(group, id));
        Ok(self.names()?.into_iter().map(|(group, id)| (group, id, path(group, id))).collect())
    }

    /// Returns the free space of the disk, or `u64::MAX` if that is unknown.
    pub fn free_space(&self) -> u64 {
        self.disk.free_space(&self.directory).unwrap_or(u64::MAX)
    }

    /// Removes a complete snapshot.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Io`] on an I/O error.
    pub fn remove(&self, group: GroupId, id: LogId) -> Result<(), SnapshotError> {
        let path = self.directory.join(file_name(group, id));
        self.disk.remove(&path).map_err(io_error("remove", &path))
    }

    /// Starts building a local snapshot.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Io`] on an I/O error.
    pub fn build(
        &self,
        group: GroupId,
        head: SnapshotHead,
    ) -> Result<SnapshotWriter<D>, SnapshotError> {
        let unique = self.unique.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{}-{unique}.part", file_name(group, head.id)));
        let file = self.disk.create(&path).map_err(io_error("create", &path))?;
        Ok(self.writer(group, head, path, file, OnDrop::Remove))
    }

    /// Creates a writer positioned at the start of `file`.
    fn writer(
        &self,
        group: GroupId,
        head: SnapshotHead,
        path: PathBuf,
        file: D::File,
        on_drop: OnDrop,
    ) -> SnapshotWriter<D> {
        SnapshotWriter {
            snapshots: self.clone(),
            group,
            head,
            path,
            file,
            block: Vec::with_capacity(BLOCK),
            blocks: 0,
            bytes: 0,
            hash: Xxh3::new(),
            on_drop,
        }
    }

    /// Starts receiving the snapshot described by `meta`.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Io`] on an I/O error.
    pub fn receive(
        &self,
        group: GroupId,
        meta: SnapshotMeta,
    ) -> Result<SnapshotReceiver<D>, SnapshotError> {
        let SnapshotMeta { id, membership, membership_id, .. } = meta.clone();
        let writer = self.build(group, SnapshotHead { id, membership, membership_id })?;
        Ok(SnapshotReceiver { writer, meta })
    }

    /// Starts or resumes receiving the snapshot described by `meta`, into a file that survives a
    /// restart.
    ///
    /// If the same snapshot was partly received before, this reads and verifies the existing
    /// blocks, and [`SnapshotReceiver::offset`] returns where to resume. Other partly received
    /// snapshots of the group are removed.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Io`] on an I/O error.
    pub fn resume(
        &self,
        group: GroupId,
        meta: SnapshotMeta,
    ) -> Result<SnapshotReceiver<D>, SnapshotError> {
        self.retain_partial(|other, id| other != group || id == meta.id)?;
        let header = encode_header(group, &meta).ok_or(SnapshotError::TooManyMembers)?;
        let path = self.directory.join(partial_name(group, meta.id));
        let exists = self.disk.exists(&path).map_err(io_error("check for", &path))?;
        let file = match exists {
            true => self.disk.open(&path).map_err(io_error("open", &path))?,
            false => self.disk.create(&path).map_err(io_error("create", &path))?,
        };
        let SnapshotMeta { id, membership, membership_id, .. } = meta.clone();
        let head = SnapshotHead { id, membership, membership_id };
        let mut writer = self.writer(group, head, path, file, OnDrop::Keep);
        let mut page = vec![0; HEADER];
        if exists && writer.read(&mut page, 0)? && page == header {
            writer.resume_blocks(meta.bytes)?;
        } else {
            // Truncate first, so that another snapshot's blocks are never mistaken for this one's.
            writer.file.set_len(0).map_err(io_error("truncate", &writer.path))?;
            writer.file.write_at(&header, 0).map_err(io_error("write", &writer.path))?;
        }
        Ok(SnapshotReceiver { writer, meta })
    }

    /// Removes the partly received snapshots for which `is_wanted` returns `false`.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Io`] on an I/O error.
    pub fn retain_partial(
        &self,
        is_wanted: impl Fn(GroupId, LogId) -> bool,
    ) -> Result<(), SnapshotError> {
        let names = self.disk.list(&self.directory).map_err(io_error("list", &self.directory))?;
        for name in names {
            let parsed = name.strip_suffix(PARTIAL_SUFFIX).and_then(parse_name);
            if parsed.is_some_and(|(group, id)| !is_wanted(group, id)) {
                let path = self.directory.join(&name);
                self.disk.remove(&path).map_err(io_error("remove", &path))?;
            }
        }
        Ok(())
    }

    /// Returns a group's complete snapshots, oldest first. Skips files whose header is corrupt or
    /// unreadable.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Io`] on an I/O error.
    pub fn list(&self, group: GroupId) -> Result<Vec<SnapshotMeta>, SnapshotError> {
        let mut snapshots = Vec::new();
        for (other, id) in self.names()? {
            if other == group
                && let Ok(reader) = self.read(group, id)
            {
                snapshots.push(reader.meta);
            }
        }
        snapshots.sort_indirect_by_key(|meta: &SnapshotMeta| meta.id.index);
        Ok(snapshots)
    }

    /// Opens a complete snapshot.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub fn read(&self, group: GroupId, id: LogId) -> Result<SnapshotReader<D>, SnapshotError> {
        let path = self.directory.join(file_name(group, id));
        let file = self.disk.open(&path).map_err(io_error("open", &path))?;
        let mut page = vec![0; HEADER];
        file.read_exact_at(&mut page, 0).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => damaged(&path, 0, "the file is truncated"),
            _ => io_error("read", &path)(error),
        })?;
        let (found, meta) = decode_header(&path, &page)?;
        if found != group || meta.id != id {
            return Err(damaged(&path, 0, "the header does not match the file name"));
        }
        Ok(SnapshotReader { file, path, meta, block: Vec::new(), loaded: None })
    }

    /// Removes the complete snapshots of `group` that are older than `keep`, and the partly
    /// received ones that are not newer.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Io`] on an I/O error.
    pub fn clean(&self, group: GroupId, keep: LogId) -> Result<(), SnapshotError> {
        for (other, id) in self.names()? {
            if other == group && id.index < keep.index {
                self.remove(group, id)?;
            }
        }
        self.retain_partial(|other, id| other != group || id.index > keep.index)?;
        self.sync()
    }

    /// Removes all snapshots of `group`.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Io`] on an I/O error.
    pub fn remove_group(&self, group: GroupId) -> Result<(), SnapshotError> {
        self.clean(group, LogId::new(Term(u64::MAX), Index(u64::MAX)))
    }

    fn names(&self) -> Result<Vec<(GroupId, LogId)>, SnapshotError> {
        let names = self.disk.list(&self.directory).map_err(io_error("list", &self.directory))?;
        Ok(names.iter().filter_map(|name| parse_name(name)).collect())
    }

    fn sync(&self) -> Result<(), SnapshotError> {
        self.disk.sync_dir(&self.directory).map_err(io_error("sync", &self.directory))
    }
}

/// The fate of an unfinished snapshot's file when its writer is dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnDrop {
    Remove,
    Keep,
}

/// A snapshot writer. Dropping it before [`SnapshotWriter::finish`] removes its file.
pub struct SnapshotWriter<D: Disk> {
    snapshots: Snapshots<D>,
    group: GroupId,
    head: SnapshotHead,
    path: PathBuf,
    file: D::File,
    block: Vec<u8>,
    blocks: u64,
    bytes: u64,
    hash: Xxh3,
    on_drop: OnDrop,
}

impl<D: Disk> SnapshotWriter<D> {
    /// Appends content.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Io`] on an I/O error, after which the snapshot is unusable.
    pub fn write(&mut self, mut content: &[u8]) -> Result<(), SnapshotError> {
        self.hash.update(content);
        self.bytes += content.len() as u64;
        while !content.is_empty() {
            let room = CONTENT - self.block.len();
            let (chunk, rest) = content.split_at(room.min(content.len()));
            self.block.extend_from_slice(chunk);
            content = rest;
            if self.block.len() == CONTENT {
                self.flush()?;
            }
        }
        Ok(())
    }

    /// Returns the number of content bytes written.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Removes the file, and returns the metadata that the snapshot would have with the `rest` of its
    /// content.
    ///
    /// # Errors
    /// Returns the first error of `rest`.
    pub fn measure<E>(
        self,
        rest: impl Iterator<Item = Result<impl AsRef<[u8]>, E>>,
    ) -> Result<SnapshotMeta, E> {
        let SnapshotHead { id, membership, membership_id } = self.head.clone();
        let (mut bytes, mut hash) = (self.bytes, self.hash.clone());
        drop(self);
        for content in rest {
            let content = content?;
            hash.update(content.as_ref());
            bytes += content.as_ref().len() as u64;
        }
        Ok(SnapshotMeta { id, membership, membership_id, bytes, hash: hash.digest128() })
    }

    /// Completes the snapshot and makes it durable.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Io`] on an I/O error, in which case there is no snapshot.
    pub fn finish(mut self) -> Result<SnapshotMeta, SnapshotError> {
        if !self.block.is_empty() {
            self.flush()?;
        }
        let SnapshotHead { id, membership, membership_id } = self.head.clone();
        let (bytes, hash) = (self.bytes, self.hash.digest128());
        let meta = SnapshotMeta { id, membership, membership_id, bytes, hash };
        let header = encode_header(self.group, &meta).ok_or(SnapshotError::TooManyMembers)?;
        self.file.write_at(&header, 0).map_err(io_error("write", &self.path))?;
        self.file.sync_data().map_err(io_error("sync", &self.path))?;
        let Snapshots { disk, directory, .. } = &self.snapshots;
        let path = directory.join(file_name(self.group, id));
        disk.rename(&self.path, &path).map_err(io_error("rename", &self.path))?;
        self.on_drop = OnDrop::Keep;
        self.snapshots.sync()?;
        Ok(meta)
    }

    /// Skips past the file's existing blocks, for a snapshot of `bytes` in total. Stops at the
    /// first block that is corrupt or truncated, for example by a power loss.
    fn resume_blocks(&mut self, bytes: u64) -> Result<(), SnapshotError> {
        while self.bytes < bytes {
            let remaining = usize::try_from(bytes - self.bytes).unwrap_or(usize::MAX);
            let mut block = vec![0; remaining.min(CONTENT) + 4];
            if !self.read(&mut block, block_offset(self.blocks))? {
                break;
            }
            let (crc, content) = block.split_at(4);
            if crc != crc32c::crc32c(content).to_le_bytes() {
                break;
            }
            self.hash.update(content);
            self.bytes += content.len() as u64;
            self.blocks += 1;
        }
        Ok(())
    }

    /// Fills `buffer` from the file. Returns `false` if the file is too short.
    fn read(&self, buffer: &mut [u8], offset: u64) -> Result<bool, SnapshotError> {
        match self.file.read_exact_at(buffer, offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
            read => read.map(|()| true).map_err(io_error("read", &self.path)),
        }
    }

    fn flush(&mut self) -> Result<(), SnapshotError> {
        let crc = crc32c::crc32c(&self.block);
        let offset = block_offset(self.blocks);
        let mut bytes = Vec::with_capacity(self.block.len() + 4);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes.extend_from_slice(&self.block);
        self.file.write_at(&bytes, offset).map_err(io_error("write", &self.path))?;
        self.file.write_out(offset, bytes.len() as u64);
        self.blocks += 1;
        self.block.clear();
        Ok(())
    }
}

impl<D: Disk> Drop for SnapshotWriter<D> {
    fn drop(&mut self) {
        if self.on_drop == OnDrop::Remove {
            // If this fails, the next startup removes the file.
            let _ = self.snapshots.disk.remove(&self.path);
        }
    }
}

/// A receiver of a snapshot's chunks, in order.
pub struct SnapshotReceiver<D: Disk> {
    writer: SnapshotWriter<D>,
    meta: SnapshotMeta,
}

impl<D: Disk> SnapshotReceiver<D> {
    /// Returns the metadata of the snapshot being received.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns the number of bytes received, which is the next chunk's offset.
    pub fn offset(&self) -> u64 {
        self.writer.bytes()
    }

    /// Writes a chunk, skipping any bytes that were already received.
    ///
    /// # Errors
    /// Returns [`SnapshotError::OutOfOrder`], without effect, if the chunk would leave a gap,
    /// [`SnapshotError::Mismatch`] if it exceeds the announced size, or [`SnapshotError::Io`].
    pub fn write_chunk(&mut self, offset: u64, data: &[u8]) -> Result<(), SnapshotError> {
        let expected = self.offset();
        if offset > expected {
            return Err(SnapshotError::OutOfOrder { expected, got: offset });
        }
        let overlap = usize::try_from(expected - offset).unwrap_or(usize::MAX).min(data.len());
        let new_data = &data[overlap..];
        if expected + new_data.len() as u64 > self.meta.bytes {
            return Err(self.mismatch());
        }
        self.writer.write(new_data)
    }

    /// Returns whether all bytes have been received.
    pub fn is_complete(&self) -> bool {
        self.offset() == self.meta.bytes
    }

    /// Verifies the announced size and hash, then completes the snapshot and makes it durable.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Mismatch`] or [`SnapshotError::Io`], in which case there is no
    /// snapshot.
    pub fn finish(mut self) -> Result<SnapshotMeta, SnapshotError> {
        // Remove the file on failure, so that a bad transfer is not resumed.
        self.writer.on_drop = OnDrop::Remove;
        if !self.is_complete() || self.writer.hash.digest128() != self.meta.hash {
            return Err(self.mismatch());
        }
        self.writer.finish()
    }

    /// Aborts the transfer and removes its file.
    pub fn abandon(mut self) {
        self.writer.on_drop = OnDrop::Remove;
    }

    fn mismatch(&self) -> SnapshotError {
        SnapshotError::Mismatch { group: self.writer.group, id: self.meta.id }
    }
}

/// A reader of a complete snapshot. All returned bytes are verified.
pub struct SnapshotReader<D: Disk> {
    file: D::File,
    path: PathBuf,
    meta: SnapshotMeta,
    block: Vec<u8>,
    loaded: Option<u64>,
}

impl<D: Disk> SnapshotReader<D> {
    /// Returns the snapshot's metadata.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Reads up to `max` bytes of content at `offset`. The result is empty only at the end, or if
    /// `max` is 0.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Damaged`] or [`SnapshotError::Io`].
    pub fn read_chunk(&mut self, offset: u64, max: usize) -> Result<Vec<u8>, SnapshotError> {
        let rest = self.meta.bytes.saturating_sub(offset);
        let wanted = usize::try_from(rest).unwrap_or(usize::MAX).min(max);
        let mut chunk = Vec::with_capacity(wanted);
        while chunk.len() < wanted {
            let at = offset + chunk.len() as u64;
            self.load(at / CONTENT as u64)?;
            let start = (at % CONTENT as u64) as usize;
            let end = self.block.len().min(start + wanted - chunk.len());
            chunk.extend_from_slice(&self.block[start..end]);
        }
        Ok(chunk)
    }

    /// Reads the whole snapshot and verifies its hash.
    ///
    /// # Errors
    /// Returns [`SnapshotError::Damaged`] or [`SnapshotError::Io`].
    pub fn verify(&mut self) -> Result<(), SnapshotError> {
        let mut hash = Xxh3::new();
        let mut offset = 0;
        while offset < self.meta.bytes {
            let chunk = self.read_chunk(offset, 16 * CONTENT)?;
            hash.update(&chunk);
            offset += chunk.len() as u64;
        }
        if hash.digest128() == self.meta.hash {
            Ok(())
        } else {
            Err(damaged(&self.path, 0, "snapshot hash mismatch"))
        }
    }

    fn load(&mut self, block: u64) -> Result<(), SnapshotError> {
        if self.loaded == Some(block) {
            return Ok(());
        }
        let remaining = self.meta.bytes - block * CONTENT as u64;
        let length = usize::try_from(remaining).unwrap_or(usize::MAX).min(CONTENT);
        let offset = block_offset(block);
        let mut bytes = vec![0; length + 4];
        self.loaded = None;
        self.file.read_exact_at(&mut bytes, offset).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => damaged(&self.path, offset, "the file is truncated"),
            _ => io_error("read", &self.path)(error),
        })?;
        let content = bytes.split_off(4);
        if bytes != crc32c::crc32c(&content).to_le_bytes() {
            return Err(damaged(&self.path, offset, "a block is damaged"));
        }
        self.block = content;
        self.loaded = Some(block);
        Ok(())
    }
}

fn block_offset(block: u64) -> u64 {
    HEADER as u64 + block * BLOCK as u64
}

fn file_name(group: GroupId, id: LogId) -> String {
    format!("snap-{}-{}-{}", group.get(), id.term.get(), id.index.get())
}

/// The file name suffix of a snapshot that is being received.
const PARTIAL_SUFFIX: &str = ".arriving";

fn partial_name(group: GroupId, id: LogId) -> String {
    file_name(group, id) + PARTIAL_SUFFIX
}

fn parse_name(name: &str) -> Option<(GroupId, LogId)> {
    let mut numbers = name.strip_prefix("snap-")?.split('-').map(str::parse::<u64>);
    let group = GroupId(u32::try_from(numbers.next()?.ok()?).ok()?);
    let id = LogId::new(Term(numbers.next()?.ok()?), Index(numbers.next()?.ok()?));
    numbers.next().is_none().then_some((group, id))
}

fn damaged(path: &Path, offset: u64, detail: &'static str) -> SnapshotError {
    SnapshotError::Damaged { path: path.to_path_buf(), offset, detail }
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SnapshotError {
    let path = path.to_path_buf();
    move |source| SnapshotError::Io { action, path, source }
}

/// Encodes the header page. Returns `None` if the members do not fit.
fn encode_header(group: GroupId, meta: &SnapshotMeta) -> Option<Vec<u8>> {
    let mut page = Vec::with_capacity(HEADER);
    page.extend_from_slice(&MAGIC);
    page.extend_from_slice(&SNAPSHOT_VERSION.to_le_bytes());
    page.extend_from_slice(&[0; 4]);
    page.extend_from_slice(&meta.hash.to_le_bytes());
    let ids = [meta.id, meta.membership_id];
    let ids = ids.iter().flat_map(|id| [id.term.get(), id.index.get()]);
    for number in [u64::from(group.get()), meta.bytes].into_iter().chain(ids) {
        page.extend_from_slice(&number.to_le_bytes());
    }
    let Membership { voters, outgoing, learners } = &*meta.membership;
    for list in [voters, outgoing, learners] {
        page.extend_from_slice(&(list.len() as u64).to_le_bytes());
        for member in list {
            for number in [member.node.get(), member.incarnation.get(), member.replica.get()] {
                page.extend_from_slice(&number.to_le_bytes());
            }
        }
    }
    if page.len() > HEADER {
        return None;
    }
    page.resize(HEADER, 0);
    let crc = header_crc(&page);
    page[12..16].copy_from_slice(&crc.to_le_bytes());
    Some(page)
}

fn header_crc(page: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&page[..12]), &page[16..])
}

fn decode_header(path: &Path, page: &[u8]) -> Result<(GroupId, SnapshotMeta), SnapshotError> {
    let bad = || damaged(path, 0, "the header is damaged");
    if page[..8] != MAGIC || page[12..16] != header_crc(page).to_le_bytes() {
        return Err(bad());
    }
    let found = ByteReader::new(&page[8..]).u32_le().ok_or_else(bad)?;
    if found != SNAPSHOT_VERSION {
        let path = path.to_path_buf();
        return Err(SnapshotError::Version { path, found, supported: SNAPSHOT_VERSION });
    }
    let mut reader = ByteReader::new(&page[16..]);
    let hash = reader.u128_le().ok_or_else(bad)?;
    let mut next = || reader.u64_le().ok_or_else(bad);
    let group = GroupId(u32::try_from(next()?).map_err(|_| bad())?);
    let bytes = next()?;
    let id = LogId::new(Term(next()?), Index(next()?));
    let membership_id = LogId::new(Term(next()?), Index(next()?));
    let mut lists = [Vec::new(), Vec::new(), Vec::new()];
    for list in &mut lists {
        for _ in 0..next()? {
            let (node, incarnation) = (NodeId(next()?), Incarnation(next()?));
            list.push(Member::new(node, incarnation, ReplicaId(next()?)));
        }
    }
    let [voters, outgoing, learners] = lists;
    let membership = Arc::new(Membership { voters, outgoing, learners });
    Ok((group, SnapshotMeta { id, membership, membership_id, bytes, hash }))
}

#[cfg(test)]
mod tests;
