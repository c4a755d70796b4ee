//! Sequential reads and writes of objects, without a local copy.

use std::io::{self, Read, Write};

use super::multipart::PendingMultipart;
use super::{Backend, CHUNK_BYTES, ObjectReader, ObjectUrl, PART_BYTES, PARTS_MAX};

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
        let missing = || io::Error::new(io::ErrorKind::NotFound, "no such object");
        let reader =
            ObjectReader::new(self.clone(), self.length()?.ok_or_else(missing)?, CHUNK_BYTES);
        Ok(SequentialReader { reader, offset: 0 })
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

    /// Returns the size of the next part. It doubles ten times over S3's limit of parts, which
    /// allows for the largest possible object.
    fn part_bytes(&self) -> usize {
        (PART_BYTES << (self.parts / (PARTS_MAX / 10)).min(9)) as usize
    }

    fn upload_part(&mut self) -> io::Result<()> {
        self.parts += 1;
        self.upload.put_part(std::mem::take(&mut self.part))
    }
}

impl Write for ObjectWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(self.part_bytes() - self.part.len());
        self.part.extend(bytes.iter().take(count));
        if self.part.len() == self.part_bytes() {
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
