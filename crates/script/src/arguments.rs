//! Construction of the tables `KEYS` and `ARGV`.
//!
//! Under the watchdog any allocation may fail, so `mlua` wraps each in a protected call that costs
//! more than the allocation. Small tables are therefore built before the watchdog starts. They are
//! part of the heap, and count against the limit from the script's first allocation or charge.

use bytes::Bytes;
use mlua::{Lua, Result, Table};

use crate::vm::Limits as _;
use crate::watchdog::Watchdog;

/// The most strings, and their total length, that are copied before the watchdog starts.
const SMALL_COUNT_MAX: usize = 32;
const SMALL_BYTES_MAX: usize = 4096;

/// Builds both tables if they and the heap are small. Returns `None` inside [`Watchdog::run`].
pub(crate) fn build_if_small(
    lua: &Lua,
    watchdog: &Watchdog,
    keys: &[Bytes],
    args: &[Bytes],
) -> Option<Result<(Table, Table)>> {
    let is_small = keys.len() + args.len() <= SMALL_COUNT_MAX
        && keys.iter().chain(args).map(Bytes::len).sum::<usize>() <= SMALL_BYTES_MAX;
    // Nearer to the limit, the collector's pace depends on the watchdog (`kontiki_threshold`).
    let has_room = lua.used_memory() + 4 * SMALL_BYTES_MAX <= watchdog.heap_max() / 8;
    (is_small && has_room && !watchdog.is_running()).then(|| {
        // Without a limit of its own, `mlua` omits the protected calls.
        let limit = lua.set_memory_limit(0)?;
        let tables = build(lua, watchdog, keys, args);
        lua.set_memory_limit(limit)?;
        tables
    })
}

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
    Ok((list(keys)?, list(args)?))
}
