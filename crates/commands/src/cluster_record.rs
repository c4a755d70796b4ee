//! The content of the [cluster record](crate::command::record).

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::CollectBTree;
use kontiki_types::codec::{Field, Reader, fields};

/// The stored form of the users: their version, and each user's name and rules.
pub(crate) type EncodedUsers = (u64, Vec<(Bytes, Vec<Bytes>)>);

/// The values of the users' and the settings' keys. An absent key's is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterRecord {
    /// The version counter of the keys' slot at the change, or 0 if there was none.
    pub version: u64,
    /// The encoded [`Users`](crate::command::users::Users).
    pub users: Bytes,
    /// The encoded [`StoreSettings`](crate::command::settings::StoreSettings).
    pub settings: Bytes,
    /// The version at which each user was created, unless it is as old as the first record. A node that
    /// skips a deletion thus tells the user from a later one of the same name.
    pub created_at: BTreeMap<Bytes, u64>,
}

fields!(ClusterRecord { version, users, settings, created_at });

impl ClusterRecord {
    /// Returns the users that `later` lacks or has changed, or `None` if either's are unreadable.
    pub fn changed_users(&self, later: &Self) -> Option<Vec<Bytes>> {
        let (before, after) = (stored_rules(&self.users)?, stored_rules(&later.users)?);
        let changed = before.into_iter().filter(|(name, rules)| {
            after.get(name) != Some(rules)
                || self.created_at.get(name) != later.created_at.get(name)
        });
        Some(changed.map(|(name, _)| name).collect())
    }
}

/// Returns the rules of each user in a stored value, or `None` if it is unreadable.
pub(crate) fn stored_rules(bytes: &Bytes) -> Option<BTreeMap<Bytes, Vec<Bytes>>> {
    let stored = (!bytes.is_empty()).then(|| EncodedUsers::take(&mut Reader::new(bytes)));
    Some(stored.transpose().ok()?.unwrap_or_default().1.into_iter().collect_btree())
}
