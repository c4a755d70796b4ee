//! The checks of keys that old log entries must keep when they are replayed.

use std::collections::BTreeSet;
use std::ptr;

use bytes::Bytes;
use kontiki_commands::command::generic::keys::Move;
use kontiki_commands::command::scripting::scripts::ExecScripts;
use kontiki_commands::command::{Parsed, Write};
use kontiki_commands::key_rules::{KEY_BYTES_MAX, VERSION_2_ROW_KEY_BYTES_MAX};
use kontiki_commands::legacy_v2::{TxnStep, TxnView};
use kontiki_types::ClusterVersion;

use crate::{Machine, MachineError, ScriptEffects, Store};

/// Calls `visit` with each key of `write` that is checked for locks and length at `version`.
/// Before version 3, that excludes the destination of a `MOVE`.
pub(crate) fn each_checked_key<'a>(
    write: &'a Write,
    version: ClusterVersion,
    visit: &mut dyn FnMut(&'a Bytes),
) {
    if version >= ClusterVersion::THIRD {
        return write.each_key(visit);
    }
    // Compare addresses, because another command of the write may name the same key.
    let mut destinations = BTreeSet::new();
    collect_move_destinations(write, &mut destinations);
    write.each_key(&mut |key| {
        if !destinations.contains(&ptr::from_ref(key)) {
            visit(key);
        }
    });
}

fn collect_move_destinations(write: &Write, destinations: &mut BTreeSet<*const Bytes>) {
    destinations.extend(write.data::<Move>().map(|command| ptr::from_ref(&command.to)));
    let nested: &[Parsed] = match (write, write.data::<ExecScripts>()) {
        (Write::Exec { commands, .. } | Write::Transaction { commands, .. }, _)
        | (_, Some(ExecScripts { commands, .. })) => commands,
        _ => &[],
    };
    for command in nested {
        if let Parsed::Write(write) = command {
            collect_move_destinations(write, destinations);
        }
    }
}

impl<S: Store> Machine<S> {
    /// Returns whether the entry writes a row whose key stopped every replica of cluster version 2.
    /// Those releases let scripts create keys of any length. No replica has applied such an entry,
    /// so it can be skipped; any other entry with a long key must keep its effects, hence the trial
    /// run.
    pub(crate) fn writes_oversized_key(
        &mut self,
        effects: &ScriptEffects,
    ) -> Result<bool, MachineError> {
        let commands = effects.runs.iter().flat_map(|run| &run.commands);
        let mut longest = 0;
        commands
            .clone()
            .for_each(|write| write.each_key(&mut |key| longest = longest.max(key.len())));
        // Leaders of later versions check every key that a script names.
        if longest <= KEY_BYTES_MAX || self.cluster_version >= ClusterVersion::THIRD {
            return Ok(false);
        }
        let savepoint = self.savepoint(true);
        let mut batch = self.batch();
        batch.now = effects.now;
        for write in commands {
            if let Write::Joint { step } = write
                && let TxnStep::Decide(decision) = &**step
            {
                decision.write.execute(&mut TxnView::new(&mut batch, decision)?);
            } else {
                write.execute(&mut batch);
            }
        }
        batch.error.take().map_or(Ok(()), Err)?;
        let is_oversized = self.overlay.longest_key_changed() > VERSION_2_ROW_KEY_BYTES_MAX;
        self.roll_back(savepoint);
        Ok(is_oversized)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_commands::command::parse_in;
    use kontiki_types::key_in;

    use super::*;

    #[test]
    fn move_destination_is_checked_from_version_3() {
        let commands = vec![
            parse_in(0, &["MOVE".into(), "k".into(), "1".into()], 0).unwrap(),
            parse_in(1, &["GET".into(), "k".into()], 0).unwrap(),
        ];
        let write = Write::Exec { watched: Vec::new(), commands };
        let checked = |version| {
            let mut keys = Vec::new();
            each_checked_key(&write, version, &mut |key| keys.push(key.to_vec()));
            keys
        };
        let (source, destination) = (key_in(0, b"k"), key_in(1, b"k"));
        assert_eq!(checked(ClusterVersion::SECOND), [source.clone(), destination.clone()]);
        assert_eq!(checked(ClusterVersion::THIRD), [source, destination.clone(), destination]);
    }
}
