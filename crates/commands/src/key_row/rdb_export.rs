//! Conversion of exported rows to an RDB file.

use bytes::Bytes;
use kontiki_types::{SYSTEM_DATABASE, split_key};
use kontiki_values::collection::hash::Hash;
use kontiki_values::rdb::FileWriter;
use kontiki_values::{BadBytes, Value};

use crate::KeyRow;
use crate::command::Write;
use crate::command::framework::system_keys::FUNCTIONS_KEY;
use crate::command::functions::{Library, is_index_field};

/// An encoder from the rows of views to an RDB file, with the keys of all databases and the
/// function libraries. The format has no place for ACL users.
///
/// RDB states a collection's length first, so the encoder holds one whole value in memory.
#[derive(Debug, Default)]
pub struct RdbExport {
    file: FileWriter,
    /// The last key with its value and expiry, to which more parts may be added.
    pending: Option<(Bytes, Value, Option<u64>)>,
    keys: u64,
}

impl RdbExport {
    /// Adds a row in the format of [`KeyRow::packed`]. A collection's parts must be consecutive.
    ///
    /// # Errors
    /// Fails if a row is malformed, or does not continue the previous one.
    pub fn add(
        &mut self,
        key: Bytes,
        kind: u8,
        packed: Bytes,
        expires_at: Option<u64>,
    ) -> Result<(), BadBytes> {
        let (value, before) = match KeyRow::unpacked(&key, kind, &packed, 0) {
            Some(Write::PutEncoded { kind, encoding, before, .. }) => {
                (Value::Encoded(kind, encoding), before)
            }
            _ if kind == 0 => (Value::String(packed), 0),
            _ => return Err(BadBytes::new(format!("unknown type {kind}"))),
        };
        if before == 0 {
            self.write_pending()?;
            self.pending = Some((key, value, expires_at));
            return Ok(());
        }
        let orphan = || BadBytes::new("a part of a collection is out of order");
        let (_, whole, _) = self.pending.as_mut().filter(|it| it.0 == key).ok_or_else(orphan)?;
        *whole = whole.with_part(&value, before as usize).ok_or_else(orphan)??;
        Ok(())
    }

    /// Returns the output since the last call.
    pub fn take_output(&mut self) -> Vec<u8> {
        self.file.take_output()
    }

    /// Returns the rest of the file, and the number of keys.
    ///
    /// # Errors
    /// Fails if the last value is malformed.
    pub fn finish(mut self) -> Result<(Vec<u8>, u64), BadBytes> {
        self.write_pending()?;
        Ok((self.file.finish(), self.keys))
    }

    fn write_pending(&mut self) -> Result<(), BadBytes> {
        let Some((key, value, expires_at)) = self.pending.take() else { return Ok(()) };
        if key == FUNCTIONS_KEY {
            let libraries = value.typed::<Hash>().transpose()?.unwrap_or_default();
            for (_, library) in libraries.0.iter().filter(|(field, _)| !is_index_field(field)) {
                self.file.put_library(&Library::read(&Bytes::from(library))?.code);
            }
        } else if split_key(&key).0 != SYSTEM_DATABASE {
            self.file.put_key(split_key(&key), &value, expires_at)?;
            self.keys += 1;
        }
        Ok(())
    }
}
