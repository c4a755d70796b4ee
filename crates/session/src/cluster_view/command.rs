//! The `CLIENT` subcommands that concern other connections, and so execute on every node.

use bytes::Bytes;
use kontiki_types::Instant;

use crate::clients::{ClientRegistry, KillFilter, Pause};

/// A parsed and authorized `CLIENT` subcommand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClientCommand {
    List {
        ids: Vec<u64>,
        kind: Option<Bytes>,
    },
    Kill {
        filter: KillFilter,
        /// `MAXAGE`: the age from which connections match.
        age_seconds: u64,
    },
    Unblock {
        id: u64,
        with_error: bool,
    },
    Pause {
        millis: u64,
        only_writes: bool,
    },
    Unpause,
    /// The lookup of a `CLIENT TRACKING` command's `REDIRECT` target.
    Redirect(u64),
}

/// The result of a [`ClientCommand`] on any number of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommandOutcome {
    /// The number of connections that were closed, unblocked or found.
    pub(crate) count: u64,
    /// Each node's `CLIENT LIST` output.
    pub(crate) lists: Vec<Bytes>,
}

impl ClientCommand {
    /// Executes the command on one node.
    pub(crate) fn execute(&self, registry: &dyn ClientRegistry, now: Instant) -> CommandOutcome {
        let mut outcome = CommandOutcome::default();
        match *self {
            Self::List { ref ids, ref kind } => {
                let kind = kind.as_deref().map(String::from_utf8_lossy);
                outcome.lists.push(registry.client_list(ids, kind.as_deref()).into());
            }
            Self::Kill { ref filter, age_seconds } => {
                outcome.count = registry.client_kill(filter, age_seconds) as u64;
            }
            Self::Unblock { id, with_error } => {
                outcome.count = registry.client_unblock(id, with_error).into();
            }
            Self::Pause { millis, only_writes } => {
                let until = Instant(now.0.saturating_add(millis.saturating_mul(1000)));
                registry.set_pause(Some(Pause { until, only_writes }));
            }
            Self::Unpause => registry.set_pause(None),
            Self::Redirect(id) => outcome.count = exists(id, registry).into(),
        }
        outcome
    }

    pub(crate) fn is_pause(&self) -> bool {
        matches!(self, Self::Pause { .. })
    }

    /// Returns whether the command names one connection, which is in `registry`.
    pub(crate) fn is_local(&self, registry: &dyn ClientRegistry) -> bool {
        match *self {
            Self::List { ref ids, .. } => matches!(ids[..], [id] if exists(id, registry)),
            Self::Kill { filter: KillFilter { id: Some(id), .. }, .. }
            | Self::Unblock { id, .. }
            | Self::Redirect(id) => exists(id, registry),
            Self::Kill { .. } | Self::Pause { .. } | Self::Unpause => false,
        }
    }
}

fn exists(id: u64, registry: &dyn ClientRegistry) -> bool {
    !registry.client_list(&[id], None).is_empty()
}

impl CommandOutcome {
    pub(crate) fn merge(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.lists.extend(other.lists);
    }
}
