//! Partitioners for streaming jobs.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::order::decode;
use crate::api::{HashPartition, Partition};

/// The part of a key that determines its partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Partitioning {
    /// The whole key.
    #[default]
    Key,
    /// A range of fields, as with Hadoop's `KeyFieldBasedPartitioner`. Keys that agree on these
    /// fields go to the same reduce task.
    Fields {
        /// The first field, 1-based.
        from: u32,
        /// The last field, or `None` for the rest of the key.
        to: Option<u32>,
    },
}

impl FromStr for Partitioning {
    type Err = String;

    /// Parses `hash`, `first-field`, or Hadoop's `-kFROM[,TO]`.
    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "hash" => return Ok(Self::Key),
            "first-field" => return Ok(Self::Fields { from: 1, to: Some(1) }),
            _ => {}
        }
        let fields = || {
            let fields = text.strip_prefix("-k")?;
            let (from, to) = match fields.split_once(',') {
                Some((from, to)) => (from, Some(to.parse::<u32>().ok()?)),
                None => (fields, None),
            };
            let from = from.parse::<u32>().ok()?;
            (from >= 1 && to.is_none_or(|to| to >= from)).then_some(Self::Fields { from, to })
        };
        fields().ok_or_else(|| format!("{text} is not hash, first-field, -kFROM or -kFROM,TO"))
    }
}

impl fmt::Display for Partitioning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key => f.write_str("hash"),
            Self::Fields { from, to: None } => write!(f, "-k{from}"),
            Self::Fields { from, to: Some(to) } => write!(f, "-k{from},{to}"),
        }
    }
}

/// The partitioner of a streaming job.
#[derive(Debug, Clone)]
pub(super) struct KeyPartition {
    pub(super) partitioning: Partitioning,
    /// The field separator within a key.
    pub(super) separator: Vec<u8>,
    /// Whether keys carry a sort prefix: see [`super::order`].
    pub(super) is_ordered: bool,
    /// Whether to use Hadoop's hash function, so that keys go to the same reduce tasks.
    pub(super) is_hadoop: bool,
}

impl KeyPartition {
    /// Returns the part of the key to hash, which is empty if the key has too few fields.
    fn partition_key<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        let Partitioning::Fields { from, to } = self.partitioning else { return key };
        let length = self.separator.len();
        let (mut field, mut start, mut offset) = (1, None, 0);
        loop {
            if field == from {
                start = Some(offset);
            }
            let rest = key.get(offset..).unwrap_or_default();
            let end = memchr::memmem::find(rest, &self.separator).map(|index| offset + index);
            match (start, end) {
                (Some(start), Some(end)) if to == Some(field) => {
                    return key.get(start..end).unwrap_or_default();
                }
                (Some(start), None) => return key.get(start..).unwrap_or_default(),
                (Some(start), _) if to.is_none() => {
                    return key.get(start..).unwrap_or_default();
                }
                (None, None) => return b"",
                (_, Some(end)) => offset = end + length,
            }
            field += 1;
        }
    }
}

impl Partition for KeyPartition {
    fn reduce_of(&self, key: &[u8], reduces: u32) -> u32 {
        let key = self.partition_key(if self.is_ordered { decode(key) } else { key });
        if !self.is_hadoop {
            return HashPartition.reduce_of(key, reduces);
        }
        // Hadoop's two partitioners use different initial hash values.
        let seed = if self.partitioning == Partitioning::Key { 1 } else { 0 };
        let add = |hash: i32, byte: &u8| hash.wrapping_mul(31).wrapping_add(i32::from(*byte as i8));
        (key.iter().fold(seed, add) & i32::MAX) as u32 % reduces.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_only_named_fields() {
        for (spec, separator, key, expected) in [
            ("hash", ".", "a.b.c", "a.b.c"),
            ("first-field", ".", "a.b.c", "a"),
            ("first-field", ".", "abc", "abc"),
            ("first-field", "::", "a:b::c", "a:b"),
            ("-k2", ".", "a.b.c", "b.c"),
            ("-k2,2", ".", "a.b.c", "b"),
            ("-k2,3", ".", "a.b.c.d", "b.c"),
            ("-k2,9", ".", "a.b.c", "b.c"),
            ("-k4", ".", "a.b.c", ""),
            ("-k2,2", ".", "a..c", ""),
            ("-k1,1", ".", "", ""),
        ] {
            let partitioning: Partitioning = spec.parse().expect(spec);
            let separator = separator.into();
            let partition =
                KeyPartition { partitioning, separator, is_ordered: false, is_hadoop: false };
            let actual = partition.partition_key(key.as_bytes());
            assert_eq!(actual, expected.as_bytes(), "{spec} {key}");
            assert_eq!(partitioning.to_string().parse(), Ok(partitioning));
        }
        for bad in ["", "-k", "-k0", "-k2,1", "-k1.2,3", "-k1,x", "second-field"] {
            assert!(bad.parse::<Partitioning>().is_err(), "{bad}");
        }
    }
}
