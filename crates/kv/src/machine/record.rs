//! The derivation of the [cluster record](kontiki_commands::command::record) from its keys.

use std::sync::Arc;

use kontiki_commands::command::record::{ClusterRecord, RECORD_SLOT};
use kontiki_values::Store;

use super::Machine;
use crate::MachineError;
use crate::query::QueryView;

impl<S: Store> Machine<S> {
    /// Returns the group's copy of the cluster record.
    #[inline]
    pub fn record(&self) -> &Arc<ClusterRecord> {
        self.state.tables.record.get()
    }

    /// Updates the record if an entry has changed its keys, in whichever way.
    #[inline]
    pub(super) fn derive_record(&mut self) -> Result<(), MachineError> {
        let version = self.state.tables.slots.get(RECORD_SLOT).version;
        if version == self.state.tables.record.compared_at {
            return Ok(());
        }
        self.compare_record(version)
    }

    #[cold]
    fn compare_record(&mut self, version: u64) -> Result<(), MachineError> {
        if !self.state.rules().cluster_record() || !self.state.is_open(RECORD_SLOT) {
            return Ok(());
        }
        let view = QueryView { key_usage: None, ..self.view(self.log_time()) };
        let derived = self.record().successor(&view, version);
        view.error.take().map_or(Ok(()), Err)?;
        let copy = &mut self.state.tables.record;
        if (&derived.users, &derived.settings) != (&copy.get().users, &copy.get().settings) {
            copy.adopt(&derived, &mut self.overlay);
        }
        copy.compared_at = version;
        Ok(())
    }
}
