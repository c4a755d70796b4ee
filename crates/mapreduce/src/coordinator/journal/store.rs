//! A journal in a Kontiki store, with leader election for coordinator failover.
//!
//! The prefix holds one key for the *seat*, which records the journal's owner and its range of
//! batches, and further keys for the batches of records. Every journal write is a transaction that
//! updates the seat, conditional on the version that the previous write left. The seat's version
//! thus serves as both a lease and a fencing token:
//!
//! - The leader renews the seat at least every [`CONFIRM_INTERVAL`]. A standby polls the seat's
//!   version. If it is unchanged for the takeover interval, the standby takes the seat with a
//!   compare-and-set on that version. Each machine only measures durations on its own clock.
//! - A deposed leader fails on its next write. It sends no replies later than half the takeover
//!   interval after the start of its last successful write, so all its replies precede the
//!   takeover.
//!
//! All keys share a hash tag, so they are in the same group.

use std::time::Duration;

use bytes::Bytes;
use kontiki_client::{Client, Compare, Op, OpResult, Version};
use kontiki_platform::random_u64;
use kontiki_schedule::{Journal, Record};
use kontiki_types::Instant;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::JournalError;
use crate::runtime::clock::now;
use crate::storage::store::{StoreUrl, block_on, client, is_transient, to_io_error};

/// The maximum interval between seat renewals.
pub(crate) const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which a standby polls the seat.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The delay between write retries.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long the store may be unavailable before the coordinator exits.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The size of one part of a batch, which is far below the entry size limit.
const PART_BYTES: usize = 1 << 20;
/// The number of keys deleted per request.
const DELETE_BATCH_KEYS: usize = 512;
/// The journal size up to which compaction is skipped.
const COMPACT_BYTES_MIN: usize = 64 << 10;

/// The value of the seat key, stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LeaderLease {
    /// The format version.
    format: u32,
    /// A random id for the coordinator that holds the seat, or empty if the seat is free.
    owner: String,
    /// The owner's address, for display.
    address: String,
    /// How long the seat must be unchanged before a standby may take it.
    takeover_ms: u64,
    /// A counter that is incremented by every write.
    beat: u64,
    /// The journal's first batch, inclusive.
    first: u64,
    /// The next batch to write, which is the journal's exclusive end.
    next: u64,
}

const FORMAT: u32 = 1;

/// The journal's location in the store.
#[derive(Clone, Debug)]
struct JournalLocation {
    url: String,
    store: StoreUrl,
}

impl JournalLocation {
    fn seat_key(&self) -> Bytes {
        [&self.store.prefix, &b"{coordinator}seat"[..]].concat().into()
    }

    fn part_key(&self, batch: u64, part: u64) -> Bytes {
        let name = format!("{{coordinator}}batch-{batch:016x}-{part:08x}");
        [&self.store.prefix, name.as_bytes()].concat().into()
    }

    fn error(&self, source: std::io::Error) -> JournalError {
        JournalError::Store { url: self.url.clone(), source }
    }

    async fn client(&self) -> Result<Client, JournalError> {
        client(&self.store.addresses, true).await.map_err(|error| self.error(error))
    }

    /// Reads the seat, and returns it with its raw value and version.
    async fn read_seat(
        &self,
        client: &Client,
    ) -> Result<Option<(LeaderLease, Bytes, Version)>, LeaseReadError> {
        let entry = match client.get(self.seat_key()).await {
            Ok(entry) => entry,
            Err(error) if is_transient(&error) => {
                return Err(LeaseReadError::Transient(to_io_error(&error)));
            }
            Err(error) => return Err(LeaseReadError::Fatal(self.error(to_io_error(&error)))),
        };
        let Some(entry) = entry else { return Ok(None) };
        let seat: LeaderLease = serde_json::from_slice(&entry.value)
            .map_err(|error| LeaseReadError::Fatal(self.error(error.into())))?;
        if seat.format != FORMAT {
            let message = format!("unsupported journal format {}, expected {FORMAT}", seat.format);
            return Err(LeaseReadError::Fatal(self.error(std::io::Error::other(message))));
        }
        Ok(Some((seat, entry.value, entry.version)))
    }
}

enum LeaseReadError {
    Transient(std::io::Error),
    Fatal(JournalError),
}

/// A store journal that this coordinator owns.
pub(crate) struct StoreJournal {
    location: JournalLocation,
    client: Client,
    seat: LeaderLease,
    version: Version,
    /// The start time of the last successful write.
    confirmed_at: Instant,
    /// The size of the last checkpoint. `appended_bytes` counts the bytes written since.
    checkpoint_bytes: usize,
    appended_bytes: usize,
}

impl StoreJournal {
    /// Waits until the seat at `url` is free or has not been renewed for its takeover interval, and
    /// acquires it. Calls `on_leader` with the leader's address whenever the leader changes.
    ///
    /// # Cancel safety
    /// Cancel safe. If the seat was already acquired, it expires after the takeover interval.
    pub(crate) async fn acquire(
        url: &[u8],
        address: &str,
        takeover: Duration,
        mut on_leader: impl FnMut(&str),
    ) -> Result<Self, JournalError> {
        let name = String::from_utf8_lossy(url).into_owned();
        let failed = |source| JournalError::Store { url: name.clone(), source };
        let store = StoreUrl::parse(url).map_err(failed)?;
        let location = JournalLocation { url: name.clone(), store };
        let client = location.client().await?;
        let owner = format!("{:016x}", random_u64().map_err(failed)?);
        let mut last_change = (Version::ABSENT, now());
        let mut last_owner = String::new();
        loop {
            let current = match location.read_seat(&client).await {
                Ok(current) => current,
                Err(LeaseReadError::Transient(error)) => {
                    tracing::warn!(%error, journal = name, "cannot read the leader election key");
                    // The leader may have renewed the seat unobserved, so restart the timer.
                    last_change.1 = now();
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                Err(LeaseReadError::Fatal(error)) => return Err(error),
            };
            let version = current.as_ref().map_or(Version::ABSENT, |(_, _, version)| *version);
            if version != last_change.0 {
                last_change = (version, now());
            }
            let (first, next) = match &current {
                None => (0, 0),
                Some((seat, _, _)) => {
                    let interval = Duration::from_millis(seat.takeover_ms);
                    if !seat.owner.is_empty() && now().since(last_change.1) < interval {
                        if last_owner != seat.owner {
                            on_leader(&seat.address);
                            last_owner.clone_from(&seat.owner);
                        }
                        sleep(POLL_INTERVAL).await;
                        continue;
                    }
                    (seat.first, seat.next)
                }
            };
            let takeover_ms = takeover.as_millis() as u64;
            let (owner, address) = (owner.clone(), address.to_owned());
            let seat =
                LeaderLease { format: FORMAT, owner, address, takeover_ms, beat: 0, first, next };
            let (location, client) = (location.clone(), client.clone());
            let mut journal = Self {
                location,
                client,
                seat: seat.clone(),
                version,
                confirmed_at: now(),
                checkpoint_bytes: 0,
                appended_bytes: 0,
            };
            match journal.write(seat, Vec::new()).await {
                Ok(()) => return Ok(journal),
                // Another standby won the race.
                Err(JournalError::Deposed { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads all records in the journal.
    pub(crate) async fn records(&self) -> Result<Vec<Record>, JournalError> {
        let mut records = Vec::new();
        for batch in self.seat.first..self.seat.next {
            let bytes = self.read_batch(batch).await?;
            let failed = |error| JournalError::Record {
                place: self.location.url.clone(),
                index: batch,
                error,
            };
            let mut rest = bytes.as_slice();
            while let Some((length, after)) = rest.split_first_chunk() {
                let length = u32::from_le_bytes(*length) as usize;
                let Some((record, after)) = after.split_at_checked(length) else {
                    let message = std::io::Error::other(format!("batch {batch} is truncated"));
                    return Err(self.location.error(message));
                };
                records.push(Record::decode(record).map_err(failed)?);
                rest = after;
            }
        }
        Ok(records)
    }

    async fn read_batch(&self, batch: u64) -> Result<Vec<u8>, JournalError> {
        let mut bytes = Vec::new();
        for part in 0.. {
            let entry = self.client.get(self.location.part_key(batch, part)).await;
            let entry = entry.map_err(|error| self.location.error(to_io_error(&error)))?;
            let entry = entry.map(|entry| entry.value);
            match entry.as_deref().and_then(<[u8]>::split_first) {
                Some((is_last, content)) => {
                    bytes.extend_from_slice(content);
                    if *is_last == 1 {
                        break;
                    }
                }
                None => {
                    let message = format!("part {part} of batch {batch} is missing");
                    return Err(self.location.error(std::io::Error::other(message)));
                }
            }
        }
        Ok(bytes)
    }

    /// Replaces the journal's content with `records`, then deletes the old batches.
    pub(crate) async fn replace(&mut self, records: &[Record]) -> Result<(), JournalError> {
        let old_batches = self.seat.first..self.seat.next;
        self.append_batch(records, true).await?;
        let mut batches: Vec<u64> = old_batches.collect();
        // The part counts are unknown, so delete part 0 of every batch, then part 1 of the batches
        // that had a part 0, and so on.
        for part in 0.. {
            let mut remaining = Vec::new();
            for chunk in batches.chunks(DELETE_BATCH_KEYS) {
                let key = |batch: &u64| self.location.part_key(*batch, part);
                let deletes = chunk.iter().map(|batch| Op::Delete { key: key(batch) });
                // Best effort: leftover parts are harmless.
                let results = self.client.batch(deletes).await.unwrap_or_default();
                let was_deleted =
                    |result: &OpResult| matches!(result, OpResult::Delete { found: true });
                let deleted = chunk.iter().zip(&results).filter(|(_, result)| was_deleted(result));
                remaining.extend(deleted.map(|(batch, _)| *batch));
            }
            if remaining.is_empty() {
                break;
            }
            batches = remaining;
        }
        Ok(())
    }

    /// Returns whether the journal has grown enough to compact it with [`StoreJournal::replace`].
    pub(super) fn needs_compaction(&self) -> bool {
        self.appended_bytes > self.checkpoint_bytes.max(COMPACT_BYTES_MIN)
    }

    /// Runs [`StoreJournal::replace`] synchronously, for the scheduler thread.
    pub(super) fn compact(&mut self, records: &[Record]) -> Result<(), JournalError> {
        run_sync(self, async |journal| journal.replace(records).await)
    }

    async fn append_batch(
        &mut self,
        records: &[Record],
        is_checkpoint: bool,
    ) -> Result<(), JournalError> {
        let mut bytes = Vec::new();
        for record in records {
            let record = record.encode();
            bytes.extend_from_slice(&(record.len() as u32).to_le_bytes());
            bytes.extend_from_slice(&record);
        }
        if is_checkpoint {
            (self.checkpoint_bytes, self.appended_bytes) = (bytes.len(), 0);
        } else {
            self.appended_bytes += bytes.len();
        }
        let batch = self.seat.next;
        let parts = bytes.len().div_ceil(PART_BYTES).max(1);
        for (number, part) in (1..=parts).zip(bytes.chunks(PART_BYTES).chain([&[][..]])) {
            let is_last = number == parts;
            let value = [&[u8::from(is_last)], part].concat().into();
            let set = Op::Set { key: self.location.part_key(batch, number as u64 - 1), value };
            let mut seat = self.seat.clone();
            if is_last {
                // The commit point: the batch joins the journal with its last part.
                seat.next = batch + 1;
                if is_checkpoint {
                    seat.first = batch;
                }
            }
            self.write(seat, vec![set]).await?;
        }
        Ok(())
    }

    /// Atomically executes `ops` and sets the seat to `new_seat` with the next beat, provided that
    /// this coordinator still holds the seat.
    async fn write(&mut self, new_seat: LeaderLease, ops: Vec<Op>) -> Result<(), JournalError> {
        let new_seat = LeaderLease { beat: self.seat.beat + 1, ..new_seat };
        let value: Bytes = serde_json::to_vec(&new_seat)
            .map_err(|error| self.location.error(error.into()))?
            .into();
        let mut ops = ops;
        ops.push(Op::Set { key: self.location.seat_key(), value: value.clone() });
        let first_try = now();
        loop {
            let start = now();
            let compare = [Compare::version(self.location.seat_key(), self.version)];
            let retry_error = match self.client.transaction(compare, ops.clone()).await {
                Ok(Some(results)) => {
                    if let Some(OpResult::Set(version)) = results.last() {
                        self.version = *version;
                    }
                    (self.seat, self.confirmed_at) = (new_seat, start);
                    return Ok(());
                }
                Ok(None) => None,
                Err(error) if is_transient(&error) => Some(to_io_error(&error)),
                Err(error) => return Err(self.location.error(to_io_error(&error))),
            };
            // An earlier try of this write may have succeeded, so read the seat to find out.
            match self.location.read_seat(&self.client).await {
                Ok(Some((_, current, version))) if current == value => {
                    self.version = version;
                    (self.seat, self.confirmed_at) = (new_seat, first_try);
                    return Ok(());
                }
                Ok(Some((_, _, version))) if version == self.version => {}
                Ok(None) if self.version == Version::ABSENT => {}
                Ok(Some((seat, _, _))) => return Err(JournalError::Deposed { by: seat.address }),
                Ok(None) => return Err(JournalError::Deposed { by: "unknown".to_owned() }),
                Err(LeaseReadError::Transient(error))
                    if now().since(first_try) > UNAVAILABLE_TIMEOUT =>
                {
                    return Err(self.location.error(error));
                }
                Err(LeaseReadError::Transient(_)) => {}
                Err(LeaseReadError::Fatal(error)) => return Err(error),
            }
            if let Some(error) = retry_error {
                tracing::warn!(%error, journal = self.location.url, "journal write failed, retrying");
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// See [`AnyJournal::confirm`](super::AnyJournal::confirm).
    pub(crate) fn confirm(&mut self, now: Instant) -> Result<(), JournalError> {
        let takeover = Duration::from_millis(self.seat.takeover_ms);
        if now.since(self.confirmed_at) < CONFIRM_INTERVAL.min(takeover / 2) {
            return Ok(());
        }
        let seat = self.seat.clone();
        run_sync(self, async |journal| journal.write(seat, Vec::new()).await)
    }

    /// Releases the seat.
    pub(crate) fn release(&mut self) {
        let seat = LeaderLease { owner: String::new(), ..self.seat.clone() };
        // If this fails, the standby has to wait for the takeover interval.
        let _ = run_sync(self, async |journal| journal.write(seat, Vec::new()).await);
    }
}

impl Journal for StoreJournal {
    type Error = JournalError;

    fn append(&mut self, records: &[Record]) -> Result<(), JournalError> {
        run_sync(self, async |journal| journal.append_batch(records, false).await)
    }
}

/// Blocks the scheduler thread on an async journal operation.
fn run_sync(
    journal: &mut StoreJournal,
    call: impl AsyncFnOnce(&mut StoreJournal) -> Result<(), JournalError>,
) -> Result<(), JournalError> {
    let mut result = Ok(());
    let outcome = block_on(async {
        result = call(journal).await;
        Ok(())
    });
    outcome.map_err(|error| journal.location.error(error))?;
    result
}
