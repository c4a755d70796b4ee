//! The payload format of FUNCTION DUMP and FUNCTION RESTORE, which is compatible with Redis.

use bytes::Bytes;
use kontiki_values::{Reply, rdb};

use super::catalog::Libraries;
use crate::command::framework::error;

/// The RDB opcode that precedes each library.
const LIBRARY: u8 = 245;

/// Serialises the source code of all libraries.
pub(super) fn dump(libraries: &Libraries) -> Bytes {
    let mut dump = Vec::new();
    for library in libraries.values() {
        dump.push(LIBRARY);
        rdb::put_string(&mut dump, &library.code);
    }
    rdb::seal(dump)
}

/// Returns the source code of each library in a payload.
///
/// # Errors
/// The error reply for a malformed payload.
pub(crate) fn parse_sources(dump: &Bytes) -> Result<Vec<Bytes>, Reply> {
    let invalid_payload = || error::fixed("ERR DUMP payload version or checksum are wrong");
    let mut reader = rdb::open(dump).ok_or_else(invalid_payload)?;
    let mut codes = Vec::new();
    while !reader.is_empty() {
        if reader.byte().ok() != Some(LIBRARY) {
            return Err(error::fixed("ERR given type is not a function"));
        }
        let failed = |_| error::fixed("ERR failed loading the given functions payload");
        codes.push(reader.string().map_err(failed)?);
    }
    Ok(codes)
}
