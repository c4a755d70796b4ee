//! A distributed lock with a lease and a fencing token, built on `put_if_version`.
//!
//! The lock is a key whose value contains the holder and its lease. A process acquires the lock by
//! creating the key, renews it by rewriting the key, and releases it by deleting the key. A waiter
//! that sees the same version for a whole lease takes over with a compare-and-set, so only one
//! waiter wins. Processes measure only durations and never use wall clocks.
//!
//! # Guarantees and limitations
//! - The version at acquisition is a *fencing token*: later holders have higher tokens.
//! - Two processes can both believe that they hold the lock: a holder that is paused past its lease
//!   (by swapping, a debugger or a suspend) misses the takeover. [`Held::is_current`] narrows the
//!   race to the window between check and use. To close it, the protected resource must track the
//!   highest token and reject lower ones. For data in the same store, put the write and a `Compare`
//!   of the lock's version in one transaction instead.
//! - The lease must be much longer than the longest failover, or a failover costs the holder its
//!   lock.
//! - Clock rates must agree within 5%. Clock offsets do not matter.
//! - The lock is neither fair nor reentrant. Waiters poll.
//!
//! `cargo run -p kontiki-client --example lock [-- ADDRESS]` acquires the lock, does some work and
//! releases it.

use std::time::{Duration, Instant};

use kontiki_client::{Client, Compare, Error, Op, Options, Outcome, Version, Versioned};

/// One participant's handle to a named lock.
pub struct Lock {
    client: Client,
    key: String,
    holder: String,
    lease: Duration,
}

/// A lock guard. If it is dropped without [`Held::release`], the lock expires after the lease.
pub struct Held<'a> {
    lock: &'a Lock,
    /// The key's version at acquisition.
    token: Version,
    /// The key's version after the latest renewal.
    version: Version,
    until: Instant,
}

/// The version observed by a waiter, and when it was first seen.
struct Watched {
    version: Version,
    since: Instant,
}

impl Lock {
    /// Creates a handle to the lock at `key`. `holder` must be unique among concurrent
    /// participants.
    pub fn new(client: Client, key: &str, holder: &str, lease: Duration) -> Self {
        Self { client, key: key.to_owned(), holder: holder.to_owned(), lease }
    }

    /// Waits until the lock is free or its lease has expired, and acquires it.
    ///
    /// # Errors
    /// Fails if the store does not respond. The lock may have been acquired, and then expires after
    /// the lease.
    ///
    /// # Cancel safety
    /// Cancellation has the same effect as an error.
    pub async fn acquire(&self) -> Result<Held<'_>, Error> {
        let mut watched: Option<Watched> = None;
        loop {
            let start = Instant::now();
            let read = self.client.get(&self.key).await?;
            if let Some(version) = self.claimable(read.as_ref(), &mut watched) {
                match self.client.put_if_version(&self.key, self.value(), version).await {
                    Ok(token) => return Ok(self.held(token, start)),
                    Err(Error::VersionMismatch { .. }) => {}
                    // The write may have succeeded. Read the value to find out.
                    Err(error) if error.outcome() == Outcome::Unknown => {
                        match self.client.get(&self.key).await? {
                            Some(read) if read.value == self.value() => {
                                return Ok(self.held(read.version, start));
                            }
                            _ => {}
                        }
                    }
                    Err(error) => return Err(error),
                }
            }
            tokio::time::sleep((self.lease / 20).min(Duration::from_millis(100))).await;
        }
    }

    /// Returns the version to compare-and-set against, if the lock is free or expired.
    fn claimable(
        &self,
        read: Option<&Versioned>,
        watched: &mut Option<Watched>,
    ) -> Option<Version> {
        let Some(read) = read else { return Some(Version::ABSENT) };
        match watched {
            Some(watched) if watched.version == read.version => {
                // This timer started after the holder's, and adds 5% for clock drift.
                let lease = parse_lease(&read.value);
                (watched.since.elapsed() >= lease + lease / 20).then_some(read.version)
            }
            _ => {
                *watched = Some(Watched { version: read.version, since: Instant::now() });
                None
            }
        }
    }

    fn held(&self, token: Version, start: Instant) -> Held<'_> {
        Held { lock: self, token, version: token, until: start + self.lease }
    }

    fn value(&self) -> String {
        format!("{} {}", self.lease.as_millis(), self.holder)
    }
}

/// Parses the lease from a lock value. An unrecognized value never expires.
fn parse_lease(value: &[u8]) -> Duration {
    let text = String::from_utf8_lossy(value);
    let millis = text.split(' ').next().and_then(|millis| millis.parse().ok());
    millis.map_or(Duration::MAX / 2, Duration::from_millis)
}

impl Held<'_> {
    /// Returns the fencing token, which increases with each holder. Send it with every request to
    /// the protected resource.
    pub fn fencing_token(&self) -> Version {
        self.token
    }

    /// Returns whether the lease is still valid by the local clock. See the limitations above.
    pub fn is_current(&self) -> bool {
        Instant::now() < self.until
    }

    /// Renews the lease. Returns `false` if the lock was lost. Call this every third of the lease.
    ///
    /// # Errors
    /// Fails if the store does not respond. Retry while [`Held::is_current`].
    pub async fn renew(&mut self) -> Result<bool, Error> {
        let (lock, start) = (self.lock, Instant::now());
        let written = lock.client.put_if_version(&lock.key, lock.value(), self.version).await;
        match written {
            Ok(version) => self.version = version,
            Err(Error::VersionMismatch { .. }) => return self.recover_unknown_renewal().await,
            Err(error) => return Err(error),
        }
        self.until = start + lock.lease;
        Ok(true)
    }

    /// Checks whether a version mismatch was caused by our own earlier renewal with an unknown
    /// outcome.
    async fn recover_unknown_renewal(&mut self) -> Result<bool, Error> {
        let read = self.lock.client.get(&self.lock.key).await?;
        match read {
            // No takeover is possible while the lease is valid.
            Some(read) if self.is_current() && read.value == self.lock.value() => {
                self.version = read.version;
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Releases the lock. Returns `false` if it was already lost.
    ///
    /// # Errors
    /// Fails if the store does not respond. The lock then expires after the lease.
    pub async fn release(self) -> Result<bool, Error> {
        let Lock { client, key, .. } = self.lock;
        let unchanged = Compare::version(key, self.version);
        Ok(client.transaction([unchanged], [Op::delete(key)]).await?.is_some())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7101".to_owned());
    let client = Client::connect([address], Options::default()).await?;
    let holder = format!("process {}", std::process::id());
    let lock = Lock::new(client, "lock:example", &holder, Duration::from_secs(5));
    let mut held = lock.acquire().await?;
    println!("{holder} holds the lock, fencing token {}", held.fencing_token());
    for step in 1..=3 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        if !held.renew().await? {
            println!("lost the lock, so stopping");
            return Ok(());
        }
        println!("step {step} done");
    }
    println!("released: {}", held.release().await?);
    Ok(())
}
