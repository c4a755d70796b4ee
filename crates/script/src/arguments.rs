//! Construction of the tables `KEYS` and `ARGV`.

use bytes::Bytes;
use mlua::{Lua, Result, Table};

use crate::vm;
use crate::watchdog::Watchdog;

/// Builds both tables.
pub(crate) fn build(
    lua: &Lua,
    watchdog: &Watchdog,
    keys: &[Bytes],
    args: &[Bytes],
) -> Result<(Table, Table)> {
    let list = |items: &[Bytes]| -> Result<Table> {
        let list = lua.create_table_with_capacity(items.len(), 0)?;
        for (index, item) in items.iter().enumerate() {
            watchdog.spend(1)?;
            list.raw_set(index + 1, lua.create_string(item)?)?;
        }
        Ok(list)
    };
    let bytes = keys.iter().chain(args).map(|item| size_of::<Bytes>() + item.len()).sum();
    vm::build(lua, bytes, || Ok((list(keys)?, list(args)?)))
}
