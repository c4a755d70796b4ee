//! Export of an aggregation's output as one CSV file for people.
//!
//! The export is itself a job, which sorts any number of rows in bounded memory.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use crate::api::{Emit, HashPartition, Job, NoCombiner, Output, Reducer, Values};
use crate::error::{TaskError, UserError};
use crate::input::{InputFiles, list, plan};
use crate::local::{self, LocalJob, Progress};
use crate::table::csv::write_inert_cell;
use crate::table::mapper::{MapRow, Rows};
use crate::table::options::TableOptions;
use crate::table::rows::TableRow;
use crate::table::schema::{SCHEMA_FILE, Schema};
use crate::table::tables::Tables;
use crate::task::{Compiled, output_name};

/// The memory budget of the sort.
const MEMORY_BYTES: u64 = 64 << 20;

/// Writes the output files `parts` of aggregations to `out`, as CSV with a header. Groups are in
/// natural order, with 2 before 10, and no cell is a formula to a spreadsheet. `scratch` is an empty
/// directory.
///
/// # Errors
/// Fails if the parts have no schema or different ones, or on an I/O error.
pub fn export_csv(parts: &[Vec<u8>], scratch: &Path, out: &mut dyn Write) -> io::Result<()> {
    let schema = common_schema(parts)?;
    let files = list(parts).map_err(io::Error::other)?;
    let mut maps = plan(&files, u64::MAX / 2);
    let tables = Tables::detect(None, &TableOptions::default(), &files, &mut maps);
    let job = ExportJob { tables: Arc::new(tables.map_err(io::Error::other)?), schema };
    let local = LocalJob {
        program: &Compiled(job.clone()),
        maps: &maps,
        reduces: 1,
        workers: 1,
        memory_bytes: MEMORY_BYTES,
        skip_bad_records: false,
        output: scratch,
        work: scratch,
    };
    local::run(&local, &Progress::default()).map_err(io::Error::other)?;
    let mut header = Vec::new();
    write_row(job.schema.columns.iter().map(|name| Ok(name.as_bytes())), &mut header)
        .map_err(io::Error::other)?;
    header.push(b'\n');
    out.write_all(&header)?;
    io::copy(&mut File::open(scratch.join(output_name(0)))?, out).map(drop)
}

fn common_schema(parts: &[Vec<u8>]) -> io::Result<Schema> {
    let mut common: Option<Schema> = None;
    for part in parts {
        let name = String::from_utf8_lossy(part);
        let schema = Schema::beside(&InputFiles::default(), part)?.ok_or_else(|| {
            io::Error::other(format!(
                "{name} has no column names ({SCHEMA_FILE})\nhint: only the output of a table job, \
                 such as `sum`, has a header"
            ))
        })?;
        if common.get_or_insert_with(|| schema.clone()).columns != schema.columns {
            return Err(io::Error::other(format!(
                "{name} has other columns than the first output"
            )));
        }
    }
    common.ok_or_else(|| io::Error::other("there is no output"))
}

fn write_row<'a>(
    cells: impl Iterator<Item = Result<&'a [u8], UserError>>,
    out: &mut Vec<u8>,
) -> Result<(), UserError> {
    for (index, cell) in cells.enumerate() {
        out.extend((index > 0).then_some(b','));
        write_inert_cell(cell?, out);
    }
    if out.is_empty() {
        // An empty line would not be a row.
        out.extend_from_slice(b"\"\"");
    }
    Ok(())
}

/// Appends a key that puts cells in natural order: numbers by value, then text regardless of case,
/// with each run of digits compared as a number.
fn add_natural_key(cell: &[u8], key: &mut Vec<u8>) {
    let text = String::from_utf8_lossy(cell);
    if let Some(number) = text.parse::<f64>().ok().filter(|number| number.is_finite()) {
        let bits = number.to_bits();
        key.push(1);
        key.extend((if number.is_sign_negative() { !bits } else { bits | 1 << 63 }).to_be_bytes());
    }
    key.extend((!cell.is_empty()).then_some(2));
    let text = text.to_lowercase();
    for run in text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if run.first().is_some_and(u8::is_ascii_digit) {
            let digits = run.iter().skip_while(|digit| **digit == b'0');
            key.extend([b'0', u8::try_from(digits.clone().count()).unwrap_or(u8::MAX)]);
            key.extend(digits);
        } else {
            key.extend_from_slice(run);
        }
    }
    key.push(0);
}

#[derive(Clone)]
struct ExportJob {
    tables: Arc<Tables>,
    schema: Schema,
}

/// A mapper that emits each row under its sort key.
struct SortedRows(Schema);

impl MapRow for SortedRows {
    fn map<E: Emit>(&mut self, row: &TableRow<'_>, out: &mut E) -> Result<(), UserError> {
        let (mut key, mut line) = (Vec::new(), Vec::new());
        for column in 0..self.0.sort_columns {
            add_natural_key(row.cell(column)?, &mut key);
        }
        write_row((0..self.0.columns.len()).map(|column| row.cell(column)), &mut line)?;
        out.emit(&key, &line);
        Ok(())
    }
}

/// A reducer that writes each value as a line.
struct Lines;

impl Reducer for Lines {
    fn reduce(
        &mut self,
        _key: &[u8],
        values: &mut Values<'_>,
        out: &mut Output<'_>,
    ) -> Result<(), TaskError> {
        while let Some(line) = values.next()? {
            out.line(line)?;
        }
        Ok(())
    }
}

impl Job for ExportJob {
    type Mapper = Rows<SortedRows>;
    type Combiner = NoCombiner;
    type Reducer = Lines;
    type Partition = HashPartition;

    fn mapper(&self) -> Rows<SortedRows> {
        Rows::new(Arc::clone(&self.tables), SortedRows(self.schema.clone()))
    }

    fn combiner(&self) -> Option<NoCombiner> {
        None
    }

    fn reducer(&self) -> Lines {
        Lines
    }

    fn partition(&self) -> HashPartition {
        HashPartition
    }
}
