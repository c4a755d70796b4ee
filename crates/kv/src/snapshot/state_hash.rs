//! The state hash, and a diff of two states for debugging.

use kontiki_values::encoding::Cursor;
use kontiki_values::position::ScanPosition;
use kontiki_values::{Store, layout};

use crate::state::digest::{Items, StateDigest, format_item};
use crate::state::overlay::for_each_row;
use crate::state::scan::{LiveRow, LiveRows};
use crate::state::slots::SlotMeta;
use crate::{Machine, MachineError};

impl<S: Store> Machine<S> {
    /// Returns a hash of the logical state: keys with their values, expiries and versions, slots,
    /// completion records, log time and applied index. Reads every row.
    ///
    /// The hash is equal on all replicas that have applied the same entries, regardless of
    /// batching, restarts and snapshots.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn state_hash(&self) -> Result<u128, MachineError> {
        self.state.tables.slots.check_invariants();
        let digest = self.digest_state(StateDigest::default())?;
        Ok(digest.finish(self.cluster_version(), self.applied(), self.log_time()))
    }

    /// Returns a human-readable diff of two logical states, with a line for each item that only one
    /// of them has. It ignores the applied index and log time, and loads both states into memory.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if a state cannot be read.
    pub fn differences(&self, other: &Self) -> Result<Vec<String>, MachineError> {
        let items = |machine: &Self| {
            let digest = machine.digest_state(StateDigest::with_items())?;
            Ok::<_, MachineError>(digest.into_items())
        };
        let (left, right) = (items(self)?, items(other)?);
        let only = |items: &Items, others: &Items, side: &str| -> Vec<String> {
            let items = items.difference(others);
            items.map(|(kind, item)| format!("{side} only: {}", format_item(*kind, item))).collect()
        };
        let mut lines = only(&left, &right, "the first");
        lines.extend(only(&right, &left, "the second"));
        Ok(lines)
    }

    fn digest_state(&self, mut digest: StateDigest) -> Result<StateDigest, MachineError> {
        let tables = &self.state.tables;
        digest.add_tables(tables);
        if let Some(state) = self.merged().get(&layout::OWNERSHIP)? {
            digest.add_ownership(&state.into_bytes());
        }
        let mut rows = LiveRows::from(ScanPosition::START, &tables.slots);
        let stored = self.merged();
        let (from, to) = layout::auxiliary_tables();
        for_each_row(&stored, from, &to, |key, row| {
            digest.add_auxiliary(key, row);
            Ok(())
        })?;
        let (from, to) = layout::all_staged();
        for_each_row(&stored, from, &to, |_, row| {
            let (slot, state) = SlotMeta::decode(&mut Cursor::new(row))?;
            let (from, to) = layout::data_of(slot, state.incarnation);
            for_each_row(&stored, from, &to, |key, row| {
                digest.add_staged(key, row);
                Ok(())
            })
        })?;
        while let Some(chunk) = rows.chunk(&self.merged(), &tables.slots, usize::MAX)? {
            for LiveRow { key, row, .. } in chunk {
                digest.add_row(&key, &row.into_bytes());
            }
        }
        Ok(digest)
    }
}
