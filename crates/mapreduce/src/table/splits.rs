//! Alignment of input splits to row boundaries, in tables whose cells may contain line breaks.
//!
//! Whether a line break is inside a quoted cell depends on all the text before it, so planning
//! scans the file once and tracks only its quotes.

use std::collections::BTreeMap;
use std::io;

use kontiki_objects::is_remote;
use kontiki_objects::parallel::try_map;
use memchr::memchr_iter;
use serde::{Deserialize, Serialize};

use super::options::Escape;
use super::quotes::QuoteTracker;
use crate::input::InputSource;
use crate::input_plan::{Codec, MapTask, Part};

/// The read size.
const CHUNK_BYTES: usize = 256 << 10;

/// The fetch size for an object.
const READ_AHEAD_BYTES: u64 = 16 << 20;

/// The number of equal objects that are read sooner by a task each than by the driver's scan. An
/// object with no greater share of the input stays whole.
const SCANNED_OBJECTS_MAX: u64 = 8;

/// The first line number of each part, by file number and start offset. Unsplit files are omitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstLines(BTreeMap<u32, Vec<(u64, u64)>>);

impl FirstLines {
    /// Returns the 1-based number of the line that starts at `offset`, if known.
    pub(super) fn line(&self, file: u32, offset: u64) -> Option<u64> {
        if offset == 0 {
            return Some(1);
        }
        let starts = self.0.get(&file)?;
        starts.iter().find(|(start, _)| *start == offset).map(|(_, line)| *line)
    }
}

/// The properties of a table's layout that affect its row boundaries.
#[derive(Debug, Clone, Copy)]
pub(super) struct Quoting {
    /// The cell separator, if known.
    pub(super) separator: Option<u8>,
    pub(super) escape: Escape,
    /// The offset of the first row.
    pub(super) data_start: u64,
}

/// Moves split boundaries forward to the next row boundary, in the files for which `quoting`
/// returns a value. This may leave a part empty.
///
/// # Errors
/// Fails if a file cannot be read.
pub(super) fn align(
    tasks: &mut [MapTask],
    quoting: &(dyn Fn(&Part) -> Option<Quoting> + Sync),
) -> io::Result<FirstLines> {
    let total: u64 = tasks.iter().map(MapTask::bytes).sum();
    let mut files: BTreeMap<u32, Vec<&mut Part>> = BTreeMap::new();
    let parts = tasks.iter_mut().flat_map(|task| &mut task.parts);
    for part in parts.filter(|part| {
        part.codec == Codec::Plain && part.keys.is_none() && part.bytes() < part.file_bytes
    }) {
        files.entry(part.file).or_default().push(part);
    }
    let scan = |parts: &Vec<&mut Part>| {
        let [first, _, ..] = parts.as_slice() else { return Ok(None) };
        let Some(quoting) = quoting(first) else { return Ok(None) };
        let planned: Vec<u64> = parts.iter().skip(1).map(|part| part.start).collect();
        if is_remote(&first.name) && first.file_bytes <= total / SCANNED_OBJECTS_MAX {
            return Ok(Some(vec![(first.file_bytes, 0); planned.len()]));
        }
        row_starts(&first.name, first.file_bytes, quoting, &planned).map(Some)
    };
    let files: Vec<Vec<&mut Part>> = files.into_values().collect();
    // The scan of an object is parallel by itself, and needs more memory.
    let is_local =
        |parts: &Vec<&mut Part>| parts.first().is_some_and(|part| !is_remote(&part.name));
    let batches = files.chunk_by(|a, b| is_local(a) && is_local(b));
    let scans: Vec<_> =
        batches.flat_map(|batch| try_map(batch, scan)).collect::<io::Result<_>>()?;
    let mut lines = FirstLines::default();
    for (mut parts, starts) in files.into_iter().zip(scans) {
        let first = parts.first().map(|part| (part.file, part.file_bytes));
        let Some(((file, length), starts)) = first.zip(starts) else { continue };
        let ends = starts.iter().map(|(start, _)| *start).chain([length]);
        let part_starts = [0].into_iter().chain(starts.iter().map(|(start, _)| *start));
        for (part, (start, end)) in parts.iter_mut().zip(part_starts.zip(ends)) {
            (part.start, part.end) = (start, end);
        }
        lines.0.insert(file, starts);
    }
    Ok(lines)
}

/// Aligns the splits of `.csv`, `.tsv` and `.tab` files to row boundaries for line-oriented jobs,
/// so that commands receive whole rows even if cells contain line breaks.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn align_to_rows(tasks: &mut [MapTask]) -> io::Result<()> {
    const ENDINGS: [&[u8]; 3] = [b".csv", b".tsv", b".tab"];
    let is_table = |part: &Part| {
        let name = part.name.to_ascii_lowercase();
        ENDINGS.iter().any(|extension| name.ends_with(extension))
    };
    let quoting = Quoting { separator: None, escape: Escape::Doubled, data_start: 0 };
    align(tasks, &|part| is_table(part).then_some(quoting)).map(|_| ())
}

/// Returns the offset and line number of the first row at or after each planned offset.
fn row_starts(
    name: &[u8],
    length: u64,
    quoting: Quoting,
    planned: &[u64],
) -> io::Result<Vec<(u64, u64)>> {
    let (file, _) = InputSource::open_with_chunk_size(name, READ_AHEAD_BYTES)?;
    let mut quotes = QuoteTracker::new(quoting.separator, quoting.escape);
    let mut buf = vec![0; CHUNK_BYTES];
    let (mut offset, mut line) = (0_u64, 1_u64);
    let mut starts = Vec::with_capacity(planned.len());
    let mut targets = planned.iter().copied().peekable();
    while offset < length
        && let Some(next) = targets.peek().copied()
    {
        // Stop one byte early, so that a row starting exactly at the planned offset is found.
        let next = next.max(quoting.data_start + 1) - 1;
        let limit = if offset < quoting.data_start {
            quoting.data_start
        } else if offset < next {
            next
        } else {
            length
        };
        let read_bytes = usize::try_from(limit - offset).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
        let read = file.read_at(buf.get_mut(..read_bytes).unwrap_or_default(), offset)?;
        let bytes = buf.get(..read).unwrap_or_default();
        if read == 0 {
            break;
        }
        let mut consumed = read;
        let mut is_start = false;
        if offset < quoting.data_start {
            // Title lines above the table may have unbalanced quotes, so ignore them.
        } else if offset < next {
            // A byte-order mark is not part of the first cell.
            let has_bom = offset == 0 && bytes.starts_with(b"\xef\xbb\xbf");
            quotes.scan_long(bytes.get(if has_bom { 3 } else { 0 }..).unwrap_or_default());
        } else if let Some(end) = quotes.scan_row(bytes) {
            (consumed, is_start) = (end, true);
        }
        line += memchr_iter(b'\n', bytes.get(..consumed).unwrap_or_default()).count() as u64;
        offset += consumed as u64;
        while is_start && targets.next_if(|next| *next <= offset).is_some() {
            starts.push((offset, line));
        }
    }
    starts.resize(planned.len(), (length, line));
    Ok(starts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::{list, plan};

    #[test]
    fn splits_start_at_row_boundaries() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.csv");
        let rows: Vec<String> =
            (0..200).map(|n| format!("{n},\"first\n{n},\"\"second\"\"\n\",7\n")).collect();
        let text = format!("a \"title\nn,text,seven\n{}", rows.concat());
        std::fs::write(&path, &text).unwrap();
        let begin = text.find("0,").unwrap() as u64;
        for split_bytes in [1, 7, 30, 100, 1000, 10_000] {
            let files = list(&[path.to_str().unwrap()]).unwrap();
            let mut tasks = plan(&files, split_bytes);
            let quoting =
                Quoting { separator: Some(b','), escape: Escape::Doubled, data_start: begin };
            let lines = align(&mut tasks, &|_| Some(quoting)).unwrap();
            let mut parts: Vec<&Part> = tasks.iter().flat_map(|task| &task.parts).collect();
            parts.sort_by_key(|part| (part.start, part.end));
            let mut end = 0;
            for part in parts {
                assert_eq!(part.start, end);
                end = part.end;
                let before = &text[..part.start as usize];
                let is_row = rows.iter().any(|row| text[before.len()..].starts_with(row.as_str()));
                assert!(is_row || part.start == 0 || end == text.len() as u64, "{part:?}");
                let line = before.matches('\n').count() as u64 + 1;
                assert_eq!(lines.line(0, part.start), Some(line));
            }
            assert_eq!(end, text.len() as u64);
        }
    }
}
