//! The Redis set type.

use std::sync::Arc;

use bytes::Bytes;

use super::members::Members;
use super::pages::{Paged, Pages};
use super::{Collection, EncodingLimits, Typed};
use crate::encoding::{Cursor, put_varint};
use crate::integer::{format_i64, parse_i64};
use crate::{BadBytes, Kind};

/// The maximum size of an integer set: the default of Redis' `set-max-intset-entries`.
const INTEGERS_MAX: usize = 512;

/// The first byte of an encoded integer set. Other sets start with 0 or 1.
pub(super) const INTEGERS: u8 = 2;

/// A set of unique members.
#[derive(Clone, Debug)]
pub enum Set {
    /// A small set of only integers, sorted, like Redis' intset.
    Integers(Vec<i64>),
    /// Any other set.
    Names(Members<()>),
}

impl Default for Set {
    fn default() -> Self {
        Self::Integers(Vec::new())
    }
}

impl Set {
    /// Builds a set from unique members.
    pub fn from_members(names: Vec<Bytes>) -> Self {
        if names.len() <= INTEGERS_MAX
            && let Some(mut integers) =
                names.iter().map(|name| parse_i64(name)).collect::<Option<Vec<_>>>()
        {
            integers.sort_unstable();
            return Self::Integers(integers);
        }
        Self::Names(Members::from_pairs(names.into_iter().map(|name| (name.into(), ())).collect()))
    }

    /// Converts the set to the representation that it would have if it were built from scratch.
    pub fn normalized(self) -> Self {
        if self.len() <= INTEGERS_MAX { Self::from_members(self.iter().collect()) } else { self }
    }

    /// Returns the number of members.
    pub fn len(&self) -> usize {
        match self {
            Self::Integers(integers) => integers.len(),
            Self::Names(names) => names.len(),
        }
    }

    /// Returns whether `name` is a member.
    pub fn contains(&self, name: &[u8]) -> bool {
        match self {
            Self::Integers(integers) => {
                parse_i64(name).is_some_and(|number| integers.binary_search(&number).is_ok())
            }
            Self::Names(names) => names.get(name).is_some(),
        }
    }

    /// Adds a member. Returns false if it already exists.
    pub fn insert(&mut self, name: &Bytes) -> bool {
        if let Self::Integers(integers) = self {
            let position = parse_i64(name).map(|number| (number, integers.binary_search(&number)));
            match position {
                Some((_, Ok(_))) => return false,
                Some((number, Err(position))) if integers.len() < INTEGERS_MAX => {
                    integers.insert(position, number);
                    return true;
                }
                _ => {
                    let names = integers.iter().map(|number| (format_i64(*number).into(), ()));
                    *self = Self::Names(Members::from_pairs(names.collect()));
                }
            }
        }
        match self {
            Self::Names(names) => names.insert(name, ()).is_none(),
            Self::Integers(_) => false,
        }
    }

    /// Removes a member. Returns false if it does not exist.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        match self {
            Self::Integers(integers) => {
                let position =
                    parse_i64(name).and_then(|number| integers.binary_search(&number).ok());
                position.map(|position| integers.remove(position)).is_some()
            }
            Self::Names(names) => names.remove(name).is_some(),
        }
    }

    /// Returns the member at index `at` in iteration order.
    pub fn at(&self, at: usize) -> Option<Bytes> {
        match self {
            Self::Integers(integers) => integers.get(at).copied().map(format_i64),
            Self::Names(names) => names.at(at).map(|(name, ())| name.into()),
        }
    }

    /// Iterates over all members, in a deterministic order.
    pub fn iter(&self) -> Box<dyn Iterator<Item = Bytes> + '_> {
        match self {
            Self::Integers(integers) => Box::new(integers.iter().copied().map(format_i64)),
            Self::Names(names) if names.is_large() => {
                Box::new(names.cloned().map(|(name, ())| name.into_bytes()))
            }
            Self::Names(names) => Box::new(names.iter().map(|(name, ())| name.into())),
        }
    }

    /// Returns about `count` members starting at `cursor`, and the next cursor. A scan starts and
    /// ends with cursor 0.
    pub fn scan(&self, cursor: u64, count: usize) -> (Vec<(Bytes, ())>, u64) {
        match self {
            Self::Integers(_) => (self.iter().map(|name| (name, ())).collect(), 0),
            Self::Names(names) => {
                let (members, next) = names.scan(cursor, count);
                (members.into_iter().map(|(name, ())| (name.into(), ())).collect(), next)
            }
        }
    }
}

impl Collection for Set {
    fn kind(&self) -> Kind {
        Self::KIND
    }

    /// Encodes an integer set as the `INTEGERS` tag, the count, and 8 bytes per integer.
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Integers(integers) => {
                out.push(INTEGERS);
                put_varint(out, integers.len() as u64);
                out.extend(integers.iter().flat_map(|number| number.to_be_bytes()));
            }
            Self::Names(names) => names.put(out),
        }
    }

    fn weight(&self) -> usize {
        match self {
            Self::Integers(integers) => size_of_val(&integers[..]),
            Self::Names(names) => names.weight(),
        }
    }

    fn resident_bytes(&self) -> usize {
        match self {
            Self::Integers(_) => self.weight(),
            Self::Names(names) => names.resident_bytes(),
        }
    }

    fn elements(&self) -> usize {
        self.len()
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Integers(_) => self.weight(),
            Self::Names(names) => names.bytes(),
        }
    }

    fn is_large(&self) -> bool {
        matches!(self, Self::Names(names) if names.is_large())
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn encoding(&self, limits: &EncodingLimits) -> &'static str {
        let has_integers = match self {
            Self::Integers(_) => true,
            // Too large for our integer set, but Redis may have a higher limit.
            Self::Names(names) => {
                names.len() > INTEGERS_MAX
                    && names.iter().all(|(name, ())| parse_i64(name).is_some())
            }
        };
        match has_integers && self.len() as u64 <= limits.integers {
            true => "intset",
            false => "hashtable",
        }
    }

    fn each_tree(&mut self, visit: &mut dyn FnMut(&mut dyn Paged)) {
        if let Self::Names(names) = self {
            names.each_tree(visit);
        }
    }

    fn put_root_row(&self, out: &mut Vec<u8>) {
        if let Self::Names(names) = self {
            names.put_root_row(out);
        }
    }

    fn put_part(&self, from: usize, bytes_max: usize, out: &mut Vec<u8>) -> Option<usize> {
        match self {
            Self::Names(names) => names.put_part(from, bytes_max, out),
            Self::Integers(_) => {
                self.put(out);
                None
            }
        }
    }

    fn copied(&self) -> Arc<dyn Collection> {
        Arc::new(self.clone())
    }
}

impl Typed for Set {
    const KIND: Kind = Kind::Set;

    fn take(encoded: &Bytes) -> Result<Self, BadBytes> {
        let mut cursor = Cursor::new(encoded);
        let set = if encoded.first() == Some(&INTEGERS) {
            cursor.u8()?;
            let count = usize::try_from(cursor.varint()?).unwrap_or(usize::MAX);
            let (numbers, _) = cursor.take(count.saturating_mul(8))?.as_chunks();
            let integers: Vec<i64> = numbers.iter().copied().map(i64::from_be_bytes).collect();
            if !integers.is_sorted_by(|previous, next| previous < next) {
                return Err(BadBytes::new("set: integers are not in order"));
            }
            Self::Integers(integers)
        } else {
            Self::Names(Members::take(&mut cursor, encoded)?)
        };
        if !cursor.is_empty() {
            return Err(BadBytes::new("set: trailing bytes"));
        }
        Ok(set)
    }

    fn add_part(&mut self, _: usize, part: &Self) {
        for name in part.iter() {
            self.insert(&name);
        }
    }

    fn open(root_row: &mut Cursor<'_>, pages: &mut Pages) -> Result<Self, BadBytes> {
        Members::open(root_row, pages).map(Self::Names)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn round_trip(set: &Set) -> Set {
        let mut encoded = Vec::new();
        set.put(&mut encoded);
        let decoded = Set::take(&encoded.into()).unwrap();
        assert_eq!(
            decoded.encoding(&EncodingLimits::default()),
            set.encoding(&EncodingLimits::default())
        );
        decoded
    }

    /// Adds and removes members, covering strings, many integers, and a mix of both.
    #[test]
    fn matches_set_model() {
        for string_percent in [0_u64, 1, 50] {
            let (mut set, mut model) = (Set::default(), BTreeSet::new());
            let mut state = 3 + string_percent;
            for step in 0..5000_u32 {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let number = (state >> 40) as i64 % 700 - 300;
                let is_name = step > 1500 && (state >> 34) % 100 < string_percent;
                let name = Bytes::from(format!("{}{number}", if is_name { "n" } else { "" }));
                if state >> 60 < 4 {
                    assert_eq!(set.remove(&name), model.remove(&name));
                } else {
                    assert_eq!(set.insert(&name), model.insert(name.clone()));
                }
                assert_eq!(set.contains(&name), model.contains(&name));
                if step % 97 == 0 {
                    set = round_trip(&set);
                    assert_eq!((set.len(), set.iter().collect()), (model.len(), model.clone()));
                    assert!((0..set.len()).map(|at| set.at(at).unwrap()).eq(set.iter()));
                    let built = Set::from_members(model.iter().cloned().collect());
                    assert_eq!(built.iter().collect::<BTreeSet<_>>(), model);
                }
            }
            assert_eq!(set.encoding(&EncodingLimits::default()), "hashtable");
        }
    }

    #[test]
    fn intset_is_sorted() {
        let mut set = Set::default();
        for number in [5, -3, 100, 7, 0] {
            set.insert(&number.to_string().into());
        }
        let names = |set: &Set| round_trip(set).iter().collect::<Vec<_>>();
        assert_eq!(names(&set), ["-3", "0", "5", "7", "100"]);
        assert_eq!(set.encoding(&EncodingLimits::default()), "intset");
        // Not a canonical integer.
        set.insert(&Bytes::from_static(b"05"));
        assert_eq!(set.encoding(&EncodingLimits::default()), "hashtable");
        assert_eq!(
            Set::from_members(names(&set)).encoding(&EncodingLimits::default()),
            "hashtable"
        );
    }
}
