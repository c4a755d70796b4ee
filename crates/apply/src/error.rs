//! The errors of the apply stage.

use std::fmt;

use kontiki_kv::MachineError;
use kontiki_types::GroupId;

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A fatal error of the apply stage. The node must exit.
#[derive(Debug)]
pub struct StageError {
    /// The affected group.
    pub group: GroupId,
    /// A human-readable description.
    pub reason: String,
    /// The consequence for the group's state.
    pub kind: StageErrorKind,
}

/// The consequence of a fatal error for the group's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StageErrorKind {
    /// None: the next startup uses the state as is.
    Failure,
    /// The stored state is unreadable, and may be corrupt.
    Damage,
    /// The state has diverged from the leader's.
    Difference,
}

impl StageError {
    /// Classifies a state machine error.
    pub fn from_machine_error(group: GroupId, error: &MachineError) -> Self {
        let kind = match error {
            error if error.is_damage() => StageErrorKind::Damage,
            error if error.is_difference() => StageErrorKind::Difference,
            _ => StageErrorKind::Failure,
        };
        Self { group, reason: error.to_string(), kind }
    }

    /// Creates an error for a stored state that is unreadable.
    pub fn damage(group: GroupId, reason: String) -> Self {
        Self { group, reason, kind: StageErrorKind::Damage }
    }

    /// Creates an error for a failed operation that left the state intact.
    pub(crate) fn failed(group: GroupId, context: &str, error: impl fmt::Display) -> Self {
        Self { group, reason: format!("{context}: {error}"), kind: StageErrorKind::Failure }
    }
}

impl fmt::Display for StageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {}: {}", self.group, self.reason)
    }
}

impl std::error::Error for StageError {}
