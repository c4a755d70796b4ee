//! The data directory's identity and durable metadata.
//!
//! Formatting is explicit, and assigns the directory a random *incarnation*. The incarnation is
//! part of every member's identity, so a node that loses its directory returns as a different
//! member (rule "who may vote"). Each open durably increments a boot counter, so that client ids
//! are never reused (rule "fresh client ids").
//!
//! The directory's format version (its `level`) is the highest cluster version that its groups may
//! reach. A release that does not know that version refuses to open it.
//!
//! The metadata is in the small text file `node`, which is replaced atomically. See
//! `docs/internals/formats.md` for its format.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClusterVersion, GroupId, Incarnation, Member, NodeId, ReplicaId};

use crate::disk::{Disk, File as _, LOST_NODE_HINT, ReadOnlyDisk, hint, is_full};
use crate::log::is_segment;
use crate::small_file::{self, BadFile};

const NAME: &str = "node";
const LOG: &str = "log";
const LOCK: &str = "lock";
/// A ballast file, deleted when `node` must be rewritten on a full disk, so that the node can still
/// start.
const RESERVE: &str = "reserve";
const RESERVE_BYTES: u64 = 64 << 10;

/// The identity assigned to a directory when it is formatted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Format {
    /// The random cluster id, shared by all directories of a cluster.
    pub cluster: u64,
    /// The node id.
    pub node: NodeId,
    /// The directory's random incarnation; see [`random_u64`](crate::random_u64).
    pub incarnation: Incarnation,
}

/// The identity that a directory must have to be opened. A `None` field matches any value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expected {
    /// The expected cluster id.
    pub cluster: Option<u64>,
    /// The expected node id.
    pub node: Option<NodeId>,
}

/// An open data directory, locked against other processes.
pub struct Directory<D: Disk> {
    disk: D,
    path: PathBuf,
    state: NodeMetadata,
    _lock: D::Lock,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeMetadata {
    cluster_version: ClusterVersion,
    format: Format,
    boots: u32,
    /// For each group, whether this directory has bootstrapped it, and its initial members.
    initial: BTreeMap<GroupId, (bool, Vec<Member>)>,
    removed: BTreeSet<(GroupId, ReplicaId)>,
    notes: BTreeMap<String, String>,
}

/// An error formatting, opening or updating a data directory.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// An I/O error.
    #[error("cannot {action} {path}: {source}{hint}", hint = hint(source))]
    Io {
        /// The failed operation.
        action: &'static str,
        /// The affected file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Another process has the directory open.
    #[error("{0} is in use by another process")]
    Locked(PathBuf),
    /// The directory was never formatted.
    #[error(
        "{0} is not a Kontiki directory\n\
         hint: use --bootstrap for a new cluster. If the node lost its directory, start it with \
         --join HOST:PORT, then run `kontiki cluster readmit --node N`"
    )]
    NotFormatted(PathBuf),
    /// The directory is already formatted.
    #[error("{0} is already formatted")]
    Formatted(PathBuf),
    /// The directory belongs to another node.
    #[error(
        "{path} belongs to node {found}, not to node {expected}\n\
         hint: directories may have been swapped; start each node with its own directory"
    )]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The directory's node id.
        found: NodeId,
        /// The expected node id.
        expected: NodeId,
    },
    /// The directory belongs to another cluster.
    #[error("{path} belongs to cluster {found:016x}, not to cluster {expected:016x}")]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The directory's cluster id.
        found: u64,
        /// The expected cluster id.
        expected: u64,
    },
    /// The directory has an unsupported format version.
    #[error(
        "{path} has directory format version {found}; this program reads versions up to {supported}\n\
         hint: a newer version of Kontiki has used this directory; start that version"
    )]
    Version {
        /// The directory.
        path: PathBuf,
        /// The directory's version.
        found: String,
        /// The newest supported version.
        supported: ClusterVersion,
    },
    /// The `node` file is corrupt, or is missing beside a log.
    #[error("{0} is damaged or missing\nhint: this node's identity is lost; {LOST_NODE_HINT}")]
    Damaged(PathBuf),
    /// A note's text contains a line break, or its name is not a single word.
    #[error("a note must be one line, and its name one word")]
    BadNote,
}

impl<D: Disk> Directory<D> {
    /// Returns whether `path` is a formatted data directory.
    ///
    /// # Errors
    /// Returns [`DirectoryError::Io`] on an I/O error.
    pub fn is_formatted(disk: &D, path: &Path) -> Result<bool, DirectoryError> {
        disk.exists(&path.join(NAME)).map_err(io_error("access", path))
    }

    /// Durably formats `path` as a node's data directory, without opening it.
    ///
    /// # Errors
    /// See [`DirectoryError`]. An already formatted directory is left unchanged.
    pub fn format(disk: &D, path: &Path, format: Format) -> Result<(), DirectoryError> {
        disk.create_dir(path).map_err(io_error("create", path))?;
        let _lock = lock(disk, path)?;
        if Self::is_formatted(disk, path)? {
            return Err(DirectoryError::Formatted(path.to_path_buf()));
        }
        if disk.list(&path.join(LOG)).is_ok_and(|names| names.iter().any(|it| is_segment(it))) {
            return Err(DirectoryError::Damaged(path.join(NAME)));
        }
        let state = NodeMetadata {
            cluster_version: ClusterVersion::default(),
            format,
            boots: 0,
            initial: BTreeMap::new(),
            removed: BTreeSet::new(),
            notes: BTreeMap::new(),
        };
        write(disk, path, &state)?;
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            disk.sync_dir(parent).map_err(io_error("sync", parent))?;
        }
        Ok(())
    }

    /// Opens and locks a formatted directory, and durably increments its boot counter.
    ///
    /// # Errors
    /// See [`DirectoryError`].
    pub fn open(disk: D, path: &Path, expected: Expected) -> Result<Self, DirectoryError> {
        if !Self::is_formatted(&disk, path)? {
            return Err(DirectoryError::NotFormatted(path.to_path_buf()));
        }
        let lock = lock(&disk, path)?;
        let mut state = read(&disk, path)?;
        let path = path.to_path_buf();
        let Format { cluster, node, .. } = state.format;
        match expected {
            Expected { node: Some(expected), .. } if expected != node => {
                return Err(DirectoryError::OtherNode { path, found: node, expected });
            }
            Expected { cluster: Some(expected), .. } if expected != cluster => {
                return Err(DirectoryError::OtherCluster { path, found: cluster, expected });
            }
            _ => {}
        }
        state.boots += 1;
        if !injected(InjectedBug::ClientIdsReused) {
            write(&disk, &path, &state)?;
        }
        Ok(Self { disk, path, state, _lock: lock })
    }

    /// Reads a directory's identity, without locking it or counting a boot. Meant for listings.
    ///
    /// # Errors
    /// See [`DirectoryError`].
    pub fn identify(disk: &D, path: &Path) -> Result<Format, DirectoryError> {
        if !Self::is_formatted(disk, path)? {
            return Err(DirectoryError::NotFormatted(path.to_path_buf()));
        }
        Ok(read(disk, path)?.format)
    }

    /// Reads the initial configurations, like [`Directory::initials`], without locking the
    /// directory or counting a boot.
    ///
    /// # Errors
    /// See [`DirectoryError`].
    pub fn read_initials(
        disk: &D,
        path: &Path,
    ) -> Result<Vec<(GroupId, Vec<Member>)>, DirectoryError> {
        if !Self::is_formatted(disk, path)? {
            return Err(DirectoryError::NotFormatted(path.to_path_buf()));
        }
        let initial = read(disk, path)?.initial;
        Ok(initial.into_iter().map(|(group, (_, members))| (group, members)).collect())
    }

    /// Returns the directory's identity.
    pub fn identity(&self) -> &Format {
        &self.state.format
    }

    /// Returns the highest cluster version that this directory's groups may reach.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.state.cluster_version
    }

    /// Durably raises the directory's version, which locks out releases that do not know it. Never
    /// lowers it.
    ///
    /// # Errors
    /// Returns [`DirectoryError::Io`] on an I/O error.
    pub fn raise_cluster_version(
        &mut self,
        cluster_version: ClusterVersion,
    ) -> Result<(), DirectoryError> {
        if cluster_version <= self.state.cluster_version {
            return Ok(());
        }
        self.update(|state| state.cluster_version = cluster_version)
    }

    /// Returns the boot count, including this boot.
    pub fn boots(&self) -> u32 {
        self.state.boots
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of the write-ahead log.
    pub fn log_path(&self) -> PathBuf {
        self.path.join(LOG)
    }

    /// Returns the path of the snapshot files.
    pub fn snapshot_path(&self) -> PathBuf {
        self.path.join("snapshots")
    }

    /// Durably records a group's initial configuration, unless it already has one.
    ///
    /// # Errors
    /// Returns [`DirectoryError::Io`] on an I/O error.
    pub fn set_initial(
        &mut self,
        group: GroupId,
        members: Vec<Member>,
    ) -> Result<(), DirectoryError> {
        if self.state.initial.contains_key(&group) {
            return Ok(());
        }
        self.update(|state| {
            state.initial.insert(group, (false, members));
        })
    }

    /// Like [`Directory::set_initial`] for several groups, in one write.
    ///
    /// # Errors
    /// Returns [`DirectoryError::Io`] on an I/O error.
    pub fn set_initials(
        &mut self,
        groups: impl IntoIterator<Item = (GroupId, Vec<Member>)>,
    ) -> Result<(), DirectoryError> {
        self.update(|state| {
            for (group, members) in groups {
                state.initial.entry(group).or_insert((false, members));
            }
        })
    }

    /// Returns a group's initial configuration, if recorded.
    pub fn initial(&self, group: GroupId) -> Option<&[Member]> {
        self.state.initial.get(&group).map(|(_, members)| members.as_slice())
    }

    /// Returns all recorded initial configurations, ordered by group id.
    pub fn initials(&self) -> impl Iterator<Item = (GroupId, &[Member])> {
        self.state.initial.iter().map(|(group, (_, members))| (*group, members.as_slice()))
    }

    /// Durably claims the right to bootstrap `groups` from their initial configurations, as `replica`.
    /// Returns the groups that were claimed: each at most once per directory, and never for a removed
    /// replica.
    ///
    /// # Errors
    /// Returns [`DirectoryError::Io`] on an I/O error.
    pub fn use_initials(
        &mut self,
        groups: &[GroupId],
        replica: ReplicaId,
    ) -> Result<Vec<GroupId>, DirectoryError> {
        let is_free = |group: &GroupId| {
            self.state.initial.get(group).is_some_and(|(used, _)| !used)
                && !self.is_removed(*group, replica)
        };
        let unused: Vec<GroupId> = groups.iter().copied().filter(is_free).collect();
        if !unused.is_empty() {
            self.update(|state| {
                for group in &unused {
                    if let Some((used, _)) = state.initial.get_mut(group) {
                        *used = true;
                    }
                }
            })?;
        }
        Ok(unused)
    }

    /// Durably writes a tombstone, so that this replica of the group never votes or serves again.
    ///
    /// # Errors
    /// Returns [`DirectoryError::Io`] on an I/O error.
    pub fn set_removed(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<(), DirectoryError> {
        if self.is_removed(group, replica) {
            return Ok(());
        }
        self.update(|state| {
            state.removed.insert((group, replica));
        })
    }

    /// Returns whether the replica has a tombstone.
    pub fn is_removed(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.state.removed.contains(&(group, replica))
    }

    /// Returns all tombstones.
    pub fn removed(&self) -> impl Iterator<Item = (GroupId, ReplicaId)> + '_ {
        self.state.removed.iter().copied()
    }

    /// Returns all notes, each with its name.
    pub fn notes(&self) -> impl Iterator<Item = (&str, &str)> {
        self.state.notes.iter().map(|(name, text)| (name.as_str(), text.as_str()))
    }

    /// Durably stores a note: a named line of text, for the driver's own metadata.
    ///
    /// # Errors
    /// Returns [`DirectoryError::BadNote`] or [`DirectoryError::Io`].
    pub fn set_note(&mut self, name: &str, text: &str) -> Result<(), DirectoryError> {
        let is_one_word = !name.is_empty() && !name.contains(char::is_whitespace);
        if !is_one_word || text.contains(['\n', '\r']) {
            return Err(DirectoryError::BadNote);
        }
        if self.note(name) == Some(text) {
            return Ok(());
        }
        self.update(|state| {
            state.notes.insert(name.to_owned(), text.to_owned());
        })
    }

    /// Durably removes a note, if it exists.
    ///
    /// # Errors
    /// Returns [`DirectoryError::Io`] on an I/O error.
    pub fn remove_note(&mut self, name: &str) -> Result<(), DirectoryError> {
        if self.note(name).is_none() {
            return Ok(());
        }
        self.update(|state| {
            state.notes.remove(name);
        })
    }

    /// Returns the note with this name.
    pub fn note(&self, name: &str) -> Option<&str> {
        self.state.notes.get(name).map(String::as_str)
    }

    fn update(&mut self, change: impl FnOnce(&mut NodeMetadata)) -> Result<(), DirectoryError> {
        let mut next = self.state.clone();
        change(&mut next);
        write(&self.disk, &self.path, &next)?;
        self.state = next;
        Ok(())
    }
}

impl Directory<ReadOnlyDisk> {
    /// Opens a directory read-only, without locking it. Use `kontiki_storage::verify::lock` to keep
    /// a node from starting on it.
    ///
    /// # Errors
    /// See [`DirectoryError`].
    pub fn open_read_only(path: &Path) -> Result<Self, DirectoryError> {
        let disk = ReadOnlyDisk;
        if !Self::is_formatted(&disk, path)? {
            return Err(DirectoryError::NotFormatted(path.to_path_buf()));
        }
        let state = read(&disk, path)?;
        Ok(Self { disk, path: path.to_path_buf(), state, _lock: () })
    }
}

fn lock<D: Disk>(disk: &D, path: &Path) -> Result<D::Lock, DirectoryError> {
    let file = path.join(LOCK);
    let lock = disk.lock(&file).map_err(io_error("lock", &file))?;
    lock.ok_or_else(|| DirectoryError::Locked(path.to_path_buf()))
}

fn write<D: Disk>(disk: &D, path: &Path, state: &NodeMetadata) -> Result<(), DirectoryError> {
    let reserve = path.join(RESERVE);
    let write = || small_file::write(disk, path, NAME, &state.to_lines());
    let result = match write() {
        Err(error) if is_full(&error) && disk.exists(&reserve).unwrap_or(false) => {
            disk.remove(&reserve).and_then(|()| write())
        }
        result => result,
    };
    result.map_err(io_error("write", &path.join(NAME)))?;
    if !disk.exists(&reserve).map_err(io_error("check for", &reserve))? {
        let created = disk.create(&reserve).and_then(|file| file.preallocate(RESERVE_BYTES));
        if created.is_err() {
            // The next write retries creating the ballast.
            let _ = disk.remove(&reserve);
        }
    }
    Ok(())
}

fn read<D: Disk>(disk: &D, path: &Path) -> Result<NodeMetadata, DirectoryError> {
    let file = path.join(NAME);
    let lines = small_file::read(disk, &file).map_err(|bad| match bad {
        BadFile::Io(source) => DirectoryError::Io { action: "read", path: file.clone(), source },
        BadFile::Damaged => DirectoryError::Damaged(file.clone()),
    })?;
    let version = lines.first().and_then(|line| line.strip_prefix("kontiki-directory "));
    let Some(version) = version else { return Err(DirectoryError::Damaged(file)) };
    match version.parse().ok().and_then(ClusterVersion::known) {
        None => Err(DirectoryError::Version {
            path: path.to_path_buf(),
            found: version.to_owned(),
            supported: ClusterVersion::NEWEST,
        }),
        Some(cluster_version) => {
            NodeMetadata::parse(cluster_version, &lines[1..]).ok_or(DirectoryError::Damaged(file))
        }
    }
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_path_buf();
    move |source| DirectoryError::Io { action, path, source }
}

impl NodeMetadata {
    fn to_lines(&self) -> Vec<String> {
        let Format { cluster, node, incarnation } = &self.format;
        let mut lines = vec![
            format!("kontiki-directory {}", self.cluster_version),
            format!("cluster {cluster:016x}"),
            format!("node {node}"),
            format!("incarnation {:016x}", incarnation.get()),
            format!("boots {}", self.boots),
        ];
        for (group, (used, members)) in &self.initial {
            let mut line = format!("initial {group} {}", if *used { "used" } else { "unused" });
            for member in members {
                let Member { node, incarnation, replica } = member;
                line.push_str(&format!(" {node}:{:016x}:{replica}", incarnation.get()));
            }
            lines.push(line);
        }
        let removed = self.removed.iter();
        lines.extend(removed.map(|(group, replica)| format!("removed {group} {replica}")));
        lines.extend(self.notes.iter().map(|(name, text)| format!("note {name} {text}")));
        lines
    }

    fn parse(cluster_version: ClusterVersion, lines: &[String]) -> Option<Self> {
        let mut cluster = None;
        let (mut node, mut incarnation, mut boots) = (None, None, None);
        let mut initial = BTreeMap::new();
        let mut removed = BTreeSet::new();
        let mut notes = BTreeMap::new();
        for line in lines {
            let (word, rest) = line.split_once(' ')?;
            match word {
                "cluster" => cluster = Some(u64::from_str_radix(rest, 16).ok()?),
                "node" => node = Some(NodeId(rest.parse().ok()?)),
                "incarnation" => {
                    incarnation = Some(Incarnation(u64::from_str_radix(rest, 16).ok()?));
                }
                "boots" => boots = Some(rest.parse().ok()?),
                "initial" => {
                    let mut words = rest.split(' ');
                    let group = GroupId(words.next()?.parse().ok()?);
                    let used = match words.next()? {
                        "used" => true,
                        "unused" => false,
                        _ => return None,
                    };
                    let members: Option<Vec<Member>> = words.map(parse_member).collect();
                    initial.insert(group, (used, members?));
                }
                "removed" => {
                    let (group, replica) = rest.split_once(' ')?;
                    removed
                        .insert((GroupId(group.parse().ok()?), ReplicaId(replica.parse().ok()?)));
                }
                "note" => {
                    let (name, text) = rest.split_once(' ')?;
                    notes.insert(name.to_owned(), text.to_owned());
                }
                _ => return None,
            }
        }
        let format = Format { cluster: cluster?, node: node?, incarnation: incarnation? };
        Some(Self { cluster_version, format, boots: boots?, initial, removed, notes })
    }
}

fn parse_member(word: &str) -> Option<Member> {
    let mut parts = word.split(':');
    let node = NodeId(parts.next()?.parse().ok()?);
    let incarnation = Incarnation(u64::from_str_radix(parts.next()?, 16).ok()?);
    let replica = ReplicaId(parts.next()?.parse().ok()?);
    parts.next().is_none().then(|| Member::new(node, incarnation, replica))
}

#[cfg(test)]
mod tests;
