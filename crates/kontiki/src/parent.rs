//! Termination of a child process when its parent exits.

use std::os::unix::process::parent_id;

use anyhow::{Context, Result, bail};
use kontiki_platform::process::terminate_with_parent;

/// Arranges for this process to get SIGTERM when `parent` exits. Does nothing if `parent` is not
/// its parent.
pub(crate) fn die_with(parent: u32) -> Result<()> {
    // A node restarted manually with the same flags has a different parent, and runs independently.
    if parent_id() == parent {
        terminate_with_parent(parent).context("cannot watch the parent process")?;
        if parent_id() != parent {
            bail!("the parent process {parent} exited during startup");
        }
    }
    Ok(())
}
