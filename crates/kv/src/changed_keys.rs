//! Modified keys, for invalidating client-side caches.

use bytes::Bytes;
use kontiki_commands::command::staging::is_staging_key;
use kontiki_types::{ClientId, split_key};

/// The maximum number of keys buffered between two polls. Beyond it, all keys count as modified.
const KEYS_MAX: usize = 1 << 16;

/// The keys modified by applied entries. Not replicated state: a replica collects them only if its
/// node enables tracking.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangedKeys {
    /// Whether any key may have changed, in which case `keys` is empty.
    pub all: bool,
    /// The modified keys without their database prefix, each with the client that wrote it.
    pub keys: Vec<(Option<ClientId>, Bytes)>,
}

impl ChangedKeys {
    pub(crate) fn add(&mut self, writer: Option<ClientId>, key: &[u8]) {
        if self.all || is_staging_key(key) {
            return;
        }
        let (_, key) = split_key(key);
        let is_duplicate = self.keys.last().is_some_and(|last| last.0 == writer && last.1 == key);
        if self.keys.len() == KEYS_MAX {
            self.add_all();
        } else if !is_duplicate {
            self.keys.push((writer, Bytes::copy_from_slice(key)));
        }
    }

    pub(crate) fn add_all(&mut self) {
        *self = Self { all: true, keys: Vec::new() };
    }

    /// Returns whether no key has changed.
    pub fn is_empty(&self) -> bool {
        !self.all && self.keys.is_empty()
    }
}
