//! The tracking table for client-side caching.
//!
//! A connection's key is tracked before it is read, so every later change finds the entry. A change
//! sends an invalidation and removes the entry, and the client must read the key again to track it.
//! If the entry is gone by the time a reply is written, the reply may predate the change, so
//! another invalidation follows it ([`Tracking::invalidate_stale`]).
//!
//! A missing entry is always safe, and only costs a message. The table can therefore evict keys
//! when it is full.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_commands::TxnId;
use kontiki_kv::ChangedKeys;
use kontiki_types::ClientId;

use crate::subscriptions::Push;

/// Approximate memory per entry, excluding its key.
const ENTRY_BYTES: usize = 96;

/// The options of `CLIENT TRACKING ON`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrackingOptions {
    /// `REDIRECT`: the connection that receives the invalidations, or 0 for this one.
    pub redirect: u64,
    /// `BCAST`: the prefixes whose keys are invalidated, whether or not the client has read them.
    pub prefixes: Option<BTreeSet<Bytes>>,
    /// `NOLOOP`: whether the client's own writes send it no invalidations.
    pub skips_own: bool,
}

#[derive(Debug, Default)]
struct TrackingClient {
    options: TrackingOptions,
    /// Whether the `REDIRECT` target has closed.
    is_broken: bool,
}

/// The tracking table of a node: the keys that each connection may have cached.
#[derive(Debug)]
pub struct Tracking {
    clients: BTreeMap<u64, TrackingClient>,
    /// The connections that track each key, each with the ticket of its first read since the last
    /// change.
    keys: BTreeMap<Bytes, BTreeMap<u64, u64>>,
    /// Memory used by the entries.
    bytes: usize,
    bytes_max: usize,
    /// The maximum number of keys; 0 for no limit other than memory.
    pub keys_max: usize,
    /// The last evicted key. Eviction continues with its successor.
    last_evicted: Bytes,
    /// The last transaction that has invalidated all keys.
    last_flush: Option<TxnId>,
}

/// Pushes to deliver, each with its recipient's connection id.
pub type Invalidations = Vec<(u64, Push)>;

impl Default for Tracking {
    /// Creates a table without a memory limit.
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl Tracking {
    /// Creates a table that uses at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            clients: BTreeMap::new(),
            keys: BTreeMap::new(),
            bytes: 0,
            bytes_max,
            // Redis's default.
            keys_max: 1_000_000,
            last_evicted: Bytes::new(),
            last_flush: None,
        }
    }

    /// Returns whether no connection has tracking on.
    pub fn is_off(&self) -> bool {
        self.clients.is_empty()
    }

    /// Returns the numbers of tracking clients, keys, entries and prefixes.
    pub fn counts(&self) -> [usize; 4] {
        let prefixes = self.clients.values().filter_map(|client| client.options.prefixes.as_ref());
        let prefixes: BTreeSet<&Bytes> = prefixes.flatten().collect();
        let entries = self.keys.values().map(BTreeMap::len).sum();
        [self.clients.len(), self.keys.len(), entries, prefixes.len()]
    }

    /// Turns tracking on for a connection, or changes its options.
    pub fn enable(&mut self, connection: u64, options: TrackingOptions) {
        self.clients.insert(connection, TrackingClient { options, is_broken: false });
    }

    /// Turns tracking off for a connection.
    pub fn disable(&mut self, connection: u64) {
        self.clients.remove(&connection);
    }

    /// Removes a closed connection. Returns notices for the connections that redirected to it.
    pub fn remove_connection(&mut self, connection: u64) -> Invalidations {
        self.clients.remove(&connection);
        if self.clients.is_empty() {
            self.keys.clear();
            self.bytes = 0;
        }
        let redirectors =
            self.clients.iter_mut().filter(|(_, client)| client.options.redirect == connection);
        redirectors
            .map(|(id, client)| {
                client.is_broken = true;
                (*id, Push::RedirectBroken(connection))
            })
            .collect()
    }

    /// Returns whether a local connection redirects its invalidations to this one.
    pub(crate) fn is_target(&self, connection: u64) -> bool {
        self.clients.values().any(|client| client.options.redirect == connection)
    }

    /// Returns whether a connection's `REDIRECT` target has closed.
    pub fn is_broken(&self, connection: u64) -> bool {
        self.clients.get(&connection).is_some_and(|client| client.is_broken)
    }

    /// Tracks a key that a connection is about to read. `ticket` must increase with each read.
    /// Returns the invalidations for any evicted keys.
    pub fn track(&mut self, connection: u64, key: &[u8], ticket: u64) -> Invalidations {
        let mut pushes = Invalidations::new();
        if !self.clients.contains_key(&connection) {
            return pushes;
        }
        if let Some(readers) = self.keys.get_mut(key) {
            if let std::collections::btree_map::Entry::Vacant(vacant) = readers.entry(connection) {
                vacant.insert(ticket);
                self.bytes += ENTRY_BYTES;
            }
        } else {
            // Copy, since a slice would keep the whole socket buffer alive.
            self.keys.insert(Bytes::copy_from_slice(key), BTreeMap::from([(connection, ticket)]));
            self.bytes += ENTRY_BYTES + key.len();
        }
        self.evict(&mut pushes);
        pushes
    }

    /// Undoes [`Tracking::track`], unless an earlier read has tracked the key too.
    pub(crate) fn untrack(&mut self, connection: u64, key: &[u8], ticket: u64) {
        let Some(readers) =
            self.keys.get_mut(key).filter(|it| it.get(&connection) == Some(&ticket))
        else {
            return;
        };
        readers.remove(&connection);
        self.bytes -= ENTRY_BYTES;
        if readers.is_empty() {
            self.keys.remove(key);
            self.bytes -= key.len();
        }
    }

    /// Sets the maximum number of keys, or 0 for no limit. Returns the invalidations for any
    /// evicted keys.
    pub fn set_keys_max(&mut self, keys_max: usize) -> Invalidations {
        self.keys_max = keys_max;
        let mut pushes = Invalidations::new();
        self.evict(&mut pushes);
        pushes
    }

    /// Evicts keys until the table is within its limits.
    fn evict(&mut self, pushes: &mut Invalidations) {
        while self.bytes > self.bytes_max || self.keys_max > 0 && self.keys.len() > self.keys_max {
            let from = (std::ops::Bound::Excluded(&self.last_evicted), std::ops::Bound::Unbounded);
            let next = self.keys.range::<Bytes, _>(from).next().or(self.keys.first_key_value());
            let Some((key, _)) = next else { break };
            self.last_evicted = key.clone();
            self.invalidate_key(&self.last_evicted.clone(), None, pushes);
        }
    }

    /// Returns invalidations for those of `keys` that are untracked, or have changed since the read
    /// with `ticket`.
    pub fn invalidate_stale(&self, connection: u64, keys: &[Bytes], ticket: u64) -> Invalidations {
        let mut pushes = Invalidations::new();
        let Some(client) = self.clients.get(&connection) else { return pushes };
        let first_read =
            |key: &Bytes| self.keys.get(key).and_then(|readers| readers.get(&connection));
        let stale = keys.iter().filter(|key| first_read(key).is_none_or(|first| *first > ticket));
        for key in stale {
            client.invalidate(connection, Some(vec![key.clone()]), &mut pushes);
        }
        pushes
    }

    /// Returns the invalidations for changed keys. `connection` maps a writer's client id to its
    /// local connection, if any.
    pub fn invalidate_changed(
        &mut self,
        changed: ChangedKeys,
        connection: impl Fn(ClientId) -> Option<u64>,
    ) -> Invalidations {
        let mut pushes = Invalidations::new();
        if changed.all {
            self.clear(&mut pushes);
        }
        let keys =
            changed.keys.into_iter().map(|(writer, key)| (writer.and_then(&connection), key));
        let keys: Vec<(Option<u64>, Bytes)> = keys.collect();
        for (writer, key) in &keys {
            self.invalidate_key(key, *writer, &mut pushes);
        }
        for (id, client) in &self.clients {
            // A `BCAST` client gets one message per prefix, with the batch's matching keys
            // deduplicated.
            for prefix in client.options.prefixes.iter().flatten() {
                let matches = |(writer, key): &&(Option<u64>, Bytes)| {
                    let is_own = client.options.skips_own && *writer == Some(*id);
                    !is_own && key.starts_with(prefix)
                };
                let keys: BTreeSet<&Bytes> =
                    keys.iter().filter(matches).map(|(_, key)| key).collect();
                if !keys.is_empty() {
                    client.invalidate(*id, Some(keys.into_iter().cloned().collect()), &mut pushes);
                }
            }
        }
        pushes
    }

    /// Invalidates all clients' caches, after changes may have been missed.
    pub fn invalidate_all(&mut self) -> Invalidations {
        let mut pushes = Invalidations::new();
        self.clear(&mut pushes);
        pushes
    }

    /// Invalidates all keys for one group's part of a flush.
    ///
    /// The first part suffices: the other groups' keys are locked by then, so later reads see the
    /// flush, and earlier ones are [stale](Tracking::invalidate_stale). Only `BCAST` clients, whose
    /// reads are not tracked, need a message for each part.
    pub fn invalidate_flushed(&mut self, txn: TxnId) -> Invalidations {
        if self.last_flush.replace(txn) != Some(txn) {
            return self.invalidate_all();
        }
        self.invalidate_broadcast_clients()
    }

    /// Invalidates the caches of the `BCAST` clients.
    pub fn invalidate_broadcast_clients(&self) -> Invalidations {
        let mut pushes = Invalidations::new();
        for (id, client) in self.clients.iter().filter(|(_, it)| it.options.prefixes.is_some()) {
            client.invalidate(*id, None, &mut pushes);
        }
        pushes
    }

    fn clear(&mut self, pushes: &mut Invalidations) {
        self.keys.clear();
        self.bytes = 0;
        self.clients.iter().for_each(|(id, client)| client.invalidate(*id, None, pushes));
    }

    /// Removes a key's entries, and sends invalidations to their connections.
    fn invalidate_key(&mut self, key: &Bytes, writer: Option<u64>, pushes: &mut Invalidations) {
        let Some(readers) = self.keys.remove(key) else { return };
        self.bytes -= key.len() + ENTRY_BYTES * readers.len();
        for id in readers.into_keys() {
            if let Some(client) = self.clients.get(&id)
                && client.options.prefixes.is_none()
                && !(client.options.skips_own && writer == Some(id))
            {
                client.invalidate(id, Some(vec![key.clone()]), pushes);
            }
        }
    }
}

impl TrackingClient {
    fn invalidate(&self, connection: u64, keys: Option<Vec<Bytes>>, pushes: &mut Invalidations) {
        let redirect = self.options.redirect;
        let is_redirected = redirect != 0;
        let to = if is_redirected { redirect } else { connection };
        pushes.push((to, Push::Invalidate { keys, is_redirected }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_pushes(pushes: Invalidations) -> Vec<String> {
        let format_push = |(to, push)| match push {
            Push::Invalidate { keys: Some(keys), .. } => {
                let keys: Vec<_> = keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
                format!("{to} {}", keys.join(" "))
            }
            Push::Invalidate { keys: None, .. } => format!("{to} all"),
            Push::RedirectBroken(lost) => format!("{to} lost {lost}"),
            Push::Message { .. } => panic!("no message was sent"),
        };
        pushes.into_iter().map(format_push).collect()
    }

    fn write_keys(table: &mut Tracking, keys: &[&'static str], writer: u64) -> Vec<String> {
        let id = ClientId { connection: writer, ..ClientId::default() };
        let keys = keys.iter().map(|key| (Some(id), Bytes::from(*key))).collect();
        format_pushes(
            table.invalidate_changed(ChangedKeys { all: false, keys }, |id| Some(id.connection)),
        )
    }

    #[test]
    fn change_invalidates_readers_once() {
        let mut table = Tracking::default();
        table.enable(1, TrackingOptions::default());
        table.enable(2, TrackingOptions { redirect: 9, ..TrackingOptions::default() });
        for connection in [1, 2, 3] {
            assert_eq!(format_pushes(table.track(connection, b"a", 1)), [""; 0]);
        }
        assert_eq!(write_keys(&mut table, &["b", "a", "a"], 1), ["1 a", "9 a"]);
        assert_eq!(format_pushes(table.remove_connection(9)), ["2 lost 9"]);
        assert!(table.is_broken(2) && !table.is_broken(1));
    }

    #[test]
    fn overtaken_read_is_invalidated() {
        let mut table = Tracking::default();
        table.enable(1, TrackingOptions::default());
        let keys = ["a", "b"].map(Bytes::from);
        keys.iter().for_each(|key| drop(table.track(1, key, 5)));
        assert_eq!(format_pushes(table.invalidate_stale(1, &keys, 5)), [""; 0]);
        write_keys(&mut table, &["a"], 2);
        assert_eq!(format_pushes(table.invalidate_stale(1, &keys, 5)), ["1 a"]);
        // A later read of the same key creates a new entry.
        table.track(1, b"a", 6);
        assert_eq!(format_pushes(table.invalidate_stale(1, &keys, 5)), ["1 a"]);
        assert_eq!(format_pushes(table.invalidate_stale(1, &keys, 6)), [""; 0]);
    }

    #[test]
    fn broadcast_sends_one_push_per_prefix() {
        let mut table = Tracking::default();
        let prefixes = Some(["a:", "b:"].map(Bytes::from).into());
        table.enable(1, TrackingOptions { prefixes, ..TrackingOptions::default() });
        assert_eq!(write_keys(&mut table, &["b:1", "a:2", "c", "a:1"], 2), ["1 a:1 a:2", "1 b:1"]);
    }

    #[test]
    fn noloop_skips_own_writes() {
        let mut table = Tracking::default();
        let prefixes = |prefix: &'static str| Some(BTreeSet::from([prefix.into()]));
        table.enable(1, TrackingOptions { prefixes: prefixes("u:"), ..TrackingOptions::default() });
        table.enable(2, TrackingOptions { prefixes: prefixes(""), skips_own: true, redirect: 0 });
        table.enable(3, TrackingOptions { skips_own: true, ..TrackingOptions::default() });
        table.track(3, b"u:1", 1);
        assert_eq!(write_keys(&mut table, &["u:1", "v", "u:1"], 2), ["3 u:1", "1 u:1"]);
        assert_eq!(write_keys(&mut table, &["v"], 3), ["2 v"]);
        table.track(3, b"v", 1);
        assert_eq!(write_keys(&mut table, &["v"], 3), ["2 v"]);
        assert_eq!(format_pushes(table.invalidate_all()), ["1 all", "2 all", "3 all"]);
    }

    #[test]
    fn eviction_sends_invalidations() {
        let mut table = Tracking::default();
        table.enable(1, TrackingOptions::default());
        table.set_keys_max(2);
        assert_eq!(
            format_pushes([table.track(1, b"a", 1), table.track(1, b"b", 2)].concat()),
            [""; 0]
        );
        assert_eq!(format_pushes(table.track(1, b"c", 3)), ["1 a"]);
        assert_eq!(format_pushes(table.track(1, b"a", 4)), ["1 b"]);
        assert_eq!(format_pushes(table.set_keys_max(1)), ["1 c"]);
        assert_eq!(
            (format_pushes(table.set_keys_max(2)), format_pushes(table.track(1, b"d", 4))),
            (vec![], vec![])
        );
        table.bytes_max = 3 * ENTRY_BYTES;
        let long = [b'x'; 2 * ENTRY_BYTES];
        assert_eq!(table.track(1, &long, 5).len(), 2);
        assert_eq!(table.counts(), [1, 1, 1, 0]);
        table.remove_connection(1);
        assert_eq!((table.counts(), table.bytes), ([0; 4], 0));
    }
}
