//! A reference Redis server with a directory of its own.

use kontiki_testkit::redis::RedisServer;
use tempfile::TempDir;

/// A redis-server process, killed on drop.
pub(crate) struct Redis {
    pub(crate) server: RedisServer,
    pub(crate) address: String,
    /// The directory that SAVE and BGSAVE write to.
    pub(crate) dir: TempDir,
}

impl Redis {
    /// Starts the server. If it is not installed, reports the test as skipped and returns `None`.
    pub(crate) fn start() -> Option<Self> {
        let (dir, path) = super::temp_dir();
        let server = RedisServer::start(&["--databases", "16", "--dir", &path.to_string_lossy()])?;
        Some(Self { address: server.address().to_string(), server, dir })
    }
}
