//! Decoding of exported values into plain elements, independent of the storage format.

use std::iter::once;

use bytes::Bytes;
use kontiki_values::collection::Typed;
use kontiki_values::collection::hash::Hash;
use kontiki_values::collection::list::List;
use kontiki_values::collection::set::Set;
use kontiki_values::collection::sorted_set::SortedSet;
use kontiki_values::collection::stream::{Id, Stream};
use kontiki_values::{BadBytes, Kind};

use crate::KeyRow;
use crate::command::format_f64;

impl KeyRow {
    /// Returns the value's elements in order, each as a list of strings: a hash field and its
    /// value; a sorted set member and its score; or a stream entry's id, followed by alternating
    /// fields and values. Any other element is a single string.
    ///
    /// # Errors
    /// [`BadBytes`] if the value is corrupt.
    pub fn elements(&self) -> Result<Vec<Vec<Bytes>>, BadBytes> {
        let form = &self.value;
        Ok(match self.kind {
            Kind::String => vec![vec![form.clone()]],
            Kind::List => List::take(form)?.iter().map(|one| vec![copied(one)]).collect(),
            Kind::Set => Set::take(form)?.iter().map(|member| vec![member]).collect(),
            Kind::Hash => {
                let hash = Hash::take(form)?;
                hash.0.iter().map(|(field, value)| vec![copied(field), copied(value)]).collect()
            }
            Kind::SortedSet => {
                let set = SortedSet::take(form)?;
                let members = set.range(0..set.len());
                members.map(|one| vec![copied(&one.name), format_f64(one.score).into()]).collect()
            }
            Kind::Stream => {
                let stream = Stream::take(form)?;
                let entries = stream.range(Id::ZERO, Id::MAX);
                entries.map(|entry| once(entry.id.text()).chain(entry.words()).collect()).collect()
            }
        })
    }
}

fn copied(text: &[u8]) -> Bytes {
    Bytes::copy_from_slice(text)
}
