//! Background verification of closed segments while the log is in use.

use std::io;
use std::path::PathBuf;

use super::frame::{self, Frame};
use super::segment::{self, Header};
use crate::disk::{Disk, File};

/// A reference to a closed segment, which may be recycled at any time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentFile {
    /// The segment's path, valid until it is recycled.
    pub path: PathBuf,
    pub(super) generation: u64,
    pub(super) end: u64,
}

impl SegmentFile {
    /// Verifies the segment, and returns the offset of the first corrupt frame, if any. Calls
    /// `on_frame` with the size of each frame, for rate limiting.
    ///
    /// # Errors
    /// Returns I/O errors, including [`io::ErrorKind::NotFound`] if the segment has since been
    /// recycled.
    pub fn first_damage<D: Disk>(
        &self,
        disk: &D,
        mut on_frame: impl FnMut(usize),
    ) -> io::Result<Option<u64>> {
        let file = disk.open(&self.path)?;
        let mut offset = segment::START as u64;
        while offset < self.end {
            let frame_size = match self.frame_at(&file, offset) {
                // A corrupt length can point past the end of the file.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
                frame_size => frame_size?,
            };
            let Some(size) = frame_size else {
                // The file may have been recycled during the read.
                let is_same_generation = read_generation(disk, self)?
                    .is_none_or(|generation| generation == self.generation);
                return if is_same_generation { Ok(Some(offset)) } else { Err(recycled_error()) };
            };
            offset += size;
            on_frame(usize::try_from(size).unwrap_or(usize::MAX));
        }
        Ok(None)
    }

    /// Returns the size of the frame at `offset`, if it is intact.
    fn frame_at<F: File>(&self, file: &F, offset: u64) -> io::Result<Option<u64>> {
        let mut bytes = vec![0; frame::HEADER];
        file.read_exact_at(&mut bytes, offset)?;
        let Some(parsed) = Frame::header(&bytes, self.generation) else { return Ok(None) };
        if parsed.size() > self.end - offset {
            return Ok(None);
        }
        bytes.resize(frame::HEADER + parsed.length as usize, 0);
        file.read_exact_at(&mut bytes, offset)?;
        Ok(Frame::parse(&bytes, self.generation).map(|(frame, _)| frame.size()))
    }
}

fn recycled_error() -> io::Error {
    io::ErrorKind::NotFound.into()
}

/// Returns the generation of the file now at the segment's path, or `None` if its header is
/// corrupt.
fn read_generation<D: Disk>(disk: &D, segment: &SegmentFile) -> io::Result<Option<u64>> {
    let mut page = vec![0; segment::PAGE];
    match disk.open(&segment.path)?.read_exact_at(&mut page, segment::HEADER as u64) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    Ok(Header::decode(&page).ok().map(|header| header.generation))
}
