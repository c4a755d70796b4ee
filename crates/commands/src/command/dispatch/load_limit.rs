//! The refusal of commands that would load too much of a huge collection.

use bytes::Bytes;
use kontiki_values::collection::BYTES_MAX;
use kontiki_values::{Reply, Value};

use super::pattern_table::pattern;
use crate::Access;
use crate::command::framework::access_pattern::{Operand, Pattern};
use crate::command::framework::traits::{Command, ReadCommand, Shared, WriteCommand};

/// Fails if a write would load more than the limit.
#[inline]
pub(super) fn check_write(
    write: &Shared<dyn WriteCommand>,
    state: &dyn Access,
) -> Result<(), Reply> {
    if always_fits(pattern(write, true, None)) {
        Ok(())
    } else {
        check(write, true, state, &|key| write.reads(key))
    }
}

/// Fails if a read would load more than the limit.
#[inline]
pub(super) fn check_read(read: &Shared<dyn ReadCommand>, state: &dyn Access) -> Result<(), Reply> {
    match pattern(read, false, None) {
        pattern if always_fits(pattern) => Ok(()),
        // A search or an intersection may know better.
        pattern => check(read, false, state, &|_| true).or_else(|error| {
            (pattern == Pattern::Whole && read.is_short(state)).then_some(()).ok_or(error)
        }),
    }
}

#[inline]
fn always_fits(pattern: Pattern) -> bool {
    pattern.is_bounded() || matches!(pattern, Pattern::Scan(_))
}

fn check<C: ?Sized + Command>(
    command: &Shared<C>,
    is_write: bool,
    state: &dyn Access,
    reads: &dyn Fn(&Bytes) -> bool,
) -> Result<(), Reply> {
    // The effects of a transaction have no budget, since the leader has checked them.
    let Some(bytes_max) = state.meter().bytes_max() else { return Ok(()) };
    let (rules, mut result) = (state.rules(), Ok(()));
    command.each_key(&mut |key| {
        if rules.large_collections()
            && result.is_ok()
            && reads(key)
            && let Some(value @ Value::Collection(collection)) = &state.peek(key)
            && collection.bytes() > BYTES_MAX
            && value.string_len().is_none()
        {
            result = pattern(command, is_write, Some(Operand { key, value, rules }))
                .check(&**collection, bytes_max);
        }
    });
    result
}
