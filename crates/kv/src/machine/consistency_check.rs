//! Replica consistency checks: checksums a range of the state to detect divergence (see [`Check`]).

use kontiki_commands::proposal::consistency_check::{Check, Checked};
use kontiki_types::Index;
use kontiki_values::position::ScanPosition;
use kontiki_values::{Store, layout};

use super::Machine;
use crate::MachineError;
use crate::state::delta_log::Tables;
use crate::state::digest::StateDigest;
use crate::state::overlay::Merged;
use crate::state::scan::{LiveRow, LiveRows};

/// The number of rows and bytes that one entry checksums, which takes a few milliseconds. Rows with
/// the same scan position are never split across checks. Must be the same on all replicas.
const CHECK_ROWS: usize = 1024;
const CHECK_BYTES: usize = 2 << 20;

impl<S: Store> Machine<S> {
    /// Returns the result of the last consistency check since the machine was opened.
    pub fn checked(&self) -> Option<Checked> {
        self.consistency_checks.last()
    }

    /// Applies a consistency check. Fails if this replica's checksum for an earlier check differs
    /// from the leader's.
    pub(super) fn apply_consistency_check(
        &mut self,
        index: Index,
        check: Check,
    ) -> Result<(), MachineError> {
        if let Some((at, leader_checksum)) = check.before
            && let Some(local_checksum) = self.consistency_checks.get(at)
            && local_checksum != leader_checksum
        {
            return Err(MachineError::Differs {
                at,
                own: local_checksum,
                leaders: leader_checksum,
            });
        }
        let (rows, tables) = (self.merged(), &self.state.tables);
        let mut digest = StateDigest::default();
        if check.from == 0 {
            digest.add_tables(tables);
            if let Some(state) = rows.get(&layout::OWNERSHIP)? {
                digest.add_ownership(&state.into_bytes());
            }
        }
        let next = checksum_range(&mut digest, &rows, tables, check.from)?;
        let checksum = digest.sum();
        self.consistency_checks.push(Checked { at: index, sum: checksum, next });
        Ok(())
    }
}

/// Checksums live rows starting at the scan position `from`. Returns the next position, or 0 at the
/// end.
fn checksum_range<S: Store>(
    digest: &mut StateDigest,
    rows: &Merged<'_, S>,
    tables: &Tables,
    from: u64,
) -> Result<u64, MachineError> {
    let mut live = LiveRows::from(ScanPosition::numbered(from), &tables.slots);
    let (mut count, mut bytes, mut last) = (0, 0, from);
    while let Some(chunk) = live.chunk(rows, &tables.slots, CHECK_ROWS)? {
        for LiveRow { key, row, .. } in chunk {
            let position = ScanPosition::of(&key).number();
            if (count >= CHECK_ROWS || bytes >= CHECK_BYTES) && position != last {
                return Ok(position);
            }
            // Count serialized bytes, not the in-memory size: all replicas must stop at the same
            // row.
            let row = row.into_bytes();
            digest.add_row(&key, &row);
            (count, bytes, last) = (count + 1, bytes + row.len(), position);
        }
    }
    Ok(0)
}
