//! The backup file format (docs/internals/formats.md): a writer and a validating reader.
//!
//! Invariants
//! - Each frame's checksum covers its sequence number, so missing, duplicated and reordered frames
//!   are detected.
//! - The end frame holds the total key count, so truncation is detected even at a frame boundary.

use std::borrow::Cow;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use crc32c::Crc32cReader;
use kontiki_client::{AnyRow, Lineage, Row};
use kontiki_commands::command::SETTINGS_KEY;
use kontiki_types::ByteReader;
use tempfile::SpooledData;

/// The extension of scheduled backups.
pub(super) const EXTENSION: &str = ".backup";

/// The warning about a backup or an export that is not atomic, to follow its name.
pub(super) const SPLIT_WARNING: &str = "may contain only part of a cross-group transaction";

pub(super) const MAGIC: &[u8; 7] = b"KTKBKUP";
const VERSION: u8 = 1;

/// Maximum size of a frame body, which holds one page of a view or a single larger key-value pair.
/// It fits an incompressible string of 512 MiB, the longest that Redis allows.
const BODY_MAX: u32 = 520 << 20;

/// The most bytes of a frame that are kept in memory before its checksum vouches for its length.
const UNVERIFIED_BYTES_MAX: usize = 16 << 20;

const HEADER: u8 = 1;
const ROWS: u8 = 2;
const END: u8 = 3;
/// Like `ROWS`, with a type tag per value. Written only if some value is not a string, so that
/// older releases can read any backup whose data they support.
const TYPED_ROWS: u8 = 4;

/// The header's mark for [`BackupHeader::may_split`]. It looks like a group, so older releases accept it.
const SPLIT_MARK: (u32, u64) = (u32::MAX, 1);
/// The start of [`BackupHeader::lineage`], which is disguised as groups for the same reason. Each ancestor
/// follows as two of them, with these ids.
const LINEAGE_MARK: (u32, u64) = (u32::MAX - 1, 0);
const ANCESTOR: u32 = u32::MAX - 2;
const RESTORED_AT: u32 = u32::MAX - 3;

/// The backup header, which identifies its source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct BackupHeader {
    pub(super) cluster: u64,
    /// Unix time in milliseconds, by the clock of the machine that wrote the backup.
    pub(super) taken_at_ms: u64,
    /// Epoch of the shard configuration, or 0 for an unsharded store.
    pub(super) epoch: u64,
    /// Each group, and the log index at which it was read.
    pub(super) groups: Vec<(u32, u64)>,
    /// Whether the backup may contain only part of a cross-group transaction.
    pub(super) may_split: bool,
    /// The clusters that this one descends from. `None` if an earlier release left it unrecorded.
    pub(super) lineage: Option<Lineage>,
}

impl BackupHeader {
    /// Returns the lineage, in which an unrecorded one may include any older cluster.
    pub(super) fn ancestors(&self) -> Lineage {
        self.lineage.clone().unwrap_or_else(|| Lineage::unknown_before(self.taken_at_ms))
    }

    /// Returns the ancestors that a store gains by restoring this backup at `now_ms`.
    pub(super) fn restored_lineage(&self, now_ms: u64) -> Lineage {
        // A restore follows its backup, even if the clocks disagree.
        self.ancestors().iter().chain([(self.cluster, now_ms.max(self.taken_at_ms))]).collect()
    }
}

/// The facts in a backup's header and end frame.
#[derive(Clone, Debug)]
pub(super) struct BackupSummary {
    pub(super) header: BackupHeader,
    /// The number of keys, including system keys.
    pub(super) keys: u64,
}

impl BackupSummary {
    /// The bytes needed from each end of the file, enough for a header with the most groups.
    pub(super) const BYTES: u64 = 64 << 10;

    /// Decodes both ends of a file. The key count is not verified, because the end frame's checksum
    /// depends on the number of frames.
    pub(super) fn decode([head, tail]: &[Vec<u8>; 2]) -> Option<Self> {
        let (_, header) = BackupReader::open(&head[..]).ok()?;
        let mut end = ByteReader::new(tail.last_chunk::<25>()?);
        let (length, _checksum, kind, keys) =
            (end.u32_le()?, end.u32_le()?, end.u8()?, end.u64_le()?);
        (length == 16 && kind == END).then_some(Self { header, keys })
    }
}

/// The prefix of the settings' value. 0.6.0 restores their row like any key, and they must not come
/// into effect when that store is upgraded.
pub(super) const SETTINGS_MARK: &[u8] = &[0];

/// Key and byte counts of a backup. Every store has settings, so they count only in the end frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct BackupTotals {
    pub(super) keys: u64,
    /// Total size of keys and values.
    pub(super) bytes: u64,
    /// The size of the settings' row, if there is one.
    settings_bytes: Option<u64>,
}

impl BackupTotals {
    pub(super) fn count(&mut self, rows: &[AnyRow]) {
        for it in rows {
            let bytes = (it.row.key.len() + it.row.value.len()) as u64;
            if it.row.key == SETTINGS_KEY {
                self.settings_bytes = Some(bytes);
            } else {
                self.keys += u64::from(!it.is_later_part());
                self.bytes += bytes;
            }
        }
    }

    /// Returns the numbers of keys and bytes in the end frame.
    fn of_all_rows(self) -> [u64; 2] {
        let settings_keys = u64::from(self.settings_bytes.is_some());
        [self.keys + settings_keys, self.bytes + self.settings_bytes.unwrap_or(0)]
    }
}

/// A backup writer.
pub(super) struct BackupWriter<W> {
    file: W,
    next: u64,
    totals: BackupTotals,
}

impl<W: Write> BackupWriter<W> {
    pub(super) fn new(mut file: W, header: &BackupHeader) -> io::Result<Self> {
        file.write_all(MAGIC)?;
        file.write_all(&[VERSION])?;
        let mut writer = Self { file, next: 0, totals: BackupTotals::default() };
        let mut body = Vec::new();
        for number in [header.cluster, header.taken_at_ms, header.epoch] {
            body.extend_from_slice(&number.to_le_bytes());
        }
        let mut groups = header.groups.clone();
        if let Some(lineage) = &header.lineage {
            groups.push(LINEAGE_MARK);
            groups.extend(lineage.iter().flat_map(|(id, at)| [(ANCESTOR, id), (RESTORED_AT, at)]));
        }
        // Older releases find this mark only at the end.
        groups.extend(header.may_split.then_some(SPLIT_MARK));
        for (group, applied) in groups {
            body.extend_from_slice(&group.to_le_bytes());
            body.extend_from_slice(&applied.to_le_bytes());
        }
        writer.write_frame(HEADER, &body)?;
        Ok(writer)
    }

    pub(super) fn write_rows(&mut self, rows: &[AnyRow]) -> io::Result<()> {
        let mut rows = Cow::Borrowed(rows);
        if let Some(at) = rows.iter().position(|it| it.row.key == SETTINGS_KEY) {
            let value = &mut rows.to_mut()[at].row.value;
            *value = [SETTINGS_MARK, value].concat().into();
        }
        let (rows, mut raw) = (&rows[..], Vec::new());
        let are_strings = rows.iter().all(|row| row.kind == 0);
        for AnyRow { row: Row { key, value, expires_at_ms }, kind } in rows {
            if !are_strings {
                raw.push(*kind);
            }
            raw.extend_from_slice(&length(key)?.to_le_bytes());
            raw.extend_from_slice(&length(value)?.to_le_bytes());
            raw.extend_from_slice(&expires_at_ms.unwrap_or_default().to_le_bytes());
            raw.extend_from_slice(key);
            raw.extend_from_slice(value);
        }
        self.totals.count(rows);
        let kind = if are_strings { ROWS } else { TYPED_ROWS };
        self.write_frame(kind, &lz4_flex::block::compress_prepend_size(&raw))
    }

    /// Writes the end frame and flushes. The caller must sync the file.
    pub(super) fn finish(mut self) -> io::Result<(W, BackupTotals)> {
        let body = self.totals.of_all_rows().map(u64::to_le_bytes).concat();
        self.write_frame(END, &body)?;
        self.file.flush()?;
        Ok((self.file, self.totals))
    }

    fn write_frame(&mut self, kind: u8, body: &[u8]) -> io::Result<()> {
        self.file.write_all(&length(body)?.to_le_bytes())?;
        self.file.write_all(&checksum(self.next, kind, body).to_le_bytes())?;
        self.file.write_all(&[kind])?;
        self.file.write_all(body)?;
        self.next += 1;
        Ok(())
    }
}

fn length(bytes: &[u8]) -> io::Result<u32> {
    let length = u32::try_from(bytes.len()).ok().filter(|length| *length <= BODY_MAX);
    length.ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, "data exceeds the maximum frame size")
    })
}

fn checksum(number: u64, kind: u8, body: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&number.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(crc, &[kind]), body)
}

/// An error reading a backup.
#[derive(Debug, thiserror::Error)]
pub(super) enum BackupError {
    #[error("read failed: {0}")]
    Io(#[from] io::Error),
    #[error("not a Kontiki backup: wrong magic number (for an RDB file, use `kontiki import`)")]
    BadMagic,
    #[error("unsupported format version {0}: this release reads version {VERSION}")]
    Version(u8),
    #[error("truncated at byte {0}, before the end frame")]
    Truncated(u64),
    #[error("corrupt: the frame at byte {at} {problem}")]
    Corrupt { at: u64, problem: &'static str },
}

/// A backup reader. Every returned row has passed its checksum, but the file is only known to be
/// complete at the end frame.
pub(super) struct BackupReader<R> {
    file: R,
    next: u64,
    /// Offset of the next frame.
    at: u64,
    totals: BackupTotals,
    is_ended: bool,
}

impl<R: Read> BackupReader<R> {
    pub(super) fn open(mut file: R) -> Result<(Self, BackupHeader), BackupError> {
        let mut start = Vec::new();
        (&mut file).take(MAGIC.len() as u64 + 1).read_to_end(&mut start)?;
        let version = match start.split_at_checked(MAGIC.len()) {
            Some((magic, [version])) if magic == MAGIC => *version,
            Some((magic, [])) if magic == MAGIC => return Err(BackupError::Truncated(7)),
            _ => return Err(BackupError::BadMagic),
        };
        if version != VERSION {
            return Err(BackupError::Version(version));
        }
        let at = start.len() as u64;
        let mut reader =
            Self { file, next: 0, at, totals: BackupTotals::default(), is_ended: false };
        let (kind, body) = reader.read_frame()?;
        let header = (kind == HEADER).then(|| decode_header(&body)).flatten();
        let problem = "is not a backup header";
        let header = header.ok_or(BackupError::Corrupt { at, problem })?;
        Ok((reader, header))
    }

    /// Returns the next frame's rows, or `None` after a valid end frame.
    pub(super) fn next_rows(&mut self) -> Result<Option<Vec<AnyRow>>, BackupError> {
        if self.is_ended {
            return Ok(None);
        }
        let at = self.at;
        let corrupt = |problem| BackupError::Corrupt { at, problem };
        match self.read_frame()? {
            (kind @ (ROWS | TYPED_ROWS), body) => {
                let rows =
                    decode_rows(body, kind == TYPED_ROWS).ok_or(corrupt("has malformed rows"))?;
                self.totals.count(&rows);
                Ok(Some(rows))
            }
            (END, body) => {
                let mut cursor = ByteReader::new(&body);
                let totals = [cursor.u64_le(), cursor.u64_le()];
                if totals != self.totals.of_all_rows().map(Some) || !cursor.is_empty() {
                    return Err(corrupt("has totals that do not match the contents"));
                }
                let mut more = [0];
                if self.file.read(&mut more)? > 0 {
                    return Err(corrupt("is the end frame, but more data follows"));
                }
                self.is_ended = true;
                Ok(None)
            }
            _ => Err(corrupt("has an unknown type")),
        }
    }

    pub(super) fn totals(&self) -> BackupTotals {
        self.totals
    }

    fn read_frame(&mut self) -> Result<(u8, Bytes), BackupError> {
        let mut header = Vec::new();
        (&mut self.file).take(9).read_to_end(&mut header)?;
        let mut cursor = ByteReader::new(&header);
        let truncated = BackupError::Truncated(self.at + header.len() as u64);
        let (Some(length), Some(crc), Some(kind)) = (cursor.u32_le(), cursor.u32_le(), cursor.u8())
        else {
            return Err(truncated);
        };
        let corrupt = |problem| BackupError::Corrupt { at: self.at, problem };
        if length > BODY_MAX {
            return Err(corrupt("exceeds the maximum frame size"));
        }
        let mut spool = tempfile::spooled_tempfile(UNVERIFIED_BYTES_MAX);
        let mut input = Crc32cReader::new_with_seed(
            (&mut self.file).take(length.into()),
            checksum(self.next, kind, &[]),
        );
        let copied = io::copy(&mut input, &mut spool)?;
        if copied != u64::from(length) {
            return Err(BackupError::Truncated(self.at + 9 + copied));
        }
        if input.crc32c() != crc {
            return Err(corrupt("has a checksum mismatch"));
        }
        let body = match spool.into_inner() {
            SpooledData::InMemory(body) => body.into_inner(),
            SpooledData::OnDisk(file) => {
                let mut body = vec![0; length as usize];
                file.read_exact_at(&mut body, 0)?;
                body
            }
        };
        self.at += 9 + u64::from(length);
        self.next += 1;
        Ok((kind, body.into()))
    }
}

fn decode_header(body: &[u8]) -> Option<BackupHeader> {
    let mut cursor = ByteReader::new(body);
    let mut number = || cursor.u64_le();
    let (cluster, taken_at_ms, epoch) = (number()?, number()?, number()?);
    let mut groups = Vec::new();
    while !cursor.is_empty() {
        groups.push((cursor.u32_le()?, cursor.u64_le()?));
    }
    let may_split = groups.pop_if(|last| *last == SPLIT_MARK).is_some();
    let lineage = match groups.iter().position(|group| *group == LINEAGE_MARK) {
        Some(at) => Some(decode_lineage(&groups.split_off(at)[1..])?),
        None => None,
    };
    Some(BackupHeader { cluster, taken_at_ms, epoch, groups, may_split, lineage })
}

fn decode_lineage(groups: &[(u32, u64)]) -> Option<Lineage> {
    let ancestor = |pair: &[(u32, u64)]| match *pair {
        [(ANCESTOR, cluster), (RESTORED_AT, time)] => Some((cluster, time)),
        _ => None,
    };
    groups.chunks(2).map(ancestor).collect()
}

fn decode_rows(body: Bytes, has_kinds: bool) -> Option<Vec<AnyRow>> {
    let (claimed_length, compressed) = lz4_flex::block::uncompressed_size(&body).ok()?;
    if claimed_length > BODY_MAX as usize {
        return None;
    }
    let raw = Bytes::from(lz4_flex::block::decompress(compressed, claimed_length).ok()?);
    let mut cursor = ByteReader::new(&raw);
    let mut rows = Vec::new();
    while !cursor.is_empty() {
        let kind = if has_kinds { cursor.u8()? } else { 0 };
        let (key, value) = (cursor.u32_le()? as usize, cursor.u32_le()? as usize);
        let expires_at_ms = Some(cursor.u64_le()?).filter(|at| *at > 0);
        let (key, value) = (cursor.take(key)?, cursor.take(value)?);
        let row = Row { key: raw.slice_ref(key), value: raw.slice_ref(value), expires_at_ms };
        rows.push(AnyRow { row, kind });
    }
    Some(rows)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;

    use super::*;

    fn head() -> BackupHeader {
        BackupHeader {
            cluster: 7,
            taken_at_ms: 8,
            epoch: 9,
            groups: vec![(1, 100), (2, 200)],
            may_split: false,
            lineage: None,
        }
    }

    fn row(key: &str, value: &[u8], expires_at_ms: Option<u64>) -> AnyRow {
        let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value));
        AnyRow { row: Row { key, value, expires_at_ms }, kind: 0 }
    }

    fn pages() -> Vec<Vec<AnyRow>> {
        vec![
            vec![row("a", b"1", None), row("b", &[0, 255, 10], Some(5))],
            vec![],
            vec![row("", b"", None), row("long", &[7; 5000], None)],
        ]
    }

    fn sample_backup() -> Vec<u8> {
        let mut writer = BackupWriter::new(Vec::new(), &head()).unwrap();
        for page in pages() {
            writer.write_rows(&page).unwrap();
        }
        let (file, totals) = writer.finish().unwrap();
        assert_eq!((totals.keys, totals.bytes), (4, 5010));
        file
    }

    fn read(file: &[u8]) -> Result<(BackupHeader, Vec<Vec<AnyRow>>), BackupError> {
        let (mut reader, head) = BackupReader::open(file)?;
        let mut pages = Vec::new();
        while let Some(rows) = reader.next_rows()? {
            pages.push(rows);
        }
        Ok((head, pages))
    }

    #[test]
    fn backup_round_trips() {
        assert_eq!(read(&sample_backup()).unwrap(), (head(), pages()));
    }

    #[test]
    fn lineage_round_trips_and_leaves_the_split_mark_last() {
        for ancestors in [vec![], vec![(0, 1), (u64::MAX, 0)]] {
            let header = BackupHeader {
                may_split: true,
                lineage: Some(ancestors.into_iter().collect()),
                ..head()
            };
            let writer = BackupWriter::new(Vec::new(), &header).unwrap();
            assert!(writer.file.ends_with(&[255, 255, 255, 255, 1, 0, 0, 0, 0, 0, 0, 0]));
            assert_eq!(read(&writer.finish().unwrap().0).unwrap().0, header);
        }
    }

    #[test]
    fn all_value_types_round_trip() {
        let row = |kind| AnyRow { kind, ..row("key", b"form", Some(9)) };
        let pages = [vec![row(5), row(0)], vec![row(0)], vec![row(6)]];
        let mut writer = BackupWriter::new(Vec::new(), &head()).unwrap();
        pages.iter().for_each(|page| writer.write_rows(page).unwrap());
        let (file, _) = writer.finish().unwrap();
        assert_eq!(read(&file).unwrap(), (head(), pages.to_vec()));
    }

    #[test]
    fn reads_version_1_golden_file() {
        let golden =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../kontiki/tests/golden/version-1.backup");
        if std::env::var_os("KONTIKI_REWRITE").is_some() {
            std::fs::write(&golden, sample_backup()).unwrap();
        }
        let file = std::fs::read(&golden).unwrap();
        assert_eq!(read(&file).unwrap(), (head(), pages()));
    }

    #[test]
    fn rejects_truncated_file() {
        let file = sample_backup();
        for end in 0..file.len() {
            let error = read(&file[..end]).unwrap_err();
            let is_expected = match error {
                BackupError::BadMagic => end < MAGIC.len(),
                BackupError::Truncated(at) => at == end as u64,
                _ => false,
            };
            assert!(is_expected, "{end}: {error}");
        }
        let more = [&file[..], b"x"].concat();
        assert!(matches!(read(&more), Err(BackupError::Corrupt { .. })));
    }

    #[test]
    fn detects_any_bit_flip() {
        let file = sample_backup();
        for at in 0..file.len() {
            for bit in 0..8 {
                let mut corrupt = file.clone();
                corrupt[at] ^= 1 << bit;
                assert!(read(&corrupt).is_err(), "bit {bit} of byte {at}");
            }
        }
    }

    #[test]
    fn rejects_reordered_frames() {
        let rows = |text: &str| {
            let mut writer = BackupWriter::new(Vec::new(), &head()).unwrap();
            let start = writer.file.len();
            writer.write_rows(&[row(text, b"", None)]).unwrap();
            (start, writer)
        };
        let (start, mut writer) = rows("a");
        let first = writer.file[start..].to_vec();
        writer.write_rows(&[row("b", b"", None)]).unwrap();
        // Replace the second frame with a copy of the first.
        let second = start + first.len()..;
        writer.file.splice(second, first);
        let (file, _) = writer.finish().unwrap();
        let error = read(&file).unwrap_err();
        assert!(matches!(error, BackupError::Corrupt { .. }), "{error}");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(tail in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut file = sample_backup();
            file.truncate(8);
            file.extend_from_slice(&tail);
            prop_assert!(read(&file).is_err());
            prop_assert!(read(&tail).is_err());
        }
    }
}
