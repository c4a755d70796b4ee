//! Recognition of job outputs, and of the metadata in them that is not input.
//!
//! A *component* is one name in a path. That of a directory ends with a slash.

use std::collections::BTreeSet;

/// Iterates over the components of `path` from the offset `from`, each with its directory.
pub(super) fn components(path: &[u8], from: usize) -> impl Iterator<Item = (&[u8], &[u8])> {
    let names = path.get(from..).unwrap_or_default().split_inclusive(|byte| *byte == b'/');
    names.scan(from, move |start, name| {
        let dir = path.get(..*start)?;
        *start += name.len();
        Some((dir, name))
    })
}

/// Returns whether a component starts with a dot, or holds the resource forks of a zip file.
pub(super) fn is_hidden(component: &[u8]) -> bool {
    component.starts_with(b".") && !matches!(component, b"./" | b"../") || component == b"__MACOSX/"
}

/// Returns whether a component shows that its directory is the output of a Kontiki job.
pub(super) fn is_own_marker(component: &[u8]) -> bool {
    matches!(component, b".output.json" | b"_running" | b"_incomplete")
        || matches!(component.strip_prefix(b"mr-out-"), Some([b'0'..=b'9', ..]))
}

/// Returns whether a component shows that its directory is an output of Kontiki, Hadoop or Spark.
fn is_marker(component: &[u8]) -> bool {
    // Databricks numbers its markers.
    let is_numbered = |prefix: &[u8]| {
        component.strip_prefix(prefix).is_some_and(|id| id.iter().all(u8::is_ascii_digit))
    };
    matches!(component, b"_SUCCESS" | b"_temporary/" | b"_spark_metadata/" | b"_delta_log/")
        || is_own_marker(component)
        || is_numbered(b"_started_")
        || is_numbered(b"_committed_")
}

/// Returns whether a component names a file with the records that a job skipped.
pub(super) fn is_skipped_records(component: &[u8]) -> bool {
    matches!(component.strip_prefix(b"skipped-"), Some([b'0'..=b'9', ..]))
}

/// Returns whether a component is metadata if it is in an output. As in Spark, a partition such as
/// `_year=2025` is not.
pub(super) fn is_reserved(component: &[u8]) -> bool {
    component.starts_with(b"_") && !component.contains(&b'=') || is_skipped_records(component)
}

/// The directories that are known to be outputs.
#[derive(Default)]
pub(super) struct OutputDirs(BTreeSet<Vec<u8>>);

impl OutputDirs {
    /// Records the directories that `path` marks as outputs, from the offset `from`.
    pub(super) fn add(&mut self, path: &[u8], from: usize) {
        let marked = components(path, from).filter(|(_, name)| is_marker(name));
        self.0.extend(marked.map(|(dir, _)| dir.to_vec()));
    }

    pub(super) fn contains(&self, dir: &[u8]) -> bool {
        self.0.contains(dir)
    }

    pub(super) fn is_metadata(&self, (dir, component): (&[u8], &[u8])) -> bool {
        is_reserved(component) && self.contains(dir)
    }
}
