//! Job input from a Kontiki store. Listing opens a view (a snapshot), which map tasks read in
//! ranges.
//!
//! A view lives on a single node. If that node fails, the view is lost and the job fails, because
//! no other node has the state at that index.

use std::io::{self, Read};

use bytes::Bytes;
use kontiki_client::{Client, ElementPage, ElementRow, GroupView, ViewId};

use super::{StoreUrl, block_on, client, lines, owner, to_io_error};
use crate::input_plan::{InputError, InputFile, KeyRange, ListedKeys};

/// The maximum number of ranges, and thus map tasks, per view.
const RANGES_MAX: u32 = 1024;

/// The number of ranges sampled to estimate the input size.
const SAMPLE_RANGES: usize = 8;

/// The number of bytes read from each sampled range.
const SAMPLE_BYTES: u32 = 64 << 10;

/// The page size for reading a range.
const PAGE_BYTES: u32 = 1 << 20;

/// The range that covers all positions.
const FULL_RANGE: (u64, u64) = (0, u64::MAX);

/// Opens a view on each group, and returns each view that has matching keys as an input file.
pub(crate) fn list(url: &[u8]) -> Result<Vec<InputFile>, InputError> {
    let name = || String::from_utf8_lossy(url).into_owned();
    let failed = |source| InputError::Unreadable { name: name(), source };
    let parsed = StoreUrl::parse(url).map_err(failed)?;
    let listed = block_on(async {
        // A job may begin or end while the views open. Readers find the owners of longer prefixes.
        let client = client(&parsed.addresses, true).await?;
        owner::check_unowned(&client, &parsed.prefix).await?;
        let views = client.open_views().await.map_err(|error| to_io_error(&error))?;
        owner::check_unowned(&client, &parsed.prefix).await?;
        if views.has_barrier_failed() {
            views.close().await;
            return Err(io::Error::other(
                "no snapshot barrier was established, so the job could see only part of a \
                 cross-group transaction; run it again",
            ));
        }
        let mut files = Vec::new();
        for GroupView { address, node, opened, .. } in views.groups.iter().cloned() {
            let boundaries = node.cut_view(opened.view, &parsed.prefix, RANGES_MAX).await;
            let boundaries = boundaries.map_err(|error| to_io_error(&error))?;
            let bytes =
                estimate_bytes(&node, opened.view, &parsed.prefix, opened.keys, &boundaries)
                    .await?;
            if bytes == 0 {
                // Best effort: the view would also expire by itself.
                let _ = node.close_view(opened.view).await;
                continue;
            }
            let (view, index) = (opened.view.0, opened.applied_index);
            let keys = ListedKeys { address, view, index, cuts: boundaries, values_only: false };
            files.push(InputFile { keys: Some(keys), ..InputFile::plain(url.to_vec(), bytes) });
        }
        Ok(files)
    });
    let files = listed.map_err(failed)?;
    if files.is_empty() {
        return Err(InputError::Absent(format!("key with the prefix of {}", name())));
    }
    Ok(files)
}

/// Estimates the size of the prefix's keys as lines. Returns 0 if there are no such keys.
async fn estimate_bytes(
    client: &Client,
    view: ViewId,
    prefix: &Bytes,
    keys: u64,
    boundaries: &[u64],
) -> io::Result<u64> {
    let ranges: Vec<(u64, u64)> = boundaries.windows(2).filter_map(pair).collect();
    let (mut bytes, mut scanned) = (0, 0);
    for range in ranges.iter().step_by(ranges.len().div_ceil(SAMPLE_RANGES).max(1)) {
        let page = client.read_view_elements(view, prefix, *range, None, SAMPLE_BYTES).await;
        let page = page.map_err(|error| to_io_error(&error))?;
        bytes += page_bytes(&page);
        scanned += page.looked_at;
    }
    if bytes > 0 {
        let estimate = u128::from(bytes) * u128::from(keys) / u128::from(scanned.max(1));
        return Ok(u64::try_from(estimate).unwrap_or(u64::MAX).max(bytes));
    }
    let first = first_page(client, view, prefix).await?;
    Ok(page_bytes(&first))
}

fn pair(window: &[u64]) -> Option<(u64, u64)> {
    Some((*window.first()?, *window.get(1)?))
}

fn page_bytes(page: &ElementPage) -> u64 {
    let row_bytes = |row: &ElementRow| {
        let elements = row.elements.iter();
        let parts = elements.map(|parts| parts.iter().map(|part| part.len() + 1).sum::<usize>());
        parts.map(|bytes| (row.key.len() + bytes + 1) as u64).sum::<u64>()
    };
    page.rows.iter().map(row_bytes).sum()
}

/// Returns the first page that contains a key, or an empty page if there is none.
async fn first_page(client: &Client, view: ViewId, prefix: &Bytes) -> io::Result<ElementPage> {
    let mut after = None;
    loop {
        let page = client.read_view_elements(view, prefix, FULL_RANGE, after, 1).await;
        let page = page.map_err(|error| to_io_error(&error))?;
        if !page.rows.is_empty() || page.last.is_none() {
            return Ok(page);
        }
        after = page.last;
    }
}

/// Samples up to `per_range` lines from each of up to `ranges` ranges spread over the prefix.
pub(crate) fn sample_lines(
    url: &[u8],
    keys: &ListedKeys,
    ranges: u64,
    per_range: usize,
) -> io::Result<Vec<Vec<u8>>> {
    let prefix = StoreUrl::parse(url)?.prefix;
    let mut samples = Vec::new();
    for range in keys.ranges(ranges) {
        let mut reader = KeysReader::new(&prefix, range, SAMPLE_BYTES.min(8 << 10));
        reader.fill()?;
        let lines = reader.lines.split_inclusive(|byte| *byte == b'\n').take(per_range);
        samples.extend(lines.map(|line| line.strip_suffix(b"\n").unwrap_or(line).to_vec()));
    }
    Ok(samples)
}

/// A reader that streams a key range as lines.
pub(crate) struct KeysReader {
    prefix: Bytes,
    range: KeyRange,
    page_bytes: u32,
    after: Option<Bytes>,
    at_end: bool,
    lines: Vec<u8>,
    consumed: usize,
}

impl KeysReader {
    /// Creates a reader for a range of the keys under `url`.
    pub(crate) fn open(url: &[u8], range: KeyRange) -> io::Result<Self> {
        Ok(Self::new(&StoreUrl::parse(url)?.prefix, range, PAGE_BYTES))
    }

    fn new(prefix: &Bytes, range: KeyRange, page_bytes: u32) -> Self {
        let (prefix, lines) = (prefix.clone(), Vec::new());
        Self { prefix, range, page_bytes, after: None, at_end: false, lines, consumed: 0 }
    }

    /// Fetches the next non-empty page of lines, unless the range is exhausted.
    fn fill(&mut self) -> io::Result<()> {
        self.lines.clear();
        self.consumed = 0;
        while self.lines.is_empty() && !self.at_end {
            let KeyRange { address, view, index, from, to, values_only } = &self.range;
            let after = self.after.take();
            let read = block_on(async {
                let client = client(std::slice::from_ref(address), false).await?;
                let (view, range) = (ViewId(*view), (*from, *to));
                let (prefix, limit) = (&self.prefix, self.page_bytes);
                let page = client.read_view_elements(view, prefix, range, after, limit);
                page.await.map_err(|error| to_io_error(&error))
            });
            let page = read.map_err(|error| {
                let message = format!("the keys as of index {index} on {address}: {error}");
                io::Error::new(error.kind(), message)
            })?;
            for ElementRow { key, elements } in &page.rows {
                owner::check_key(key)?;
                if *values_only {
                    append_values(address, key, elements, &mut self.lines)?;
                    continue;
                }
                let key = key.get(self.prefix.len()..).unwrap_or_default();
                for parts in elements {
                    lines::encode(key, parts, &mut self.lines);
                }
            }
            self.at_end = page.last.is_none();
            self.after = page.last;
        }
        Ok(())
    }
}

/// Appends a key's values as unescaped text, without field names, scores and stream ids.
fn append_values(
    address: &str,
    key: &[u8],
    elements: &[Vec<Bytes>],
    out: &mut Vec<u8>,
) -> io::Result<()> {
    // A view does not report types, and a sorted set looks like a hash of numbers.
    let is_number =
        |text: &[u8]| std::str::from_utf8(text).is_ok_and(|text| text.parse::<f64>().is_ok());
    let is_sorted_set =
        elements.iter().all(|parts| matches!(&parts[..], [_, score] if is_number(score)))
            && block_on(async {
                let client = client(&[address.to_owned()], true).await?;
                let kind =
                    client.command(&[b"TYPE", key]).await.map_err(|error| to_io_error(&error))?;
                Ok(kind.text().is_none_or(|kind| kind != "hash"))
            })?;
    for parts in elements {
        let first = match parts.len() {
            2 if !is_sorted_set => 1,
            ..=2 => 0,
            _ => 2,
        };
        for value in parts.iter().skip(first).step_by(2) {
            out.extend_from_slice(value);
            out.push(b'\n');
        }
    }
    Ok(())
}

impl Read for KeysReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.consumed == self.lines.len() {
            self.fill()?;
        }
        let rest = self.lines.get(self.consumed..).unwrap_or_default();
        let length = rest.len().min(buf.len());
        if let (Some(buf), Some(rest)) = (buf.get_mut(..length), rest.get(..length)) {
            buf.copy_from_slice(rest);
        }
        self.consumed += length;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_contiguous() {
        let listed = |boundaries: &[u64]| ListedKeys {
            address: "a:1".into(),
            view: 1,
            index: 2,
            cuts: boundaries.to_vec(),
            values_only: false,
        };
        let boundaries: Vec<u64> = (0..=10).map(|index| index * 10).collect();
        for wanted in [0, 1, 3, 10, 99] {
            let ranges = listed(&boundaries).ranges(wanted);
            assert_eq!(ranges.len() as u64, wanted.clamp(1, 10));
            assert_eq!((ranges[0].from, ranges[ranges.len() - 1].to), (0, 100));
            assert!(ranges.windows(2).all(|pair| pair[0].to == pair[1].from));
        }
        assert_eq!(listed(&[5, 6]).ranges(7).len(), 1);
    }
}
