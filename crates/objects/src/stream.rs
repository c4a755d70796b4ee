//! Sequential reads and writes of objects, without a local copy.

use std::io::{self, Read, Write};

use object_store::GetOptions;

use super::multipart::PendingMultipart;
use super::{Backend, CHUNK_BYTES, ObjectReader, ObjectUrl, PARTS_MAX, block_on};

/// The part size of an upload of unknown length.
const STREAM_PART_BYTES: u64 = 16 << 20;

/// Returns the size of the part that follows `parts` others.
///
/// Cloudflare R2 requires equal parts. They grow only when the upload is about to run out of parts,
/// so that other stores can still take it.
fn part_bytes(parts: u64) -> usize {
    let doublings = parts.saturating_sub(PARTS_MAX - 1000).div_ceil(100);
    (STREAM_PART_BYTES << doublings.min(8)) as usize
}

impl ObjectUrl {
    /// Starts an upload of unknown length to an object store.
    ///
    /// # Errors
    /// Fails if the upload cannot be started, or the location is a local file.
    pub fn create(&self) -> io::Result<ObjectWriter> {
        let Backend::Store { store, path, .. } = &self.0 else {
            return Err(io::Error::other("a local file cannot be written as an object"));
        };
        let upload = PendingMultipart::start(store, path)?;
        Ok(ObjectWriter { upload, part: Vec::new(), parts: 0 })
    }

    /// Opens an object in an object store for reading from start to end.
    ///
    /// # Errors
    /// Fails if the object does not exist.
    pub fn open(&self) -> io::Result<impl Read + use<>> {
        Ok(SequentialReader { reader: ObjectReader::open(self, CHUNK_BYTES)?, offset: 0 })
    }

    /// Reads the first and the last `bytes` bytes of an object in an object store.
    ///
    /// # Errors
    /// Fails if the object does not exist.
    pub fn read_ends(&self, bytes: u64) -> io::Result<[Vec<u8>; 2]> {
        let mut object = SequentialReader { reader: ObjectReader::open(self, bytes)?, offset: 0 };
        let last = object.reader.bytes().saturating_sub(bytes);
        let mut read = |offset| {
            let mut end = Vec::new();
            object.offset = offset;
            (&mut object).take(bytes).read_to_end(&mut end).map(|_| end)
        };
        Ok([read(0)?, read(last)?])
    }

    /// Reads at most the first `bytes` of an object in an object store, with one request.
    ///
    /// # Errors
    /// Fails if the object does not exist, or is empty.
    pub fn read_start(&self, bytes: u64) -> io::Result<Vec<u8>> {
        let Backend::Store { store, path, .. } = &self.0 else {
            return Err(io::Error::other("a local file cannot be read as an object"));
        };
        let options = GetOptions { range: Some((0..bytes).into()), ..GetOptions::default() };
        block_on(async { store.get_opts(path, options).await?.bytes().await }).map(Vec::from)
    }
}

/// A multipart upload, which stays invisible until [`ObjectWriter::finish`]. Dropping it aborts
/// the upload.
pub struct ObjectWriter {
    upload: PendingMultipart,
    part: Vec<u8>,
    parts: u64,
}

impl ObjectWriter {
    /// Completes the upload atomically and durably.
    ///
    /// # Errors
    /// Fails if the store rejects the upload.
    pub fn finish(mut self) -> io::Result<()> {
        if !self.part.is_empty() || self.parts == 0 {
            self.upload_part()?;
        }
        self.upload.finish()
    }

    fn upload_part(&mut self) -> io::Result<()> {
        self.parts += 1;
        self.upload.put_part(std::mem::take(&mut self.part))
    }
}

impl Write for ObjectWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(part_bytes(self.parts) - self.part.len());
        self.part.extend(bytes.iter().take(count));
        if self.part.len() == part_bytes(self.parts) {
            self.upload_part()?;
        }
        Ok(count)
    }

    /// Does nothing, since only the last part may be short.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for ObjectWriter {
    fn drop(&mut self) {
        // Wait for the abort, since a command exits right after a failure.
        self.upload.abort();
    }
}

struct SequentialReader {
    reader: ObjectReader,
    offset: u64,
}

impl Read for SequentialReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.reader.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_equal_until_they_run_out() {
        let sizes = || (0..PARTS_MAX).map(|parts| part_bytes(parts) as u64);
        assert!(sizes().take_while(|size| *size == STREAM_PART_BYTES).sum::<u64>() > 140 << 30);
        assert!(sizes().sum::<u64>() > 3 << 39 && sizes().all(|size| size <= 5 << 30));
    }
}
