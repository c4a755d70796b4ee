//! The manifest of a tree, which lists its tables, in the format of `lsm-tree`.
//!
//! The format stores a level's number of runs in one byte, and `lsm-tree` truncates a larger number
//! without an error. Releases up to 0.6.0 could exceed it in level 0. The rest of such a manifest
//! is complete, so the true number follows from its length.

use std::fs;
use std::io::{self, Cursor, Write};
use std::path::Path;

use kontiki_types::ByteReader;
use kontiki_wal::disk::{RealDisk, replace_file};
use lsm_tree::{SeqNo, TableId};
use xxhash_rust::xxh3::xxh3_128;

use super::layout::{CURRENT, manifest_name, manifest_path};

/// The most runs in a level that `lsm-tree` can read back.
pub(super) const RUNS_MAX: usize = u8::MAX as usize;

/// The section that lists the tables.
const TABLES: &[u8] = b"tables";
/// The checksum kind XXH3-128.
const XXH3: u8 = 0;

/// A table in a manifest.
#[derive(Clone, Copy, Debug)]
pub(super) struct TableEntry {
    pub(super) id: TableId,
    pub(super) checksum: u128,
    /// The offset of its rows' sequence numbers.
    pub(super) seqno: SeqNo,
}

pub(super) type Run = Vec<TableEntry>;

/// A parsed manifest.
pub(crate) struct Manifest {
    version: u64,
    /// The name and the original content of each section.
    sections: Vec<(Vec<u8>, Vec<u8>)>,
    /// The runs of level 0, newest first.
    pub(super) level_0: Vec<Run>,
    lower_levels: Vec<Vec<Run>>,
}

impl Manifest {
    /// Parses the manifest with this version number. Returns `None` if its format is unknown.
    pub(super) fn parse(version: u64, content: &[u8]) -> Option<Self> {
        let archive = sfa::Reader::from_reader(&mut Cursor::new(content)).ok()?;
        let section = |entry: &sfa::TocEntry| {
            let start = usize::try_from(entry.pos()).ok()?;
            let bytes = content.get(start..)?.get(..usize::try_from(entry.len()).ok()?)?;
            Some((entry.name().to_vec(), bytes.to_vec()))
        };
        let sections: Vec<_> = archive.toc().iter().map(section).collect::<Option<_>>()?;
        let (_, tables) = sections.iter().find(|(name, _)| name == TABLES)?;
        let mut counts = (0..tables.len()).step_by(RUNS_MAX + 1);
        let (level_0, lower_levels) = counts.find_map(|lost| parse_levels(tables, lost))?;
        Some(Self { version, sections, level_0, lower_levels })
    }

    /// Returns the tables of all levels.
    pub(super) fn tables(&self) -> impl Iterator<Item = &TableEntry> {
        self.levels().flatten().flatten()
    }

    fn levels(&self) -> impl Iterator<Item = &Vec<Run>> {
        std::iter::once(&self.level_0).chain(&self.lower_levels)
    }

    /// Durably makes this the next version of the tree at `tree`, which must not be open.
    pub(super) fn write_next(&mut self, tree: &Path) -> io::Result<()> {
        let (mut content, tables) = (Cursor::new(Vec::new()), self.encode_levels());
        let mut writer = sfa::Writer::from_writer(&mut content);
        for (name, bytes) in &self.sections {
            writer.start(name.as_slice())?;
            writer.write_all(if name == TABLES { &tables } else { bytes })?;
        }
        writer.finish().map_err(io::Error::other)?;
        replace_file(&RealDisk, tree, &manifest_name(self.version + 1), content.get_ref())?;
        set_current(tree, self.version + 1, content.get_ref())?;
        self.version += 1;
        fs::remove_file(manifest_path(tree, self.version - 1))
    }

    fn encode_levels(&self) -> Vec<u8> {
        let mut bytes = vec![self.levels().count() as u8];
        for level in self.levels() {
            // A repair takes several steps, and the count is truncated until the last.
            bytes.push(level.len() as u8);
            for run in level {
                bytes.extend((run.len() as u32).to_le_bytes());
                for table in run {
                    bytes.extend(table.id.to_le_bytes());
                    bytes.push(XXH3);
                    bytes.extend(table.checksum.to_le_bytes());
                    bytes.extend(table.seqno.to_le_bytes());
                }
            }
        }
        bytes
    }
}

/// Parses the table section, given that level 0 has `lost` more runs than its count says.
fn parse_levels(section: &[u8], lost: usize) -> Option<(Vec<Run>, Vec<Vec<Run>>)> {
    let mut reader = ByteReader::new(section);
    let levels = reader.u8()?;
    let mut level = |lost: usize| -> Option<Vec<Run>> {
        (0..usize::from(reader.u8()?) + lost).map(|_| parse_run(&mut reader)).collect()
    };
    let level_0 = level(lost)?;
    let lower_levels = (1..levels).map(|_| level(0)).collect::<Option<_>>()?;
    reader.u8().is_none().then_some((level_0, lower_levels))
}

fn parse_run(reader: &mut ByteReader<'_>) -> Option<Run> {
    let count = reader.u32_le().filter(|count| *count > 0)?;
    let table = |_| {
        let id = reader.u64_le()?;
        let XXH3 = reader.u8()? else { return None };
        Some(TableEntry { id, checksum: reader.u128_le()?, seqno: reader.u64_le()? })
    };
    (0..count).map(table).collect()
}

/// Durably points a tree's `CURRENT` at the manifest with this version and content.
pub(super) fn set_current(tree: &Path, version: u64, manifest: &[u8]) -> io::Result<()> {
    let mut pointer = version.to_le_bytes().to_vec();
    pointer.extend(xxh3_128(manifest).to_le_bytes());
    pointer.push(XXH3);
    replace_file(&RealDisk, tree, CURRENT, &pointer)
}
