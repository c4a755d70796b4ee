//! The quarantine of a stale data directory.
//!
//! A data directory is often a mount point, which cannot be renamed. Its files therefore move into a
//! subdirectory `stale-N`, which is then a data directory itself.

use std::io;
use std::path::{Path, PathBuf};

use kontiki_apply::membership;
use kontiki_wal::directory::Directory;
use kontiki_wal::disk::{Disk, RealDisk};

/// The file that makes a directory formatted. It moves last, so that a restart finishes the move.
const IDENTITY: &str = "node";

/// Returns whether a data directory has been found to be a stale copy. A node that starts on it
/// waits until the cluster has a majority without it, sets it aside, and rejoins.
pub fn is_stale(dir: &Path) -> bool {
    Directory::open_read_only(dir).is_ok_and(|it| membership::staleness(&it).is_some())
}

pub(super) fn was_set_aside(dir: &Path) -> bool {
    subdirectory(dir, 1).exists()
}

/// Moves the replicas and the identity out of a locked directory. Returns their new location.
pub(super) fn set_aside(dir: &Path) -> io::Result<PathBuf> {
    let complete = (1..).take_while(|number| subdirectory(dir, *number).join(IDENTITY).exists());
    let target = subdirectory(dir, complete.count() + 1);
    std::fs::create_dir_all(&target)?;
    for name in ["log", "state", "snapshots", "publish-counts", membership::FILE_NAME, IDENTITY] {
        if dir.join(name).try_exists()? {
            std::fs::rename(dir.join(name), target.join(name))?;
            RealDisk.sync_dir(&target)?;
            RealDisk.sync_dir(dir)?;
        }
    }
    Ok(target)
}

fn subdirectory(dir: &Path, number: usize) -> PathBuf {
    dir.join(format!("stale-{number}"))
}
