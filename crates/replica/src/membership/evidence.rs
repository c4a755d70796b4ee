//! The evidence that nodes keep of each other's data directories (rule "stale copies").
//!
//! A counter of starts proves nothing, because a copy that is started often enough catches up. Nor
//! does the length of a log, which Raft may truncate. So each start draws a random token, and only
//! committed entries count.

use std::collections::BTreeMap;
use std::fmt;

use kontiki_types::codec::fields;
use kontiki_types::{GroupId, Incarnation, Index, NodeId, ReplicaId};

/// The number of starts whose tokens a directory keeps.
const TOKENS_MAX: usize = 64;

/// The number of directories per node of which evidence is kept. An earlier one may return.
const DIRECTORIES_MAX: usize = 4;

/// The random tokens of a directory's latest starts, each with its boot number.
#[derive(Clone, Debug, Default)]
pub struct BootTokens(Vec<(u32, u64)>);

impl BootTokens {
    /// Appends a start to the tokens that were stored as `text`. Store the result durably, in its
    /// `Display` form, before passing it to the core.
    pub fn extend(text: &str, boot: u32, token: u64) -> Self {
        let parse = |word: &str| {
            let (boot, token) = word.split_once(':')?;
            Some((boot.parse().ok()?, u64::from_str_radix(token, 16).ok()?))
        };
        let mut tokens: Vec<_> = text.split(' ').filter_map(parse).chain([(boot, token)]).collect();
        tokens.drain(..tokens.len().saturating_sub(TOKENS_MAX));
        Self(tokens)
    }

    /// Returns the token of this start.
    pub(crate) fn current(&self) -> Option<u64> {
        self.0.last().map(|(_, token)| *token)
    }

    /// Returns whether a start is certain not to be part of this directory's history.
    pub(crate) fn excludes(&self, boot: u32, token: u64) -> bool {
        let is_forgotten = self.0.len() == TOKENS_MAX && boot < self.0[0].0;
        !is_forgotten && !self.0.contains(&(boot, token))
    }
}

impl fmt::Display for BootTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<_> =
            self.0.iter().map(|(boot, token)| format!("{boot}:{token:x}")).collect();
        f.write_str(&words.join(" "))
    }
}

/// A committed entry that a replica has had on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DurablePosition {
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) index: Index,
}

/// A node's report of its directory, which every later state of that directory must cover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attestation {
    pub(crate) incarnation: Incarnation,
    pub(crate) boot: u32,
    pub(crate) token: u64,
    /// Orders the attestations of one boot.
    pub(crate) sequence: u64,
    pub(crate) positions: Vec<DurablePosition>,
}

/// The latest attestation of each of the peers' directories.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence(BTreeMap<NodeId, Vec<Attestation>>);

impl Evidence {
    pub(crate) fn get(&self, node: NodeId, incarnation: Incarnation) -> Option<&Attestation> {
        self.0.get(&node)?.iter().find(|known| known.incarnation == incarnation)
    }

    /// Records an attestation if it is the latest. Returns whether it was.
    pub(crate) fn record(&mut self, node: NodeId, new: Attestation) -> bool {
        let known = self.get(node, new.incarnation);
        if known.is_some_and(|known| (known.boot, known.sequence) >= (new.boot, new.sequence)) {
            return false;
        }
        let directories = self.0.entry(node).or_default();
        directories.retain(|known| known.incarnation != new.incarnation);
        directories.insert(0, new);
        directories.truncate(DIRECTORIES_MAX);
        true
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}

fields!(DurablePosition { group, replica, index });
fields!(Attestation { incarnation, boot, token, sequence, positions });
fields!(Evidence { 0 });
