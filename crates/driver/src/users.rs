//! The node's cache of the ACL users, which connections read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kontiki_commands::command::record::ClusterRecord;
use kontiki_commands::command::settings::StoreSettings;
use kontiki_commands::command::users::Users;

/// The users other than `default`, and the rest of the cluster record that requests depend on.
#[derive(Default)]
pub struct UserCache {
    users: Mutex<Arc<Users>>,
    /// The number of changes to `users`.
    changes: AtomicU64,
    /// The version of the record. Stored last, so that whoever sees it sees its content.
    record_version: AtomicU64,
    version_base: AtomicU64,
}

impl UserCache {
    pub fn users(&self) -> Arc<Users> {
        Arc::clone(&self.lock())
    }

    /// Returns a counter that changes whenever the users do.
    #[inline]
    pub fn version(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Returns [`StoreSettings::version_base`].
    pub fn version_base(&self) -> u64 {
        self.version_base.load(Ordering::Acquire)
    }

    /// Caches the users of a record if it is newer, and then returns the previous ones.
    #[inline]
    pub(crate) fn adopt(&self, record: &ClusterRecord) -> Option<Arc<Users>> {
        (record.version > self.record_version.load(Ordering::Acquire))
            .then(|| self.parse(record))?
    }

    #[cold]
    fn parse(&self, record: &ClusterRecord) -> Option<Arc<Users>> {
        let mut cached = self.lock();
        (record.version > cached.record_version).then(|| {
            let users = Users::of_record(record, &cached);
            let before = self.replace(&mut cached, users);
            let version_base = StoreSettings::read(&record.settings).version_base;
            self.version_base.store(version_base, Ordering::Release);
            self.record_version.store(record.version, Ordering::Release);
            before
        })
    }

    /// Caches users that are from their key, as at cluster version 6, if they are newer or the cache
    /// is still at the version `replaces`. Returns the previous ones if so. A record takes precedence.
    pub(crate) fn update(&self, users: Users, replaces: Option<u64>) -> Option<Arc<Users>> {
        let mut cached = self.lock();
        let is_newer = users.version > cached.version || replaces == Some(self.version());
        (is_newer && cached.record_version == 0).then(|| self.replace(&mut cached, users))
    }

    fn replace(&self, cached: &mut Arc<Users>, mut users: Users) -> Arc<Users> {
        users.share_unchanged(cached);
        let before = std::mem::replace(cached, Arc::new(users));
        self.changes.fetch_add(1, Ordering::Release);
        before
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Users>> {
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
