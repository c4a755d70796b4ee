//! Accounting for the memory that Rust allocates on behalf of a script.

use mlua::{Lua, LuaString, Result};

use crate::vm::{self, BYTES_PER_FUEL};
use crate::watchdog::Watchdog;

/// The weight of bytes that leave the interpreter: commands, messages and the reply. Each is copied
/// again when it is encoded, into a buffer that grows by doubling.
pub(crate) const OUTPUT_WEIGHT: usize = 3;

/// A charge against the script's memory limit, released on drop.
pub(crate) struct Charge<'a> {
    lua: &'a Lua,
    watchdog: &'a Watchdog,
    bytes: usize,
}

impl<'a> Charge<'a> {
    pub(crate) fn new(lua: &'a Lua, watchdog: &'a Watchdog) -> Self {
        Self { lua, watchdog, bytes: 0 }
    }

    /// Charges for memory that is about to be allocated, and for the time to fill it.
    ///
    /// # Errors
    /// The script has been stopped, by this charge or before.
    pub(crate) fn add(&mut self, bytes: usize) -> Result<()> {
        self.watchdog.spend(1 + bytes / BYTES_PER_FUEL)?;
        self.watchdog.charge(self.lua, bytes)?;
        self.bytes += bytes;
        Ok(())
    }

    /// Charges for bytes that are about to be copied out of the interpreter.
    pub(crate) fn add_output(&mut self, bytes: usize) -> Result<()> {
        self.add(bytes.saturating_mul(OUTPUT_WEIGHT))
    }

    /// Keeps the charge until the batch ends, for memory that outlives the call.
    pub(crate) fn retain(mut self) {
        self.bytes = 0;
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.watchdog.release(self.bytes);
    }
}

/// A byte buffer whose capacity counts against the script's memory limit.
pub(crate) struct Buffer<'a> {
    bytes: Vec<u8>,
    charge: Charge<'a>,
}

impl<'a> Buffer<'a> {
    pub(crate) fn new(lua: &'a Lua, watchdog: &'a Watchdog) -> Self {
        Self { bytes: Vec::new(), charge: Charge::new(lua, watchdog) }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn push(&mut self, byte: u8) -> Result<()> {
        self.reserve(1).map(|()| self.bytes.push(byte))
    }

    pub(crate) fn extend(&mut self, bytes: &[u8]) -> Result<()> {
        self.reserve(bytes.len()).map(|()| self.bytes.extend_from_slice(bytes))
    }

    /// Appends `count` zero bytes.
    pub(crate) fn pad(&mut self, count: usize) -> Result<()> {
        self.reserve(count).map(|()| self.bytes.resize(self.bytes.len() + count, 0))
    }

    /// Copies the contents into a Lua string.
    pub(crate) fn finish(self) -> Result<LuaString> {
        let lua = self.charge.lua;
        vm::build(lua, self.bytes.len(), || lua.create_string(&self.bytes))
    }

    #[inline]
    fn reserve(&mut self, additional: usize) -> Result<()> {
        if additional <= self.bytes.capacity() - self.bytes.len() {
            Ok(())
        } else {
            self.grow(additional)
        }
    }

    #[cold]
    fn grow(&mut self, additional: usize) -> Result<()> {
        let Charge { lua, watchdog, .. } = self.charge;
        let (length, capacity) = (self.bytes.len(), self.bytes.capacity());
        let new_capacity = length.saturating_add(additional).max(capacity + capacity / 2).max(256);
        // The old block and the new one exist together while the contents are copied.
        let old = std::mem::replace(&mut self.charge, Charge::new(lua, watchdog));
        self.charge.add(new_capacity)?;
        self.bytes.reserve_exact(new_capacity - length);
        drop(old);
        Ok(())
    }
}
