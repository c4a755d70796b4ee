//! Decoding of exported values into plain elements, independent of the storage format.

use std::iter::once;

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::collection::Typed;
use kontiki_values::collection::expiring_hash::ExpiringHash;
use kontiki_values::collection::list::List;
use kontiki_values::collection::set::Set;
use kontiki_values::collection::sorted_set::SortedSet;
use kontiki_values::collection::stream::{Id, Stream};
use kontiki_values::{BadBytes, Kind};

use crate::KeyRow;
use crate::command::format_double;

impl KeyRow {
    /// Returns the value's elements in order, each as a list of strings: a hash field and its
    /// value; a sorted set member and its score; or a stream entry's id, followed by alternating
    /// fields and values. Any other element is a single string.
    ///
    /// # Errors
    /// [`BadBytes`] if the value is corrupt.
    pub fn elements(&self) -> Result<Vec<Vec<Bytes>>, BadBytes> {
        let encoded = &self.value;
        Ok(match self.kind {
            Kind::String => vec![vec![encoded.clone()]],
            Kind::List => {
                List::take(encoded)?.iter().map(|element| vec![copy_bytes(element)]).collect()
            }
            Kind::Set => Set::take(encoded)?.iter().map(|member| vec![member]).collect(),
            Kind::Hash => {
                let hash = ExpiringHash::take(encoded)?;
                // A view has already dropped the expired fields.
                hash.iter(LogTime(0))
                    .map(|(field, value)| vec![copy_bytes(field), copy_bytes(value)])
                    .collect()
            }
            Kind::SortedSet => {
                let set = SortedSet::take(encoded)?;
                let members = set.range(0..set.len());
                members
                    .map(|element| {
                        vec![copy_bytes(&element.name), format_double(element.score).into()]
                    })
                    .collect()
            }
            Kind::Stream => {
                let stream = Stream::take(encoded)?;
                let entries = stream.range(Id::ZERO, Id::MAX);
                entries
                    .map(|entry| once(entry.id.text()).chain(entry.fields_and_values()).collect())
                    .collect()
            }
        })
    }
}

fn copy_bytes(text: &[u8]) -> Bytes {
    Bytes::copy_from_slice(text)
}
