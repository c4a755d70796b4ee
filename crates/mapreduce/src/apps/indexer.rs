//! The `indexer` job: builds an inverted index. Output lines are `word n doc1,doc2,...`, with the
//! file names in byte order.

use std::collections::BTreeSet;

use crate::api::{
    Accumulator, Batch, Combiner, Emit, HashPartition, Job, Mapper, Output, Record, Reducer,
    Source, Values,
};
use crate::error::{TaskError, UserError};
use crate::text::tokenizer::words;

/// The inverted index job.
#[derive(Debug, Clone, Copy, Default)]
pub struct Indexer;

/// A mapper that emits each word with the name of its file.
///
/// A value is a list of names, each prefixed with its length (four bytes, little-endian).
#[derive(Debug, Clone, Default)]
pub struct IndexMapper {
    /// The cached single-element list for the current file.
    list: Vec<u8>,
}

/// A combiner and reducer that computes the union of name lists.
#[derive(Debug, Clone, Copy, Default)]
pub struct NameUnion;

impl IndexMapper {
    fn name_list(&mut self, source: &Source<'_>) -> &[u8] {
        if self.list.get(4..) != Some(source.name) {
            self.list.clear();
            self.list.extend_from_slice(&(source.name.len() as u32).to_le_bytes());
            self.list.extend_from_slice(source.name);
        }
        &self.list
    }
}

impl Mapper for IndexMapper {
    fn needs_text(&self) -> bool {
        true
    }

    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        let list = self.name_list(&record.source);
        words(record.bytes, |window, length| out.emit_within(window, length, list));
        Ok(())
    }

    fn map_batch<E: Emit>(&mut self, batch: Batch<'_>, out: &mut E) -> Result<(), UserError> {
        let list = self.name_list(&batch.source);
        words(batch.bytes, |window, length| out.emit_within(window, length, list));
        Ok(())
    }
}

/// Decodes a list of length-prefixed names.
fn decode_names(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = list;
    std::iter::from_fn(move || {
        let (length, after) = rest.split_first_chunk()?;
        let (name, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        rest = after;
        Some(name)
    })
}

impl Combiner for NameUnion {
    #[inline(always)]
    fn fold(&mut self, _key: &[u8], accumulator: &mut Accumulator<'_>, value: &[u8]) {
        // A task reads its files in sequence, so it is enough to compare with the last name. Any
        // remaining duplicates are harmless, because the reducer removes them.
        if !accumulator.bytes().ends_with(value) {
            accumulator.append(value);
        }
    }
}

impl Reducer for NameUnion {
    fn reduce(
        &mut self,
        key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        let mut file_names: BTreeSet<Vec<u8>> = BTreeSet::new();
        while let Some(list) = values.next()? {
            for name in decode_names(list) {
                if !file_names.contains(name) {
                    file_names.insert(name.to_vec());
                }
            }
        }
        out.write(key)?;
        out.write(format!(" {} ", file_names.len()).as_bytes())?;
        for (index, name) in file_names.iter().enumerate() {
            if index > 0 {
                out.write(b",")?;
            }
            out.write(name)?;
        }
        out.end_line()
    }
}

impl Job for Indexer {
    type Mapper = IndexMapper;
    type Combiner = NameUnion;
    type Reducer = NameUnion;
    type Partition = HashPartition;

    fn mapper(&self) -> IndexMapper {
        IndexMapper::default()
    }

    fn combiner(&self) -> Option<NameUnion> {
        Some(NameUnion)
    }

    fn reducer(&self) -> NameUnion {
        NameUnion
    }

    fn partition(&self) -> HashPartition {
        HashPartition
    }
}
