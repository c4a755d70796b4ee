//! A group's copy of the [cluster record](kontiki_commands::command::record), by which it refuses
//! writes that were checked against outdated rights.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::command::record::ClusterRecord;
use kontiki_commands::{Precondition, RightsStamp};
use kontiki_types::CollectBTree;
use kontiki_types::codec::Field;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_values::codec::decode_exact;
use kontiki_values::{Row, layout};

use crate::MachineError;
use crate::state::overlay::Overlay;

#[derive(Debug, Default)]
pub(crate) struct RecordCopy {
    record: Arc<ClusterRecord>,
    /// The oldest version whose rights are still valid, for users without an entry in `changed_at`.
    valid_from: u64,
    /// The version at which a user of each [bucket](RightsStamp::bucket) last changed.
    changed_at: BTreeMap<u64, u64>,
    /// The version counter of the record's slot when its keys were last compared. It is not stored.
    pub(crate) compared_at: u64,
}

impl RecordCopy {
    pub(crate) fn decode(row: Option<Row>) -> Result<Self, MachineError> {
        let Some(row) = row else { return Ok(Self::default()) };
        let (record, (valid_from, changed_at)): (ClusterRecord, _) =
            decode_exact(&row.into_bytes(), "cluster record")?;
        Ok(Self { record: Arc::new(record), valid_from, changed_at, compared_at: 0 })
    }

    #[inline]
    pub(crate) fn get(&self) -> &Arc<ClusterRecord> {
        &self.record
    }

    /// Adopts `record` if it is newer.
    pub(crate) fn adopt(&mut self, record: &ClusterRecord, overlay: &mut Overlay) {
        if record.version <= self.record.version {
            return;
        }
        // A group's first copy does not show what earlier records have allowed.
        match self.record.changed_users(record).filter(|_| self.record.version > 0) {
            Some(names) => {
                let buckets = names.iter().map(|name| RightsStamp::new(name, 0).bucket());
                self.changed_at.extend(buckets.map(|bucket| (bucket, record.version)));
            }
            None => (self.valid_from, self.changed_at) = (record.version, BTreeMap::new()),
        }
        let mut row = Vec::new();
        record.put(&mut row);
        self.valid_from.put(&mut row);
        self.changed_at.put(&mut row);
        // A slice would keep the whole entry in memory.
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        self.record = Arc::new(ClusterRecord {
            version: record.version,
            users: copy(&record.users),
            settings: copy(&record.settings),
            created_at: record
                .created_at
                .iter()
                .map(|(name, at)| (copy(name), *at))
                .collect_btree(),
        });
        overlay.put(layout::CLUSTER_RECORD, row);
    }

    /// Returns whether the user may have changed since its rights were checked.
    pub(crate) fn outdates(&self, rights: RightsStamp) -> bool {
        rights.version() < *self.changed_at.get(&rights.bucket()).unwrap_or(&self.valid_from)
            && !injected(InjectedBug::LateRevocation)
    }

    /// Returns whether a write with this precondition must not execute.
    #[inline]
    pub(crate) fn refuses(&self, precondition: Option<Precondition>) -> bool {
        matches!(precondition, Some(Precondition::Rights(rights)) if self.outdates(rights))
    }
}
