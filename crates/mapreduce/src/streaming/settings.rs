//! Settings for key encoding and output formatting, parsed from a streaming job's variables.
//!
//! Hadoop exports a job's settings to its commands as environment variables, so they are read from
//! there.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use memchr::memmem;

use super::order::{Order, decode};
use super::partition::KeyPartition;
use super::{Commands, check_buffer};
use crate::api::{Emit, Output};
use crate::error::TaskError;
use crate::task::buffer::SortBuffer;

/// The variable that enables Hadoop compatibility when it is `true`. A key without a value is then
/// followed by the separator, a reducer without input produces no output, and keys go to the same
/// partitions as in Hadoop.
pub const HADOOP: &str = "kontiki_hadoop";

/// The variable that sets the keys' sort [`Order`].
pub const ORDER: &str = "kontiki_order";

/// The name of Hadoop's built-in `aggregate` reducer, available in Hadoop compatibility mode.
pub const AGGREGATE: &str = "aggregate";

#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) is_hadoop: bool,
    order: Option<Order>,
    /// The field separator within a key.
    key_separator: Vec<u8>,
    reduce_input: Vec<u8>,
    /// The output formats of the mapper and the reducer, in that order.
    output: [OutputFields; 2],
}

/// The separator at which an output line is split, and the one that replaces it.
#[derive(Debug, Clone)]
pub(super) struct OutputFields {
    separator: Vec<u8>,
    key_fields: usize,
    output_separator: Vec<u8>,
}

impl Settings {
    /// Parses a job's settings.
    ///
    /// # Errors
    /// Returns a human-readable message if a variable is invalid.
    pub(super) fn parse(commands: &Commands) -> Result<Self, String> {
        let variable = |name: &str| {
            let entry = commands.environment.iter().rfind(|(other, _)| other == name);
            entry.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
        };
        let bytes = |name: &str| variable(name).unwrap_or("\t").as_bytes().to_vec();
        let is_hadoop = variable(HADOOP) == Some("true");
        let fields = &commands.fields;
        let key_separator = match is_hadoop {
            true => bytes("mapreduce_map_output_key_field_separator"),
            false => fields.map_output.clone(),
        };
        let output_separator = bytes("mapreduce_output_textoutputformat_separator");
        let key_fields = variable("stream_num_reduce_output_key_fields").unwrap_or("1");
        let key_fields = key_fields
            .parse()
            .map_err(|_| format!("invalid number of key fields: {key_fields}"))?;
        let mapper_output = OutputFields {
            separator: fields.map_output.clone(),
            key_fields: fields.key_fields as usize,
            output_separator: output_separator.clone(),
        };
        let separator = bytes("stream_reduce_output_field_separator");
        Ok(Self {
            is_hadoop,
            order: variable(ORDER).map(str::parse).transpose()?,
            key_separator,
            reduce_input: fields.reduce_input.clone(),
            output: [mapper_output, OutputFields { separator, key_fields, output_separator }],
        })
    }

    pub(super) fn partition(&self, commands: &Commands) -> KeyPartition {
        KeyPartition {
            partitioning: commands.partitioning,
            separator: self.key_separator.clone(),
            is_ordered: self.order.is_some(),
            is_hadoop: self.is_hadoop,
        }
    }

    /// Emits a pair. `value` starts with the separator if the line had one.
    pub(super) fn emit(
        &self,
        key: &[u8],
        value: &[u8],
        scratch: &mut Vec<u8>,
        buffer: &mut SortBuffer<KeyPartition>,
    ) -> Result<(), TaskError> {
        let value = if self.is_hadoop && value.is_empty() { &self.reduce_input } else { value };
        buffer.emit(self.encode_key(key, scratch), value);
        check_buffer(buffer)
    }

    /// Returns the key as it is stored in the shuffle, using `scratch` if it needs a sort prefix.
    pub(super) fn encode_key<'a>(&self, key: &'a [u8], scratch: &'a mut Vec<u8>) -> &'a [u8] {
        let Some(order) = &self.order else { return key };
        order.encode(key, &self.key_separator, scratch);
        scratch
    }

    /// Strips the sort prefix from a shuffled key.
    pub(super) fn decode_key<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        if self.order.is_some() { decode(key) } else { key }
    }

    /// Returns the output format of the mapper or reducer, or `None` if output is copied unchanged.
    pub(super) fn output_fields(&self, is_reducer: bool) -> Option<&OutputFields> {
        self.output.get(usize::from(is_reducer)).filter(|_| self.is_hadoop)
    }
}

impl OutputFields {
    /// Rewrites the lines of `stdout` as key, separator and value, even if there is no value. Lines
    /// are limited to `line_bytes_max` bytes.
    pub(super) fn copy(
        &self,
        stdout: &mut dyn Read,
        output: &mut Output<'_>,
        line_bytes_max: usize,
    ) -> Result<(), TaskError> {
        let failed = |source| TaskError::files("read from", Path::new("a command"), source);
        let mut reader = BufReader::with_capacity(256 * 1024, stdout);
        let mut line = Vec::new();
        let limit = line_bytes_max as u64;
        loop {
            line.clear();
            let read =
                (&mut reader).take(limit + 2).read_until(b'\n', &mut line).map_err(failed)?;
            if read == 0 {
                return Ok(());
            }
            let line = line.strip_suffix(b"\n").unwrap_or(&line);
            if line.len() as u64 > limit {
                return Err(TaskError::PairTooLarge { bytes: line.len() as u64, limit });
            }
            let end = memmem::find_iter(line, &self.separator).nth(self.key_fields.max(1) - 1);
            let (key, value) = line.split_at(end.unwrap_or(line.len()));
            output.write(key)?;
            output.write(&self.output_separator)?;
            output.line(value.get(self.separator.len()..).unwrap_or_default())?;
        }
    }
}
