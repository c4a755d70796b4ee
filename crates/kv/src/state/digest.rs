//! An order-independent digest of the logical state.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::{ClientId, ClusterVersion, LogId, LogTime, Slot};
use kontiki_values::Rules;
use kontiki_values::checksum::{hash128, hash128_parts};
use kontiki_values::encoding::Cursor;

use crate::sessions::Client;
use crate::state::delta_log::Tables;
use crate::state::slots::SlotMeta;

/// Hash seeds that separate the kinds of items.
const SLOT: u64 = 1;
const CLIENT: u64 = 2;
const ROW: u64 = 3;
const STATE: u64 = 4;
const OWNERSHIP: u64 = 5;
const AUXILIARY: u64 = 6;
const STAGED: u64 = 7;

/// A set of digested items, each with its kind.
pub(crate) type Items = BTreeSet<(u64, Vec<u8>)>;

/// The sum of the hashes of all items, which is independent of their order. This is the whole-state
/// counterpart of the per-slot checksums (rule "slot sums").
#[derive(Clone, Debug, Default)]
pub(crate) struct StateDigest {
    sum: u128,
    items: u64,
    /// The items themselves, if they are retained for a diff.
    retained: Option<Items>,
}

impl StateDigest {
    /// Creates a digest that retains its items.
    pub(crate) fn with_items() -> Self {
        Self { retained: Some(Items::new()), ..Self::default() }
    }

    /// Returns the retained items, if any.
    pub(crate) fn into_items(self) -> Items {
        self.retained.unwrap_or_default()
    }

    pub(crate) fn add_slot(&mut self, slot: Slot, state: &SlotMeta, scratch: &mut Vec<u8>) {
        scratch.clear();
        state.logical().encode(slot, scratch);
        self.add(SLOT, &[&scratch[..]]);
    }

    pub(crate) fn add_client(
        &mut self,
        id: ClientId,
        client: &Client,
        now: LogTime,
        scratch: &mut Vec<u8>,
    ) {
        scratch.clear();
        if client.encode(id, now, scratch) {
            self.add(CLIENT, &[&scratch[..]]);
        }
    }

    pub(crate) fn add_ownership(&mut self, state: &[u8]) {
        self.add(OWNERSHIP, &[state]);
    }

    /// Adds a row of an auxiliary table (migrations, scripts, transactions).
    pub(crate) fn add_auxiliary(&mut self, key: &[u8], row: &[u8]) {
        self.add_pair(AUXILIARY, key, row);
    }

    /// Adds a staged data row, under its full row key.
    pub(crate) fn add_staged(&mut self, key: &[u8], row: &[u8]) {
        self.add_pair(STAGED, key, row);
    }

    pub(crate) fn add_row(&mut self, key: &[u8], row: &[u8]) {
        self.add_pair(ROW, key, row);
    }

    fn add_pair(&mut self, kind: u64, key: &[u8], row: &[u8]) {
        self.add(kind, &[&(key.len() as u64).to_be_bytes(), key, row]);
    }

    fn add(&mut self, kind: u64, item: &[&[u8]]) {
        self.sum = self.sum.wrapping_add(hash128_parts(kind, item));
        self.items += 1;
        if let Some(retained) = &mut self.retained {
            retained.insert((kind, item.concat()));
        }
    }

    /// Returns the sum of the items added so far.
    pub(crate) fn sum(&self) -> u128 {
        self.sum
    }

    /// Returns the state hash.
    pub(crate) fn finish(
        &self,
        cluster_version: ClusterVersion,
        applied: LogId,
        log_time: LogTime,
    ) -> u128 {
        let mut bytes = Vec::with_capacity(48);
        bytes.extend_from_slice(&applied.term.0.to_be_bytes());
        bytes.extend_from_slice(&applied.index.0.to_be_bytes());
        bytes.extend_from_slice(&log_time.0.to_be_bytes());
        bytes.extend_from_slice(&self.items.to_be_bytes());
        bytes.extend_from_slice(&self.sum.to_be_bytes());
        if Rules::of(cluster_version).version_in_state_hash() {
            bytes.push(cluster_version.get());
        }
        hash128(STATE, &bytes)
    }

    /// Adds the slot table and the client table.
    pub(crate) fn add_tables(&mut self, tables: &Tables) {
        let mut scratch = Vec::new();
        for (slot, state) in tables.slots.used() {
            self.add_slot(slot, state, &mut scratch);
        }
        for (id, client) in tables.clients.sorted() {
            self.add_client(id, client, tables.log_time, &mut scratch);
        }
    }
}

/// Formats an item for a human-readable diff.
pub(crate) fn format_item(kind: u64, item: &[u8]) -> String {
    let mut cursor = Cursor::new(item);
    match kind {
        SLOT => match SlotMeta::decode(&mut cursor) {
            Ok((slot, state)) => format!("slot {slot}: {state:?}"),
            Err(error) => format!("a slot: {error}"),
        },
        CLIENT => match Client::decode(&mut cursor) {
            Ok((id, client)) => format!("client {id:?}: {client:?}"),
            Err(error) => format!("a client: {error}"),
        },
        OWNERSHIP => "slot ownership state".to_owned(),
        ROW => format!("row {:?}", Bytes::copy_from_slice(item)),
        STAGED => format!("staged row {:?}", Bytes::copy_from_slice(item)),
        _ => format!("auxiliary row {:?}", Bytes::copy_from_slice(item)),
    }
}
