//! Checkpoint of the pub/sub message counts, which lets peers verify that a restart of this node
//! lost no messages.
//!
//! The file is one line: a mark, the node's boot counter, a scope, and `peer=count` pairs. The mark
//! is set to *dirty* before a `PUBLISH` is acknowledged. Once the event loop has assigned sequence
//! numbers to all such messages, it writes the counts and marks them *clean*. Clean counts
//! therefore cover every acknowledged message, however the process exits.
//!
//! These writes are not synced, so they survive a process crash but not a machine crash. Their
//! scope is therefore the kernel's boot id. Only the final write, at graceful shutdown, is synced
//! and valid in any scope.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use kontiki_types::NodeId;

const FILE_NAME: &str = "publish-counts";
const CLEAN: &str = "clean";
const DIRTY: &str = "dirty";

/// The scope of counts that are on stable storage.
const SYNCED: &str = "synced";

/// Messages sent to each peer.
pub(crate) type Counts = Vec<(NodeId, u64)>;

/// The checkpoint of the current boot.
#[derive(Default)]
pub(crate) struct PublishCounts(Mutex<Checkpoint>);

#[derive(Default)]
struct Checkpoint {
    /// The file, or `None` if it is unwritable, in which case peers assume a gap.
    file: Option<File>,
    boot: u32,
    kernel_boot: Option<String>,
    /// The number of messages published by local clients.
    published: u64,
    /// The counts in the file, if it is marked clean.
    clean: Option<Counts>,
}

impl PublishCounts {
    /// Starts the checkpoint of `boot` in `dir`. Returns the previous boot's counts if they are
    /// reliable.
    pub(crate) fn open(&self, dir: &Path, boot: u32) -> Counts {
        let path = dir.join(FILE_NAME);
        let kernel_boot = kontiki_platform::clock::boot_id();
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let previous = parse(&text, boot.wrapping_sub(1), kernel_boot.as_deref());
        let file = File::create(path).ok();
        *self.lock() = Checkpoint { file, boot, kernel_boot, ..Checkpoint::default() };
        previous.unwrap_or_default()
    }

    /// Records that a client has published a message. Must be called before the client gets its
    /// reply.
    pub(crate) fn count_publish(&self) {
        let mut checkpoint = self.lock();
        checkpoint.published += 1;
        if checkpoint.clean.take().is_some() {
            checkpoint.write(|file| file.write_all_at(DIRTY.as_bytes(), 0));
        }
    }

    /// Writes `counts`, provided that the `sequenced` messages they cover include every published
    /// message.
    pub(crate) fn save(&self, sequenced: u64, counts: Counts) {
        let mut checkpoint = self.lock();
        if checkpoint.clean.as_ref() != Some(&counts)
            && let Some(scope) = checkpoint.kernel_boot.clone()
        {
            checkpoint.save(sequenced, counts, &scope, |_| Ok(()));
        }
    }

    /// Writes the final counts like [`PublishCounts::save`], and syncs them.
    pub(crate) fn save_final(&self, sequenced: u64, counts: Counts) {
        self.lock().save(sequenced, counts, SYNCED, File::sync_data);
    }

    fn lock(&self) -> MutexGuard<'_, Checkpoint> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Checkpoint {
    fn save(
        &mut self,
        sequenced: u64,
        counts: Counts,
        scope: &str,
        sync: fn(&File) -> io::Result<()>,
    ) {
        if sequenced != self.published {
            return;
        }
        let pairs: String =
            counts.iter().map(|(peer, sent)| format!(" {}={sent}", peer.0)).collect();
        let line = format!("{CLEAN} {} {scope}{pairs}\n", self.boot);
        self.clean = Some(counts);
        self.write(|file| file.write_all_at(line.as_bytes(), 0).and_then(|()| sync(file)));
    }

    fn write(&mut self, write: impl FnOnce(&File) -> io::Result<()>) {
        if let Some(file) = self.file.take_if(|file| write(file).is_err()) {
            // Truncate the file, so that stale counts are never trusted.
            let _ = file.set_len(0);
        }
    }
}

/// Parses the file, if it holds clean counts of `boot` whose scope is still valid.
fn parse(text: &str, boot: u32, kernel_boot: Option<&str>) -> Option<Counts> {
    // Anything after the first line is left over from a longer line.
    let mut words = text.split_once('\n')?.0.split(' ');
    let (mark, written_by, scope) = (words.next()?, words.next()?, words.next()?);
    let is_valid = scope == SYNCED || Some(scope) == kernel_boot;
    if mark != CLEAN || written_by.parse() != Ok(boot) || !is_valid {
        return None;
    }
    let pair = |word: &str| {
        let (peer, sent) = word.split_once('=')?;
        Some((NodeId(peer.parse().ok()?), sent.parse().ok()?))
    };
    words.map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts() -> Counts {
        vec![(NodeId(2), 1), (NodeId(3), 1)]
    }

    /// Runs `first_boot` as boot 1, and returns the counts that boot `next` reads.
    fn counts_after_restart(next: u32, first_boot: impl FnOnce(&PublishCounts)) -> Counts {
        let dir = tempfile::tempdir().expect("a directory");
        let checkpoint = PublishCounts::default();
        assert_eq!(checkpoint.open(dir.path(), 1), []);
        checkpoint.count_publish();
        first_boot(&checkpoint);
        PublishCounts::default().open(dir.path(), next)
    }

    #[test]
    fn counts_are_valid_only_for_next_boot() {
        assert_eq!(
            counts_after_restart(2, |checkpoint| checkpoint.save_final(1, counts())),
            counts()
        );
        assert_eq!(counts_after_restart(3, |checkpoint| checkpoint.save_final(1, counts())), []);
    }

    #[test]
    fn incomplete_counts_are_ignored() {
        assert_eq!(counts_after_restart(2, |checkpoint| checkpoint.save_final(0, counts())), []);
        let publishes_later = |checkpoint: &PublishCounts| {
            checkpoint.save_final(1, counts());
            checkpoint.count_publish();
        };
        assert_eq!(counts_after_restart(2, publishes_later), []);
    }

    #[test]
    fn unsynced_counts_do_not_survive_reboot() {
        let text = "clean 1 abc 2=1 3=1\n";
        assert_eq!(parse(text, 1, Some("abc")), Some(counts()));
        assert_eq!(parse(text, 1, Some("def")), None);
        assert_eq!(parse(text.trim_end(), 1, Some("abc")), None, "a torn line");
    }
}
