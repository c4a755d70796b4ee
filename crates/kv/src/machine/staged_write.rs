//! The replicas' side of [staged writes](kontiki_commands::command::txn::staged_write).

use kontiki_commands::WriteRequest;
use kontiki_commands::budget::Budget;
use kontiki_commands::command::txn::staged_write::StagedWrite;
use kontiki_types::Index;
use kontiki_values::Store;

use super::write::decode_command;
use super::{Machine, names_keys};
use crate::{MachineError, Verdict, expiry};

impl<S: Store> Machine<S> {
    /// Applies the command that a [`StagedWrite`] stands for, and deletes its chunks.
    pub(super) fn write_staged(
        &mut self,
        index: Index,
        request: WriteRequest,
        budget: Option<Budget>,
    ) -> Result<Verdict, MachineError> {
        let write = decode_command(index, &request.command)?;
        let Some(StagedWrite { id, command, .. }) = write.data() else { return Ok(Verdict::Stale) };
        let verdict = match self.load_payload(*id, command)? {
            Some(command) => {
                let write = decode_command(index, &command)?;
                if self.expires_keys(|| names_keys(&write)) {
                    self.batch().expire(expiry::PER_WRITE)?;
                }
                drop(write);
                self.write(index, WriteRequest { command, ..request }, budget)?
            }
            // Recovery has collected the chunks. The gateway retries.
            None => Verdict::Stale,
        };
        self.state.locks.changes +=
            u64::from(self.state.locks.prepared.release(*id, &mut self.overlay));
        Ok(verdict)
    }
}
