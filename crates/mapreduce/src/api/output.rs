//! Buffered reducer output.

use std::io::Write;
use std::path::PathBuf;

use crate::api::counters::Counters;
use crate::error::TaskError;

/// The output writer and counters of one reduce attempt.
pub struct Output<'a> {
    sink: &'a mut dyn FnMut(&[u8]) -> Result<(), TaskError>,
    buffer: Vec<u8>,
    counters: &'a mut Counters,
    lines: u64,
    /// The path of a scratch file for the reducer, and the memory that it may fill before it spills.
    pub(crate) scratch: Option<(PathBuf, usize)>,
}

/// The size of the chunks that are passed to the sink.
const BUFFER_BYTES: usize = 256 * 1024;

impl<'a> Output<'a> {
    /// Creates a buffered writer over `sink`. Call [`Output::flush`] to write the last chunk.
    pub fn new(
        sink: &'a mut dyn FnMut(&[u8]) -> Result<(), TaskError>,
        counters: &'a mut Counters,
    ) -> Output<'a> {
        Output {
            sink,
            buffer: Vec::with_capacity(BUFFER_BYTES + 4096),
            counters,
            lines: 0,
            scratch: None,
        }
    }

    /// Writes `key`, a space, `value` and a newline, which is the course lab's format.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn emit(&mut self, key: &[u8], value: &[u8]) -> Result<(), TaskError> {
        self.write(key)?;
        self.buffer.push(b' ');
        self.write(value)?;
        self.end_line()
    }

    /// Writes `key`, a space, `value` in decimal and a newline.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn emit_number(&mut self, key: &[u8], value: u64) -> Result<(), TaskError> {
        self.write(key)?;
        // Writing to a `Vec` cannot fail.
        let _ = write!(self.buffer, " {value}");
        self.end_line()
    }

    /// Writes `line` and a newline.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    #[inline]
    pub fn line(&mut self, line: &[u8]) -> Result<(), TaskError> {
        self.write(line)?;
        self.end_line()
    }

    /// Writes raw bytes.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    #[inline]
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), TaskError> {
        if self.buffer.len() + bytes.len() > BUFFER_BYTES {
            self.flush()?;
            if bytes.len() > BUFFER_BYTES {
                return (self.sink)(bytes);
            }
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Writes raw bytes and adds their newlines to the line count.
    pub(crate) fn write_lines(&mut self, bytes: &[u8]) -> Result<(), TaskError> {
        self.lines += memchr::memchr_iter(b'\n', bytes).count() as u64;
        self.write(bytes)
    }

    /// Terminates a line that was written in pieces.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    #[inline]
    pub fn end_line(&mut self) -> Result<(), TaskError> {
        self.lines += 1;
        self.write(b"\n")
    }

    /// Adds `amount` to a job counter.
    pub fn count(&mut self, group: &str, name: &str, amount: i64) {
        self.counters.add(group, name, amount);
    }

    /// Returns the number of complete lines written so far.
    pub fn lines(&self) -> u64 {
        self.lines
    }

    /// Flushes the buffer to the sink.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub fn flush(&mut self) -> Result<(), TaskError> {
        if !self.buffer.is_empty() {
            (self.sink)(&self.buffer)?;
            self.buffer.clear();
        }
        Ok(())
    }
}
