//! Incremental encoding of an RDB file.

use super::encode::encode_value;
use super::file::codes;
use super::writer::{put_length, put_string};
use super::{VERSION, crc64};
use crate::Rules;
use crate::{BadBytes, Value};

/// An RDB file encoder. The caller takes the output in chunks, and writes them in order.
#[derive(Debug)]
pub struct FileWriter {
    output: Vec<u8>,
    /// The checksum of the output that was already taken.
    checksum: u64,
    database: Option<u8>,
}

impl Default for FileWriter {
    fn default() -> Self {
        Self { output: format!("REDIS{VERSION:04}").into_bytes(), checksum: 0, database: None }
    }
}

impl FileWriter {
    /// Appends a key, which expires at a Unix time in milliseconds. Keys may come in any order of
    /// databases.
    ///
    /// # Errors
    /// Fails if the value is a collection whose stored bytes are corrupt.
    pub fn put_key(
        &mut self,
        (database, key): (u8, &[u8]),
        value: &Value,
        expires_at: Option<u64>,
    ) -> Result<(), BadBytes> {
        let encoded = encode_value(value, Rules::NEWEST)?;
        if self.database.replace(database) != Some(database) {
            self.output.push(codes::DATABASE);
            put_length(&mut self.output, database.into());
        }
        if let Some(at) = expires_at {
            self.output.push(codes::EXPIRE_TIME_MS);
            self.output.extend(at.to_le_bytes());
        }
        // The key goes between the value's type and its body.
        let (value_type, body) = encoded.split_at(1);
        self.output.extend_from_slice(value_type);
        put_string(&mut self.output, key);
        self.output.extend_from_slice(body);
        Ok(())
    }

    /// Appends the source code of a function library.
    pub fn put_library(&mut self, code: &[u8]) {
        self.output.push(codes::LIBRARY);
        put_string(&mut self.output, code);
    }

    /// Returns the output since the last call.
    pub fn take_output(&mut self) -> Vec<u8> {
        self.checksum = crc64::update(self.checksum, &self.output);
        std::mem::take(&mut self.output)
    }

    /// Returns the rest of the file, including the end marker and the checksum.
    pub fn finish(mut self) -> Vec<u8> {
        self.output.push(codes::END);
        let mut rest = self.take_output();
        rest.extend(self.checksum.to_le_bytes());
        rest
    }
}
