//! The checks of keys that old log entries must keep when they are replayed.

use std::collections::BTreeSet;
use std::ptr;

use bytes::Bytes;
use kontiki_commands::command::generic::keys::Move;
use kontiki_commands::command::scripting::scripts::ExecScripts;
use kontiki_commands::command::{Parsed, Write};
use kontiki_values::Rules;

/// Calls `visit` with each key of `write` that is checked for locks and length under `rules`.
/// Before version 3, that excludes the destination of a `MOVE`.
pub(crate) fn each_checked_key<'a>(
    write: &'a Write,
    rules: Rules,
    visit: &mut dyn FnMut(&'a Bytes),
) {
    if rules.checked_move_destination() {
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

#[cfg(test)]
mod tests {
    use kontiki_commands::command::parse_in;
    use kontiki_types::{ClusterVersion, key_in};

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
            each_checked_key(&write, Rules::of(version), &mut |key| keys.push(key.to_vec()));
            keys
        };
        let (source, destination) = (key_in(0, b"k"), key_in(1, b"k"));
        assert_eq!(checked(ClusterVersion::SECOND), [source.clone(), destination.clone()]);
        assert_eq!(checked(ClusterVersion::THIRD), [source, destination.clone(), destination]);
    }
}
