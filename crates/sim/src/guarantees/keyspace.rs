//! `KEYS` beside a key that keeps moving between groups. Once it exists, every call finds it exactly once.
//!
//! The oracle checks the results in general. This client adds the faults and the load of larger stores.

use kontiki_resp::Reply;

use super::link::{Link, LinkEvent, Turn};
use crate::invariants::{Checked, Violation};

const NAMES: [&str; 4] = ["token:a", "token:b", "token:c", "token:d"];

/// Renames the key to the next of its names, or creates it. A repetition does no harm.
const MOVE: &str = "for at, name in ipairs(KEYS) do
    if redis.call('EXISTS', name) == 1 then return redis.call('RENAME', name, KEYS[at % #KEYS + 1]) end
end
return redis.call('SET', KEYS[1], 'token')";

#[derive(Default)]
pub(super) struct KeyspaceClients {
    mover: Link<()>,
    reader: Link<()>,
    exists: bool,
    /// Whether a call has succeeded since the store became quiet.
    has_final_read: bool,
}

impl KeyspaceClients {
    pub(super) fn tick(&mut self, turn: &mut Turn<'_>) -> Checked {
        for event in self.mover.receive(turn) {
            self.exists |= matches!(event, LinkEvent::Reply((), Reply::Simple(_)));
        }
        for event in self.reader.receive(turn) {
            let LinkEvent::Reply((), Reply::Array(keys)) = event else { continue };
            if keys.len() != 1 {
                return Err(Violation::new("KEYS shows one instant", format!("it lists {keys:?}")));
            }
            self.has_final_read = !turn.is_active;
        }
        let is_due = turn.is_due(150);
        if is_due && self.mover.is_idle() && self.mover.ensure_connected(turn) {
            let command = [&["EVAL", MOVE, "4"][..], &NAMES].concat();
            self.mover.send(turn, (), &[&command]);
        }
        let is_due = is_due || !turn.is_active && !self.has_final_read;
        if is_due && self.exists && self.reader.is_idle() && self.reader.ensure_connected(turn) {
            // Several calls in a row overlap with the move.
            self.reader.send(turn, (), &[&["KEYS", "token:*"]]);
            self.reader.send(turn, (), &[&["KEYS", "token:*"]]);
        }
        Ok(())
    }

    pub(super) fn check_settled(&self) -> Checked {
        let failure =
            || Violation::new("A quiet store answers KEYS", "no call succeeds".to_owned());
        (self.has_final_read || !self.exists).then_some(()).ok_or_else(failure)
    }
}
