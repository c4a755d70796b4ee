//! A snapshot without a file, for a disk that has no room for one.
//!
//! The build only measures and hashes the export. Each receiver then gets a new export of the same
//! view, which yields the same bytes.

use kontiki_kv::{Export, SharedView};
use kontiki_raft::SnapshotMeta;

use crate::error::BoxError;

/// The most receivers at a time.
const CURSORS_MAX: usize = 4;

/// The bytes kept before the last chunk, since a receiver that restarts loses its partial block.
const REWIND_BYTES: u64 = 128 << 10;

pub(crate) struct SnapshotStream {
    pub(crate) meta: SnapshotMeta,
    /// An export that is never advanced.
    origin: Export<SharedView>,
    /// The most recently used one is last.
    cursors: Vec<Cursor>,
}

struct Cursor {
    export: Export<SharedView>,
    /// The snapshot's bytes from `start` up to the export's position.
    window: Vec<u8>,
    start: u64,
    /// The end of the last read.
    next: u64,
}

impl SnapshotStream {
    pub(crate) fn new(meta: SnapshotMeta, origin: Export<SharedView>) -> Self {
        Self { meta, origin, cursors: Vec::new() }
    }

    /// Reads up to `max` bytes at the start, or near the end of an earlier read. Seeking elsewhere
    /// would block the stage for as long as a build takes.
    pub(crate) fn read_chunk(&mut self, offset: u64, max: usize) -> Result<Vec<u8>, BoxError> {
        let covers = |it: &Cursor| offset > 0 && (it.start..it.next).contains(&offset);
        // Receivers at the same offset are interchangeable. Any other read repeats part of the last.
        let position = self.cursors.iter().position(|it| it.next == offset);
        let mut cursor = match position.or_else(|| self.cursors.iter().rposition(covers)) {
            Some(position) => self.cursors.remove(position),
            None if offset == 0 => {
                let export = self.origin.restarted().ok_or("the view cannot be shared")?;
                Cursor { export, window: Vec::new(), start: 0, next: 0 }
            }
            None => return Err("a streamed snapshot cannot resume at that offset".into()),
        };
        let start = cursor.start.max(offset.saturating_sub(REWIND_BYTES));
        cursor.window.drain(..(start - cursor.start) as usize);
        cursor.start = start;
        let from = (offset - start) as usize;
        while cursor.window.len() < from + max
            && let Some(frame) = cursor.export.next()
        {
            cursor.window.extend_from_slice(&frame?);
        }
        let chunk = cursor.window[from..cursor.window.len().min(from + max)].to_vec();
        cursor.next = offset + chunk.len() as u64;
        if self.cursors.len() == CURSORS_MAX {
            self.cursors.remove(0);
        }
        self.cursors.push(cursor);
        Ok(chunk)
    }
}
