//! The random seed of a script or function call.
//!
//! A call may be executed several times: as a probe, after a conflict or a leader change, and as a slow
//! script. Whether it is executed again depends on what it has drawn, so fresh numbers would bias its
//! outcome. The gateway therefore draws one seed, which all executions use.

use kontiki_types::codec::{DecodeError, Field, Reader};

/// The byte that precedes an encoded seed. The next field is a truth value, so it never starts with it.
const MARKER: u8 = 2;

/// The seed of `math.random` and of the randomised commands in one call. It is absent below cluster
/// version 7, and then takes no bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seed(pub Option<u64>);

impl Field for Seed {
    fn put(&self, out: &mut Vec<u8>) {
        if let Some(seed) = self.0 {
            out.push(MARKER);
            seed.put(out);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if reader.peek() != Some(MARKER) {
            return Ok(Self(None));
        }
        reader.byte()?;
        Ok(Self(Some(u64::take(reader)?)))
    }
}
