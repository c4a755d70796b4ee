//! The writes that a store refuses during a [live import](crate::command::import).

use kontiki_values::Reply;

use crate::command::framework::declare::Declared;
use crate::command::import::{FENCED, ImportFence, READ_ONLY, is_following};
use crate::command::scripting::scripts::{self, ExecScripts, KeepScript, ScriptFlush};
use crate::command::server::users::{ChangeUser, DeleteUsers};
use crate::command::txn::publish::Publish;
use crate::command::txn::record_access::RecordAccess;
use crate::command::txn::watch::WatchAbsent;
use crate::command::{Parsed, Write};

impl Write {
    /// Returns the error for a write that a group with this import epoch refuses.
    pub fn import_refusal(&self, epoch: u64) -> Option<Reply> {
        match ImportFence::of(self) {
            Some(fence) => (fence.epoch != epoch || !is_following(epoch)).then_some(FENCED),
            None => (is_following(epoch) && changes_imported_data(self)).then_some(READ_ONLY),
        }
    }
}

/// Returns whether a write may change keys or function libraries. Scripts and protocol steps do
/// not count, because their effects are checked instead.
fn changes_imported_data(write: &Write) -> bool {
    const HARMLESS: [u8; 8] = [
        ChangeUser::ENCODING.tag,
        DeleteUsers::ENCODING.tag,
        ImportFence::ENCODING.tag,
        KeepScript::ENCODING.tag,
        Publish::ENCODING.tag,
        RecordAccess::ENCODING.tag,
        ScriptFlush::ENCODING.tag,
        WatchAbsent::ENCODING.tag,
    ];
    match (write, write.data()) {
        (Write::Exec { commands, .. } | Write::Transaction { commands, .. }, _)
        | (_, Some(ExecScripts { commands, .. })) => commands
            .iter()
            .any(|command| matches!(command, Parsed::Write(write) if changes_imported_data(write))),
        (Write::Data(command), _) => {
            !HARMLESS.contains(&command.tag()) && !scripts::needs_leader(write)
        }
        (Write::Steward { .. } | Write::Txn { .. } | Write::Joint { .. }, _) => false,
        _ => true,
    }
}
