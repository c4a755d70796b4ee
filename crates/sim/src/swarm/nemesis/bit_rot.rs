//! Bit rot in a node's files.

use std::path::{Path, PathBuf};

use kontiki_wal::disk::SimDisk;

use crate::random::Random;
use crate::swarm::FaultKind;

/// Flips one bit in the kind of data that `kind` targets. Returns `false` if there is no such data.
pub(crate) fn flip(disk: &SimDisk, kind: FaultKind, random: &mut Random) -> bool {
    let files: Vec<PathBuf> = disk.files().into_iter().map(|(path, _)| path).collect();
    let with_prefix = |prefix: &str| -> Vec<PathBuf> {
        let matches = |path: &&PathBuf| file_name(path).starts_with(prefix) && !is_partial(path);
        files.iter().filter(matches).cloned().collect()
    };
    let target = match kind {
        FaultKind::FlipInHardState => {
            let newest = with_prefix("segment-").into_iter().rev();
            newest.filter_map(|path| Some((hard_state_offset(disk, &path, random)?, path))).next()
        }
        _ => {
            let prefix = if kind == FaultKind::FlipInSnapshot { "snap-" } else { "segment-" };
            let paths = with_prefix(prefix);
            random
                .pick(&paths)
                .and_then(|path| Some((nonzero_offset(disk, path, random)?, path.clone())))
        }
    };
    let Some((offset, path)) = target else { return false };
    let bit = random.below(8);
    disk.rot(&path, offset as u64, |bytes| bytes[0] ^= 1 << bit)
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn is_partial(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "part")
}

/// Picks a random offset in a file, avoiding runs of zeroes.
fn nonzero_offset(disk: &SimDisk, path: &Path, random: &mut Random) -> Option<usize> {
    let bytes = disk.contents(path)?;
    (0..64).map(|_| random.below(bytes.len() as u64) as usize).find(|&offset| {
        let end = bytes.len().min(offset + 16);
        bytes[offset..end].iter().any(|&byte| byte != 0)
    })
}

/// Picks a random offset in the term and vote of a segment's last hard state record. The record's
/// header is its kind, group and length (`docs/internals/formats.md`).
fn hard_state_offset(disk: &SimDisk, path: &Path, random: &mut Random) -> Option<usize> {
    const HEADER: usize = 9;
    const BODY_MIN: u8 = 9;
    const BODY_MAX: u8 = 33;
    let bytes = disk.contents(path)?;
    let matches =
        |window: &&[u8]| matches!(window, [0x01 | 0x81, 1, 0, 0, 0, BODY_MIN | BODY_MAX, 0, 0, 0]);
    let last = bytes.windows(HEADER).enumerate().rfind(|(_, window)| matches(window));
    let (offset, window) = last?;
    Some(offset + HEADER + random.below(u64::from(window[5])) as usize)
}
