//! The group's register: an opaque value outside the keyspace, updated by compare-and-swap.
//!
//! It belongs to no slot, so it is not migrated, flushed or backed up. Its commands share the log
//! encoding of ownership calls, whose first byte is a format version and never [`TAG`].

use bytes::Bytes;
use kontiki_commands::command::{Read, Write};
use kontiki_values::checksum::hash64;
use kontiki_values::{Reply, Row, Store, layout};

use super::Machine;
use crate::MachineError;
use crate::state::overlay::Merged;

const TAG: u8 = 0xff;

/// The commands on a group's register. Both reply with its current value, which is initially empty.
#[derive(Debug)]
pub struct Register;

impl Register {
    /// Returns the read of the register.
    pub fn read() -> Read {
        Read::Ownership { query: Bytes::from_static(&[TAG]) }
    }

    /// Returns the write that stores `new` if the register holds `old`.
    pub fn compare_and_swap(old: &[u8], new: &[u8]) -> Write {
        Write::Ownership { call: [&[TAG], &digest(old)[..], new].concat().into() }
    }

    /// Returns whether an ownership call or query is for the register.
    pub fn is_addressed_by(call: &[u8]) -> bool {
        call.first() == Some(&TAG)
    }
}

fn digest(value: &[u8]) -> [u8; 8] {
    hash64(0, value).to_be_bytes()
}

impl<S: Store> Machine<S> {
    pub(super) fn is_for_register(&self, call: &[u8]) -> bool {
        self.state.rules().register() && Register::is_addressed_by(call)
    }

    pub(super) fn register(&self) -> Result<Bytes, MachineError> {
        let row = Merged { store: &self.store, overlay: &self.overlay }.get(&layout::REGISTER)?;
        Ok(row.map(Row::into_bytes).unwrap_or_default())
    }

    pub(super) fn swap_register(&mut self, call: &[u8]) -> Result<Reply, MachineError> {
        let mut value = self.register()?;
        if let Some(new) = call[1..].strip_prefix(&digest(&value)) {
            value = Bytes::copy_from_slice(new);
            self.overlay.put(layout::REGISTER, value.clone());
        }
        Ok(Reply::Bulk(value))
    }
}
