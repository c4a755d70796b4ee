//! The Redis value types.

use crate::BadBytes;

/// The type of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A byte string.
    String,
    /// A sequence of elements.
    List,
    /// A set of unique members.
    Set,
    /// A set of members ordered by score.
    SortedSet,
    /// A map from fields to values.
    Hash,
    /// A sequence of entries ordered by id, with consumer groups.
    Stream,
}

impl Kind {
    const ALL: [Self; 6] =
        [Self::String, Self::List, Self::Set, Self::SortedSet, Self::Hash, Self::Stream];

    /// Returns the name that `TYPE` replies with.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
        }
    }

    /// Looks up a type by name, ignoring case.
    pub fn named(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| name.eq_ignore_ascii_case(kind.name().as_bytes()))
    }

    /// Decodes the type byte of a data row, or returns `None` if it is unknown.
    pub fn of_row(byte: u8) -> Option<Self> {
        Self::from_byte(byte).ok()
    }

    /// Returns the type byte for a data row.
    pub const fn byte(self) -> u8 {
        match self {
            Self::String => 1,
            Self::List => 2,
            Self::Set => 3,
            Self::SortedSet => 4,
            Self::Hash => 5,
            Self::Stream => 6,
        }
    }

    /// Decodes the type byte of a data row, or fails if it is unknown.
    pub fn from_byte(byte: u8) -> Result<Self, BadBytes> {
        let kind = Self::ALL.into_iter().find(|kind| kind.byte() == byte);
        kind.ok_or(BadBytes::new("data row: unknown type"))
    }
}
