//! A reference Redis server with a directory of its own.

use kontiki_testkit::redis::{RedisServer, Reference};
use tempfile::TempDir;

/// A redis-server process, killed on drop.
pub(crate) struct Redis {
    pub(crate) server: RedisServer,
    pub(crate) address: String,
    /// The directory that SAVE and BGSAVE write to.
    pub(crate) dir: TempDir,
}

impl Redis {
    /// Starts Redis 7.4. If it is not installed, reports the test as skipped and returns `None`.
    pub(crate) fn start() -> Option<Self> {
        Self::start_reference(Reference::Redis7, &[])
    }

    /// Starts the given server with extra command-line arguments, like [`Self::start`].
    pub(crate) fn start_reference(reference: Reference, arguments: &[&str]) -> Option<Self> {
        let (dir, path) = super::temp_dir();
        let path = path.to_string_lossy();
        let arguments = [&["--databases", "16", "--dir", &path], arguments].concat();
        let server = RedisServer::start_reference(reference, &arguments)?;
        Some(Self { address: server.address().to_string(), server, dir })
    }
}
