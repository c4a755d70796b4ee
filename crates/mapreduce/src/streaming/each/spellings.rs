//! Recognition of a recorded file under another path, such as `./data/a` for `data/a`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use kontiki_types::{CollectBTree, IndirectSort};

use super::escape;
use crate::input::path_of;

/// Returns the escaped current name, by item number, of each recorded file that `names` lists only
/// under another path.
pub(super) fn respell(
    names: &[Vec<u8>],
    recorded: impl Iterator<Item = io::Result<(u64, Vec<u8>)>>,
    has_output: impl Fn(u64) -> bool,
) -> io::Result<BTreeMap<u64, String>> {
    let listed: BTreeSet<&[u8]> = names.iter().map(Vec::as_slice).collect_btree();
    let mut unmatched = listed.clone();
    let mut candidates = Vec::new();
    for item in recorded {
        let (number, name) = item?;
        if listed.contains(&name[..]) {
            unmatched.remove(&name[..]);
        } else {
            candidates.extend(resolve(&name).map(|path| (number, path)));
        }
    }
    if candidates.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut current: BTreeMap<PathBuf, Vec<&[u8]>> = BTreeMap::new();
    for name in names.iter().filter(|name| unmatched.contains(&name[..])) {
        if let Some(path) = resolve(name) {
            current.entry(path).or_default().push(name);
        }
    }
    // Release 0.3.0 recorded a file once per spelling. Prefer a finished one.
    candidates.sort_indirect_by_key(|(number, _)| !has_output(*number));
    let rename = |(number, path)| Some((number, escape(current.get_mut(&path)?.pop()?)));
    Ok(candidates.into_iter().filter_map(rename).collect_btree())
}

/// Resolves a file's directory. Two links to one file remain different items.
fn resolve(name: &[u8]) -> Option<PathBuf> {
    let path = Path::new(".").join(path_of(name));
    Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
}
