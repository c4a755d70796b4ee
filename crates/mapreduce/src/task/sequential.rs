//! A minimal single-threaded implementation of MapReduce, which serves as the test oracle.

use std::collections::BTreeMap;
use std::path::Path;

use super::Counters;
use super::line_sink::LineSink;
use super::output::OutputFile;
use crate::api::{Emit, Job, Mapper, Output, Reducer, ValueSource, Values, records};
use crate::error::TaskError;
use crate::input::{BatchReader, InputFile, MapTask, plan};

/// All pairs, grouped by key.
///
/// A key's values are length-prefixed and concatenated in emission order.
#[derive(Default)]
struct AllPairs {
    values: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Emit for AllPairs {
    fn emit(&mut self, key: &[u8], value: &[u8]) {
        // Look the key up first, to avoid an allocation in the common case that it exists.
        let list = match self.values.get_mut(key) {
            Some(list) => list,
            None => self.values.entry(key.to_vec()).or_default(),
        };
        list.extend_from_slice(&(value.len() as u32).to_le_bytes());
        list.extend_from_slice(value);
    }

    fn count(&mut self, _group: &str, _name: &str, _amount: i64) {}
}

struct EncodedValues<'a>(&'a [u8]);

impl ValueSource for EncodedValues<'_> {
    fn next_value(&mut self) -> Result<Option<&[u8]>, TaskError> {
        let Some((length, rest)) = self.0.split_first_chunk() else { return Ok(None) };
        let (value, rest) =
            rest.split_at_checked(u32::from_le_bytes(*length) as usize).unwrap_or_default();
        self.0 = rest;
        Ok(Some(value))
    }
}

/// Runs a map-only job, and writes the mapper's output in input order.
pub(super) fn run_maps<J: Job>(
    job: &J,
    files: &[InputFile],
    output: &Path,
) -> Result<(), TaskError> {
    let mut file = OutputFile::create(output.to_owned())?;
    let mut counters = Counters::default();
    let mut sink = |bytes: &[u8]| file.write(bytes);
    let mut out = Output::new(&mut sink, &mut counters);
    let mut line_sink = LineSink::new(&mut out);
    map_all(job, files, &mut line_sink)?;
    if let Some(error) = line_sink.take_error() {
        return Err(error);
    }
    out.flush()?;
    file.finish()?;
    Ok(())
}

fn map_all<J: Job, E: Emit>(job: &J, files: &[InputFile], sink: &mut E) -> Result<(), TaskError> {
    for task in whole_files(files) {
        let mut mapper = job.mapper();
        for part in &task.parts {
            let reader = BatchReader::open(part, task.number, 1 << 30)?;
            let mut reader = reader.separate_members(mapper.separates_members());
            while let Some(batch) = reader.next_batch()? {
                if mapper.needs_text() {
                    batch.check_text()?;
                }
                for record in records(&mapper, &batch) {
                    mapper.map(record, sink)?;
                }
            }
        }
        mapper.finish(sink)?;
    }
    Ok(())
}

pub(super) fn run<J: Job>(job: &J, files: &[InputFile], output: &Path) -> Result<(), TaskError> {
    let mut pairs = AllPairs::default();
    map_all(job, files, &mut pairs)?;
    let mut file = OutputFile::create(output.to_owned())?;
    let mut counters = Counters::default();
    let mut sink = |bytes: &[u8]| file.write(bytes);
    let mut out = Output::new(&mut sink, &mut counters);
    let mut reducer = job.reducer();
    for (key, values) in &pairs.values {
        reducer.reduce(key, &mut Values::new(&mut EncodedValues(values)), &mut out)?;
    }
    reducer.finish(&mut out)?;
    out.flush()?;
    file.finish()?;
    Ok(())
}

/// Plans one unsplit task per file.
fn whole_files(files: &[InputFile]) -> Vec<MapTask> {
    let mut tasks: Vec<MapTask> = Vec::new();
    for (number, file) in files.iter().enumerate() {
        for mut task in plan(std::slice::from_ref(file), u64::MAX / 2) {
            task.number = number as u32;
            task.parts.iter_mut().for_each(|part| part.file = number as u32);
            tasks.push(task);
        }
    }
    tasks
}
