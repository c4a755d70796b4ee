//! Object store access by URL: `file:///PATH`, `s3://BUCKET/KEY` (with the `s3` feature), and the
//! process-local `memory:///KEY`.
//!
//! Keys are literal, without percent-encoding. All calls block, so they must not run on threads
//! that serve sockets.
//!
//! Backups and MapReduce share this crate. It has no stable API.

mod keys;
mod local;
#[cfg(feature = "s3")]
mod middleware;
mod multipart;
pub mod parallel;
#[cfg(feature = "s3")]
mod profile;
pub mod runtime;
#[cfg(feature = "s3")]
mod s3;
mod stream;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path as FilePath, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use bytes::Bytes;
use kontiki_types::CollectBTree;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, UpdateVersion};
use tokio_stream::StreamExt;

use multipart::PendingMultipart;
use parallel::{THREADS, try_map};
use runtime::storage_runtime;
pub use stream::ObjectWriter;

/// The fetch size for sequential reads.
pub const CHUNK_BYTES: u64 = 4 << 20;
/// The minimum part size of a multipart upload.
const PART_BYTES: u64 = 8 << 20;
/// S3's limit on the number of parts in an upload.
const PARTS_MAX: u64 = 10_000;

/// Returns the part size for an upload of `bytes` bytes.
fn part_bytes(bytes: u64) -> u64 {
    bytes.div_ceil(PARTS_MAX).max(PART_BYTES)
}

/// Returns whether `name` is a URL rather than a path, that is, starts with a scheme and `://`.
pub fn is_url(name: &[u8]) -> bool {
    let scheme = name.iter().take_while(|byte| byte.is_ascii_alphanumeric()).count();
    scheme > 1 && name.get(scheme..).is_some_and(|rest| rest.starts_with(b"://"))
}

/// Returns whether `name` is a URL of something other than a local file.
pub fn is_remote(name: &[u8]) -> bool {
    is_url(name) && !name.starts_with(b"file:")
}

fn block_on<T>(call: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
    runtime::block_on(storage_runtime()?, call).map_err(to_io_error)
}

/// Converts an `object_store` error to an I/O error.
fn to_io_error(error: object_store::Error) -> io::Error {
    use object_store::Error;
    let kind = match &error {
        Error::NotFound { .. } => io::ErrorKind::NotFound,
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
            io::ErrorKind::PermissionDenied
        }
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

type Store = Arc<dyn ObjectStore>;

/// Returns the client for the store at `root`, such as `s3://BUCKET`. Clients are cached.
fn store(root: &str) -> io::Result<Store> {
    static STORES: Mutex<BTreeMap<String, Store>> = Mutex::new(BTreeMap::new());
    let mut stores = STORES.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(store) = stores.get(root) {
        return Ok(Arc::clone(store));
    }
    let client: Store = match root {
        "memory://" => Arc::new(InMemory::new()),
        other => match other.split_once("://") {
            #[cfg(feature = "s3")]
            Some(("s3" | "s3a" | "s3n", bucket)) => s3::open(bucket)?,
            _ => {
                let s3_hint = if cfg!(feature = "s3") { " or s3://BUCKET" } else { "" };
                let message = format!("no access to {other}: expected file:///PATH{s3_hint}");
                return Err(io::Error::new(io::ErrorKind::Unsupported, message));
            }
        },
    };
    stores.insert(root.to_owned(), Arc::clone(&client));
    Ok(client)
}

/// A location in an object store: an object or a prefix.
#[derive(Clone)]
pub struct ObjectUrl(Backend);

#[derive(Clone)]
enum Backend {
    /// A `file://` path.
    Directory(PathBuf),
    Store {
        root: String,
        store: Store,
        path: Path,
    },
}

impl ObjectUrl {
    /// Parses a URL, ignoring leading and trailing slashes in the key.
    ///
    /// # Errors
    /// Fails if the store is unsupported or the key is invalid.
    pub fn parse(url: &[u8]) -> io::Result<Self> {
        Self::parse_with(url, |key| key.trim_matches('/'))
    }

    /// Parses a URL with its key taken verbatim, as returned by a listing.
    pub fn parse_verbatim(url: &[u8]) -> io::Result<Self> {
        Self::parse_with(url, |key| key)
    }

    fn parse_with(url: &[u8], normalize_key: impl FnOnce(&str) -> &str) -> io::Result<Self> {
        if let Some(path) = local::parse_file_url(url) {
            return path.map(Backend::Directory).map(Self);
        }
        let invalid = |message: String| io::Error::new(io::ErrorKind::InvalidInput, message);
        let text = std::str::from_utf8(url).map_err(|_| invalid("URL is not UTF-8".into()))?;
        let (scheme, rest) = text.split_once("://").ok_or_else(|| invalid("invalid URL".into()))?;
        let (host, key) = rest.split_once('/').unwrap_or((rest, ""));
        let root = format!("{scheme}://{host}");
        let path = Path::parse(keys::escape_key(normalize_key(key)))
            .map_err(|error| invalid(error.to_string()))?;
        Ok(Self(Backend::Store { store: store(&root)?, root, path }))
    }

    /// Returns the local path of a `file://` location.
    pub fn file(&self) -> Option<&FilePath> {
        match &self.0 {
            Backend::Directory(path) => Some(path),
            Backend::Store { .. } => None,
        }
    }

    /// Returns the location `name` under this one. The name is literal, as a listing returns it.
    #[must_use]
    pub fn child(&self, name: &str) -> Self {
        Self(match &self.0 {
            Backend::Directory(path) => Backend::Directory(path.join(name)),
            Backend::Store { root, store, path } => {
                // `Path::join` would percent-encode the name, which the request then encodes again.
                let key = keys::escape_key(&(key_prefix(path) + name));
                let path = Path::parse(key).expect("an escaped key is a valid path");
                Backend::Store { root: root.clone(), store: Arc::clone(store), path }
            }
        })
    }

    /// Returns the object's length and ETag, or `None` if it does not exist.
    pub fn stat(&self) -> io::Result<Option<(u64, Option<String>)>> {
        let Backend::Store { store, path, .. } = &self.0 else {
            return Ok(self.length()?.map(|length| (length, None)));
        };
        match block_on(store.head(path)) {
            Ok(meta) => Ok(Some((meta.size, meta.e_tag))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the modification time of an object in a store, or `None` if there is no such object.
    pub fn modified(&self) -> io::Result<Option<SystemTime>> {
        let Backend::Store { store, path, .. } = &self.0 else { return Ok(None) };
        match block_on(store.head(path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            meta => Ok(Some(meta?.last_modified.into())),
        }
    }

    /// Returns the modification times of a store's objects directly under this prefix, by URL.
    pub fn list_modified(&self) -> io::Result<BTreeMap<Vec<u8>, SystemTime>> {
        let Backend::Store { root, store, path } = &self.0 else { return Ok(BTreeMap::new()) };
        let prefix = (!path.as_ref().is_empty()).then_some(path);
        let times =
            block_on(store.list_with_delimiter(prefix))?.objects.into_iter().map(|object| {
                let key = keys::unescape_key(object.location.as_ref());
                (format!("{root}/{key}").into_bytes(), object.last_modified.into())
            });
        Ok(times.collect_btree())
    }

    /// Returns the object's length, or `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the store cannot be accessed.
    pub fn length(&self) -> io::Result<Option<u64>> {
        match &self.0 {
            Backend::Directory(path) => local::length(path),
            Backend::Store { .. } => Ok(self.stat()?.map(|(length, _)| length)),
        }
    }

    /// Lists the URLs and lengths of all objects under this prefix, in byte order. Skips empty
    /// directory markers.
    ///
    /// # Errors
    /// Fails if the store cannot be accessed.
    pub fn list(&self) -> io::Result<Vec<(Vec<u8>, u64)>> {
        let mut objects = Vec::new();
        match &self.0 {
            Backend::Directory(path) => local::list(path, &mut objects)?,
            Backend::Store { root, store, path } => {
                visit_objects(store, path, &mut |key, meta| {
                    objects.push((format!("{root}/{key}").into_bytes(), meta.size));
                })?;
            }
        }
        objects.sort();
        Ok(objects)
    }

    /// Lists a store's objects directly under this prefix: the name for [`ObjectUrl::child`], the
    /// length and the modification time of each.
    ///
    /// # Errors
    /// Fails if the store cannot be accessed, or the location is a local directory.
    pub fn list_children(&self) -> io::Result<Vec<(String, u64, SystemTime)>> {
        let Backend::Store { store, path, .. } = &self.0 else {
            return Err(io::Error::other("a local directory cannot be listed as a prefix"));
        };
        let (prefix, mut children) = (key_prefix(path), Vec::new());
        visit_objects(store, path, &mut |key, meta| {
            if let Some(name) = key.strip_prefix(&prefix).filter(|name| !name.contains('/')) {
                children.push((name.to_owned(), meta.size, meta.last_modified.into()));
            }
        })?;
        Ok(children)
    }

    /// Uploads a file to this object, which stays invisible until [`Upload::finish`].
    pub fn upload(&self, file: &FilePath) -> io::Result<Upload> {
        let (store, path) = match &self.0 {
            Backend::Directory(path) => {
                return Ok(Upload(PendingUpload::File(local::LocalUpload::new(file, path)?)));
            }
            Backend::Store { store, path, .. } => (store, path),
        };
        let mut source = std::fs::File::open(file)?;
        let bytes = source.metadata()?.len();
        let mut upload = PendingMultipart::start(store, path)?;
        loop {
            let mut part = Vec::new();
            (&mut source).take(part_bytes(bytes)).read_to_end(&mut part)?;
            if part.is_empty() {
                return Ok(Upload(PendingUpload::Parts(upload)));
            }
            upload.put_part(part)?;
        }
    }

    /// Deletes the object. Succeeds if it does not exist.
    ///
    /// # Errors
    /// Fails if the store cannot be accessed.
    pub fn remove(&self) -> io::Result<()> {
        let removed = match &self.0 {
            Backend::Directory(path) => std::fs::remove_file(path),
            Backend::Store { store, path, .. } => block_on(store.delete(path)),
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Removes the uploads left by killed processes, where the backend can find them. No upload may
    /// be in progress.
    pub fn remove_stale_uploads(&self) {
        if let Backend::Directory(path) = &self.0 {
            local::remove_stale_uploads(path);
        }
    }

    /// Reads the whole object.
    ///
    /// # Errors
    /// Fails if the object does not exist or cannot be read.
    pub fn read(&self) -> io::Result<Bytes> {
        match &self.0 {
            Backend::Directory(path) => std::fs::read(path).map(Bytes::from),
            Backend::Store { store, path, .. } => {
                block_on(async { store.get(path).await?.bytes().await })
            }
        }
    }

    /// Reads the whole object and its ETag.
    pub fn read_with_etag(&self) -> io::Result<(Bytes, Option<String>)> {
        let Backend::Store { store, path, .. } = &self.0 else { return Ok((self.read()?, None)) };
        block_on(async {
            let reply = store.get(path).await?;
            let etag =
                reply.meta.e_tag.as_deref().map(|etag| etag.trim_start_matches("W/").to_owned());
            Ok((reply.bytes().await?, etag))
        })
    }

    /// Writes the object if it still has this ETag or, without one, does not exist. Returns whether it
    /// now has this content, which must therefore be unique.
    pub fn write_if(&self, bytes: Bytes, e_tag: Option<String>) -> io::Result<bool> {
        use object_store::Error::{AlreadyExists, NotImplemented, Precondition};
        let Backend::Store { store, path, .. } = &self.0 else {
            return self.write(bytes).map(|()| true);
        };
        let mode = match e_tag {
            Some(_) => PutMode::Update(UpdateVersion { e_tag, version: None }),
            None => PutMode::Create,
        };
        match block_on(async { Ok(store.put_opts(path, bytes.clone().into(), mode.into()).await) })?
        {
            Ok(_) => Ok(true),
            // A retry fails like this if only the first response was lost.
            Err(AlreadyExists { .. } | Precondition { .. }) => {
                Ok(self.read().is_ok_and(|found| found == bytes))
            }
            // The user has set `AWS_CONDITIONAL_PUT=disabled`.
            Err(NotImplemented { .. }) => self.write(bytes).map(|()| true),
            Err(error) => Err(to_io_error(error)),
        }
    }

    /// Returns the names of all objects under this prefix, relative to it.
    pub fn list_names(&self) -> io::Result<Vec<String>> {
        let prefix = match &self.0 {
            Backend::Directory(path) => format!("file://{}", path.join("").display()),
            Backend::Store { root, path, .. } => format!("{root}/{}", key_prefix(path)),
        };
        let name = |url: &[u8]| {
            String::from_utf8_lossy(url.strip_prefix(prefix.as_bytes()).unwrap_or(url)).into_owned()
        };
        Ok(self.list()?.iter().map(|(url, _)| name(url)).collect())
    }

    /// Creates or overwrites the object.
    ///
    /// # Errors
    /// Fails if the object cannot be written.
    pub fn write(&self, bytes: impl Into<Bytes>) -> io::Result<()> {
        let bytes = bytes.into();
        match &self.0 {
            Backend::Directory(path) => {
                if let Some(dir) = path.parent() {
                    std::fs::create_dir_all(dir)?;
                }
                std::fs::write(path, bytes)
            }
            Backend::Store { store, path, .. } => block_on(store.put(path, bytes.into())).map(drop),
        }
    }
}

/// Returns the literal text with which the keys under `path` start.
fn key_prefix(path: &Path) -> String {
    match path.as_ref() {
        "" => String::new(),
        escaped => keys::unescape_key(escaped) + "/",
    }
}

/// Visits all objects under `path` with their literal keys. Skips empty directory markers.
fn visit_objects(
    store: &Store,
    path: &Path,
    visit: &mut (dyn FnMut(String, ObjectMeta) + Send),
) -> io::Result<()> {
    // A trailing space is escaped only at the end of a key, and a prefix is not the end.
    let escaped = keys::escape_key(&(key_prefix(path) + "x"));
    let prefix =
        escaped.strip_suffix("/x").map(Path::parse).transpose().map_err(io::Error::other)?;
    block_on(async {
        let mut entries = store.list(prefix.as_ref());
        while let Some(entry) = entries.next().await.transpose()? {
            let key = keys::unescape_key(entry.location.as_ref());
            let is_dir_marker = key.ends_with('/') || key.ends_with("_$folder$");
            if entry.size > 0 || !is_dir_marker {
                visit(key, entry);
            }
        }
        Ok(())
    })
}

/// An unfinished, invisible upload. Dropping it aborts the upload.
pub struct Upload(PendingUpload);

enum PendingUpload {
    File(local::LocalUpload),
    Parts(PendingMultipart),
}

impl Upload {
    /// Completes the upload atomically and durably.
    pub fn finish(self) -> io::Result<()> {
        match self.0 {
            PendingUpload::File(upload) => upload.finish(),
            PendingUpload::Parts(mut upload) => upload.finish(),
        }
    }
}

/// Returns the error for an object that is no longer the version that was opened.
pub fn replaced() -> io::Error {
    io::Error::other("the object was replaced while it was being read")
}

/// Returns an ETag without its quotes, and without the mark that a compressing proxy adds.
fn bare_etag(etag: &str) -> &str {
    etag.trim_start_matches("W/").trim_matches('"')
}

/// A random-access reader of one version of an object, which caches the last fetched chunk.
pub struct ObjectReader {
    location: ObjectUrl,
    bytes: u64,
    etag: Option<String>,
    chunk_bytes: u64,
    chunk: Mutex<(u64, Bytes)>,
}

impl ObjectReader {
    /// Opens the current version of an object, of which it fetches `chunk_bytes` at a time.
    pub fn open(location: &ObjectUrl, chunk_bytes: u64) -> io::Result<Self> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, "no such object");
        let (bytes, etag) = location.stat()?.ok_or_else(missing)?;
        let (location, chunk_bytes) = (location.clone(), chunk_bytes.max(1));
        Ok(Self { location, bytes, etag, chunk_bytes, chunk: Mutex::default() })
    }

    /// Returns the object's length.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns a checksum of the object's ETag.
    pub fn version(&self) -> u32 {
        crc32c::crc32c(self.etag.as_deref().map(bare_etag).unwrap_or_default().as_bytes())
    }

    /// Fetches a range on the condition that the object is unchanged.
    fn fetch(&self, range: Range<u64>) -> io::Result<Bytes> {
        let Backend::Store { store, path, .. } = &self.location.0 else {
            return Err(io::Error::other("a local file cannot be read as an object"));
        };
        // A weak ETag never matches.
        let if_match = self.etag.clone().filter(|etag| !etag.starts_with("W/"));
        let options = GetOptions { if_match, range: Some(range.into()), ..GetOptions::default() };
        let fetch = async {
            let reply = match store.get_opts(path, options).await {
                Err(object_store::Error::Precondition { .. }) => return Ok(None),
                reply => reply?,
            };
            // Some services ignore the condition.
            let etags = self.etag.as_deref().zip(reply.meta.e_tag.as_deref());
            if reply.meta.size != self.bytes
                || etags.is_some_and(|(opened, found)| bare_etag(opened) != bare_etag(found))
            {
                return Ok(None);
            }
            reply.bytes().await.map(Some)
        };
        block_on(fetch)?.ok_or_else(replaced)
    }

    /// Reads at `offset`. Returns 0 at EOF.
    pub fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        if offset >= self.bytes {
            return Ok(0);
        }
        let mut chunk = self.chunk.lock().unwrap_or_else(PoisonError::into_inner);
        let is_cached =
            |(start, bytes): &(u64, Bytes)| (*start..*start + bytes.len() as u64).contains(&offset);
        if !is_cached(&chunk) {
            let end = self.bytes.min(offset.saturating_add(self.chunk_bytes));
            // One connection is slow, so a chunk beyond the usual size is fetched over several.
            let step = if self.chunk_bytes > CHUNK_BYTES {
                self.chunk_bytes / THREADS as u64
            } else {
                CHUNK_BYTES
            };
            let starts: Vec<u64> = (offset..end).step_by(step as usize).collect();
            let fetch = |start: &u64| self.fetch(*start..end.min(start + step));
            *chunk = Default::default();
            let pieces: Vec<Bytes> = try_map(&starts, fetch).collect::<io::Result<_>>()?;
            *chunk = (
                offset,
                if let [only] = &pieces[..] { only.clone() } else { pieces.concat().into() },
            );
        }
        let (start, bytes) = &*chunk;
        let from = usize::try_from(offset - start).unwrap_or(usize::MAX);
        let available = bytes.get(from..).unwrap_or_default();
        let length = available.len().min(buf.len());
        if length == 0 && !buf.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let (Some(buf), Some(available)) = (buf.get_mut(..length), available.get(..length)) {
            buf.copy_from_slice(available);
        }
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_size_respects_part_limit() {
        for bytes in [0, 1, PART_BYTES * PARTS_MAX, PART_BYTES * PARTS_MAX + 1, 5 << 40] {
            let part = part_bytes(bytes);
            assert!(part >= PART_BYTES && bytes.div_ceil(part) <= PARTS_MAX, "{bytes}");
        }
    }

    #[test]
    fn any_file_name_is_a_key() {
        let dir = tempfile::tempdir().expect("temp dir");
        let names = ["part#1", "50%", "a b", "what?", "x[1]", "per%20cent", "\u{e4}"];
        let root = format!("file://{}", dir.path().display());
        for name in names {
            std::fs::write(dir.path().join(name), name).expect("written");
        }
        std::fs::write(dir.path().join(".mr-upload-1"), "left").expect("written");
        let location = ObjectUrl::parse(root.as_bytes()).expect("valid URL");
        let listed = location.list().expect("listed");
        assert_eq!(listed.len(), names.len());
        for (url, length) in listed {
            let object = ObjectUrl::parse_verbatim(&url).expect("valid URL").read().expect("read");
            assert!(url.ends_with(&object) && length == object.len() as u64);
        }
        location.remove_stale_uploads();
        assert!(!dir.path().join(".mr-upload-1").exists());
        for (url, is_valid) in
            [("file://localhost/a", true), ("file://a", false), ("file://", false)]
        {
            assert_eq!(ObjectUrl::parse(url.as_bytes()).is_ok(), is_valid, "{url}");
        }
    }

    #[test]
    fn lists_unusual_keys_and_skips_dir_markers() {
        let root = "memory:///odd";
        for key in ["a//b", "/x", "c/", "./d", "e\n"] {
            let url = format!("{root}/{key}");
            ObjectUrl::parse_verbatim(url.as_bytes())
                .expect("valid URL")
                .write(key)
                .expect("written");
        }
        for dir in ["f/", "g_$folder$"] {
            let url = format!("{root}/{dir}");
            ObjectUrl::parse_verbatim(url.as_bytes())
                .expect("valid URL")
                .write("")
                .expect("written");
        }
        let listed = ObjectUrl::parse(root.as_bytes()).expect("valid URL").list().expect("listed");
        assert_eq!(listed.len(), 5, "{listed:?}");
        for (url, _) in listed {
            let object = ObjectUrl::parse_verbatim(&url).expect("valid URL").read().expect("read");
            assert!(url.ends_with(&object));
        }
    }

    #[test]
    fn listed_names_are_literal_under_any_prefix() {
        let names = ["\u{e4}", "%C3%A4", "50%", "a#b?", "[{*^|~}]", " x ", "e\n", "\u{f8fe}", ".."];
        for prefix in names {
            let root = format!("memory:///literal/{prefix}");
            let location = ObjectUrl::parse(root.as_bytes()).expect("valid URL");
            location.child("below").child("x").write("x").expect("written");
            for name in names {
                let url = format!("{root}/{name}");
                ObjectUrl::parse(url.as_bytes()).expect("valid URL").write(name).expect("written");
            }
            let listed = location.list_children().expect("listed");
            assert_eq!(listed.len(), names.len(), "{prefix:?}: {listed:?}");
            for (name, ..) in listed {
                assert_eq!(location.child(&name).read().expect("read"), name);
                location.child(&name).remove().expect("removed");
            }
            assert_eq!(location.list_children().expect("listed"), []);
        }
    }

    #[test]
    fn upload_is_invisible_until_finished() {
        let dir = tempfile::tempdir().expect("temp dir");
        let root = format!("file://{}", dir.path().display());
        for root in [root.as_str(), "memory:///objects/test"] {
            let location = ObjectUrl::parse(format!("{root}/out/").as_bytes()).expect("valid URL");
            assert_eq!(location.list().expect("listed"), []);
            let file = dir.path().join("bytes");
            let bytes: Vec<u8> =
                (0..PART_BYTES as usize * 2 + 5).map(|index| (index % 251) as u8).collect();
            std::fs::write(&file, &bytes).expect("written");
            let object = location.child("a b");
            drop(object.upload(&file).expect("uploaded"));
            assert_eq!(object.length().expect("stat"), None, "the upload was aborted");
            let upload = object.upload(&file).expect("uploaded");
            assert_eq!(object.length().expect("stat"), None, "the upload is unfinished");
            upload.finish().expect("finished");
            let length = bytes.len() as u64;
            assert_eq!(object.length().expect("stat"), Some(length));
            let url = format!("{root}/out/a b").into_bytes();
            assert_eq!(location.list().expect("listed"), [(url.clone(), length)]);
            // A local file is read directly.
            if object.file().is_none() {
                let reader = ObjectReader::open(&object, 1000).expect("opened");
                assert_eq!(reader.bytes(), length);
                let mut buf = [0; 700];
                for offset in [0_u64, 700, 1400, length - 1, 5, length] {
                    let read = reader.read_at(&mut buf, offset).expect("read");
                    let expected = &bytes[offset as usize..][..read];
                    assert!(&buf[..read] == expected && (read > 0 || offset == length), "{offset}");
                }
            }
            object.remove().expect("removed");
            object.remove().expect("removal is idempotent");
            assert_eq!(location.list().expect("listed"), []);
        }
    }

    #[test]
    fn rejects_invalid_url() {
        for bad in ["gs://bucket/key", "file://host/x", "file:///a//b/../c", "nothing"] {
            assert!(ObjectUrl::parse(bad.as_bytes()).is_err(), "{bad}");
        }
        assert!(is_url(b"s3://bucket/key") && !is_url(b"s3:/bucket") && !is_url(b"a/b://c"));
    }
}
