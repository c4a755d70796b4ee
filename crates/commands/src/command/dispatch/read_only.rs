//! The commands that a store refuses during a [live import](crate::command::import).

use kontiki_types::{SYSTEM_DATABASE, split_key};
use kontiki_values::Reply;

use crate::command::framework::declare::Declared;
use crate::command::import::{FENCED, ImportFence, LOADING, READ_ONLY, is_following, is_loading};
use crate::command::probe::{ValidateReads, WriteProbe};
use crate::command::record::CopyRecord;
use crate::command::scripting::functions::{FunctionDump, FunctionList};
use crate::command::scripting::scripts::{self, ExecScripts, KeepScript, ScriptFlush};
use crate::command::server::users::{ChangeUser, DeleteUsers};
use crate::command::settings::ChangeSettings;
use crate::command::txn::publish::Publish;
use crate::command::txn::record_access::RecordAccess;
use crate::command::txn::watch::WatchAbsent;
use crate::command::{Parsed, Read, Spread, Write};

impl Write {
    /// Returns the error for a write that a group with this import epoch refuses.
    pub fn import_refusal(&self, epoch: u64) -> Option<Reply> {
        match ImportFence::of(self) {
            Some(fence) => (fence.epoch != epoch || !is_following(epoch)).then_some(FENCED),
            None if is_following(epoch) && changes_imported_data(self) => Some(READ_ONLY),
            None => (is_loading(epoch) && may_read_imported_data(self)).then_some(LOADING),
        }
    }
}

impl Read {
    /// Returns the error for a read that a group with this import epoch refuses.
    #[inline]
    pub fn import_refusal(&self, epoch: u64) -> Option<Reply> {
        (is_loading(epoch) && reads_imported_data(self)).then_some(LOADING)
    }
}

/// Returns whether a read's reply describes keys or function libraries to a client. Versions and
/// system keys do not count, because the nodes and the importer depend on them.
#[cold]
fn reads_imported_data(read: &Read) -> bool {
    match read {
        // A probe's write is checked instead.
        Read::Data(command) if command.is::<WriteProbe>() || command.is::<ValidateReads>() => false,
        Read::Data(command) => {
            let mut names_key = false;
            command.each_key(&mut |key| names_key |= split_key(key).0 != SYSTEM_DATABASE);
            names_key
                || matches!(command.spread(), Spread::Everywhere)
                || command.is::<FunctionList>()
                || command.is::<FunctionDump>()
        }
        Read::InDatabase { read, .. } | Read::Waiting { read, .. } => reads_imported_data(read),
        Read::Dated { reads, .. } | Read::Begin { reads } => has_imported_reads(reads),
        Read::IfLive { .. }
        | Read::IfKind { .. }
        | Read::KeysOfSlots { .. }
        | Read::GetString { .. }
        | Read::GetWithVersion { .. }
        | Read::Values { .. }
        | Read::WithValues { .. } => true,
        // `CountSlots` withholds only its count, since a starting node needs its slots.
        _ => false,
    }
}

fn has_imported_reads(commands: &[Parsed]) -> bool {
    commands
        .iter()
        .any(|command| matches!(command, Parsed::Read(read) if reads_imported_data(read)))
}

/// Returns whether a write is a script, or a transaction whose outcome depends on keys.
#[cold]
fn may_read_imported_data(write: &Write) -> bool {
    match write {
        Write::Exec { commands, .. } => has_imported_reads(commands),
        Write::Transaction { compare, commands } => {
            !compare.is_empty() || has_imported_reads(commands)
        }
        write => scripts::needs_leader(write),
    }
}

/// Returns whether a write may change keys or function libraries. Scripts and protocol steps do
/// not count, because their effects are checked instead.
fn changes_imported_data(write: &Write) -> bool {
    const HARMLESS: [u8; 10] = [
        ChangeSettings::ENCODING.tag,
        CopyRecord::ENCODING.tag,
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
        (Write::Ownership { .. } | Write::Txn { .. } | Write::TxnV2 { .. }, _) => false,
        _ => true,
    }
}
