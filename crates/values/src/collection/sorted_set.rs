//! The Redis sorted set type.

use std::cmp::Ordering;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::blob::Blob;
use super::members::{LargeMap, MemberValue, SMALL_ENTRIES_MAX, SMALL_LENGTH_MAX, name_hash};
use super::pages::{Paged, Pages, Stored, TreeItem};
use super::tree::Tree;
use super::{Collection, EncodingLimits, Typed, count_fitting, has_small_encoding};
use crate::Rules;
use crate::encoding::{Cursor, put_varint};
use crate::{BadBytes, Kind};

/// A set of members ordered by score, then by name.
///
/// Invariant: no score is NaN.
#[derive(Clone, Debug, Default)]
pub struct SortedSet {
    order: Tree<Scored>,
    /// An index from member to score. A small set has none, and is searched linearly.
    scores: Option<LargeMap<f64>>,
}

/// A member with its score.
#[derive(Clone, Debug, PartialEq)]
pub struct Scored {
    /// The score.
    pub score: f64,
    /// The member.
    pub name: Blob,
}

impl Scored {
    fn compare(&self, score: f64, name: &[u8]) -> Ordering {
        let by_score = self.score.partial_cmp(&score).unwrap_or(Ordering::Equal);
        by_score.then_with(|| self.name[..].cmp(name))
    }
}

/// Maps a score to an integer with the same ordering.
fn rank(score: f64) -> u64 {
    let bits = unsigned_zero(score).to_bits();
    if score < 0.0 { !bits } else { bits | 1 << 63 }
}

/// Sorts members by score, then by name.
pub fn sort_members(mut members: Vec<Scored>) -> Vec<Scored> {
    members.sort_by(|a, b| a.compare(b.score, &b.name));
    members
}

/// Splits members of a large set into `count` parts that each cover a range of its index by name.
/// Returns their encodings and numbers of members.
pub fn split_by_index(mut members: Vec<Scored>, count: usize) -> Vec<(Bytes, usize)> {
    members.sort_by_cached_key(|member| name_hash(&member.name));
    let encode = |part: &[Scored]| {
        let mut encoding = vec![1];
        put_varint(&mut encoding, part.len() as u64);
        sort_members(part.to_vec()).iter().for_each(|member| Stored::put(member, &mut encoding));
        (encoding.into(), part.len())
    };
    members.chunks(members.len().div_ceil(count.max(1)).max(1)).map(encode).collect()
}

/// Normalizes -0 to 0. As in Redis, only large sets preserve the sign of zero.
fn unsigned_zero(score: f64) -> f64 {
    score + 0.0
}

impl SortedSet {
    /// Builds a set from unique members.
    pub fn from_members(members: Vec<Scored>) -> Self {
        let mut members = sort_members(members);
        let is_large = members.len() > SMALL_ENTRIES_MAX
            || members.iter().any(|member| member.name.len() > SMALL_LENGTH_MAX);
        if !is_large {
            members.iter_mut().for_each(|member| member.score = unsigned_zero(member.score));
        }
        Self::from_sorted(members, is_large)
    }

    fn from_sorted(members: Vec<Scored>, is_large: bool) -> Self {
        match is_large {
            true => Self::large(members.into_iter()),
            false => Self { order: members.into_iter().collect(), scores: None },
        }
    }

    /// Builds a set with a score index from sorted members.
    fn large(members: impl Iterator<Item = Scored>) -> Self {
        let order = Tree::packed(members.map(|it| Scored { name: it.name.detached(), ..it }));
        let pairs = order.cloned(0..order.len()).map(|member| (member.name, member.score));
        Self { scores: Some(LargeMap::from_owned(pairs)), order }
    }

    /// Returns the number of members.
    pub fn len(&self) -> usize {
        self.order.len()
    }

    /// Returns a member's score.
    pub fn score(&self, name: &[u8]) -> Option<f64> {
        match &self.scores {
            Some(scores) => scores.get(name).copied(),
            None => {
                self.order.iter().find(|member| *member.name == *name).map(|member| member.score)
            }
        }
    }

    /// Returns a member's zero-based rank.
    pub fn rank(&self, name: &[u8]) -> Option<usize> {
        match &self.scores {
            Some(scores) => {
                let position = self.insertion_point(*scores.get(name)?, name);
                self.order
                    .get(position)
                    .is_some_and(|member| *member.name == *name)
                    .then_some(position)
            }
            None => self.order.iter().position(|member| *member.name == *name),
        }
    }

    fn insertion_point(&self, score: f64, name: &[u8]) -> usize {
        self.order.partition_point_at(rank(score), |member| member.compare(score, name).is_lt())
    }

    /// Adds a member, or updates its score.
    pub fn insert(&mut self, name: &Bytes, score: f64) {
        let name = match self.rank(name) {
            Some(rank) => {
                let existing = self.order.remove(rank);
                existing.map_or_else(|| Blob::from(name), |existing| existing.name)
            }
            None => {
                if self.scores.is_none()
                    && (self.len() >= SMALL_ENTRIES_MAX || name.len() > SMALL_LENGTH_MAX)
                {
                    *self = Self::large(self.order.iter().cloned());
                }
                let name = Blob::from(name);
                if self.is_large() { name.detached() } else { name }
            }
        };
        let score = match &mut self.scores {
            Some(scores) => {
                scores.insert(name.clone(), score);
                score
            }
            None => unsigned_zero(score),
        };
        self.order.insert(self.insertion_point(score, &name), Scored { score, name });
    }

    /// Removes a member. Returns false if it does not exist.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let Some(rank) = self.rank(name) else { return false };
        self.order.remove(rank);
        if let Some(scores) = &mut self.scores {
            scores.remove(name);
        }
        true
    }

    /// Returns how many members a removal of `count` visits: those, or else the few that remain.
    pub fn visited_by_removal(&self, rules: Rules, count: usize) -> usize {
        let rest = self.len() - count;
        if rest == 0 || rules.cut_ranges() && rest <= count / 8 { rest } else { count }
    }

    /// Removes the members with the given ranks, which must be in bounds.
    pub fn remove_range(&mut self, rules: Rules, ranks: Range<usize>) {
        if ranks == (0..self.len()) {
            *self = Self::default();
            return;
        }
        if self.visited_by_removal(rules, ranks.len()) < ranks.len() {
            let rest = self.range(0..ranks.start).chain(self.range(ranks.end..self.len()));
            *self = Self::from_sorted(rest.cloned().collect(), self.is_large());
            return;
        }
        if let Some(scores) = &mut self.scores {
            for member in self.order.range(ranks.clone()) {
                scores.remove(&member.name);
            }
        }
        if !rules.cut_ranges() { self.order.remove_range(ranks) } else { self.order.cut(ranks) }
    }

    /// Returns the member with the given rank.
    pub fn at(&self, rank: usize) -> Option<&Scored> {
        self.order.get(rank)
    }

    /// Iterates over the members with the given ranks, which must be in bounds.
    pub fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = &Scored> {
        self.order.range(ranks)
    }

    /// Like [`SortedSet::range`], but retains few of the pages that it loads.
    pub fn cloned(&self, ranks: Range<usize>) -> impl Iterator<Item = Scored> {
        self.order.cloned(ranks)
    }

    /// Visits all members in descending order. Retains few of the pages that it loads.
    pub(crate) fn for_each_descending(&self, mut visit: impl FnMut(&Scored)) {
        self.order.scan(0..self.len(), true, |_, member| {
            visit(member);
            ControlFlow::Continue(())
        });
    }

    /// Returns the ranks of the members that are neither `below` nor `above` a range.
    ///
    /// A small set is searched from the end if `from_end` is set, as in Redis.
    pub fn span(
        &self,
        from_end: bool,
        below: impl Fn(&Scored) -> bool,
        above: impl Fn(&Scored) -> bool,
    ) -> Range<usize> {
        let Some(last) = self.len().checked_sub(1) else { return 0..0 };
        if self.at(0).is_some_and(&above) || self.at(last).is_some_and(&below) {
            return 0..0;
        }
        let members = self.order.iter();
        if self.is_large() {
            let start = self.order.partition_point(below);
            start..self.order.partition_point(|member| !above(member)).max(start)
        } else if from_end {
            let end = self.len() - members.rev().take_while(|member| above(member)).count();
            let inside = self.order.range(0..end).rev().take_while(|member| !below(member));
            end - inside.count()..end
        } else {
            let start = members.take_while(|member| below(member)).count();
            let inside = self.order.range(start..self.len()).take_while(|member| !above(member));
            start..start + inside.count()
        }
    }

    /// Like [`SortedSet::span`], for a lexicographic range.
    ///
    /// Such a range is ill-defined if the members have different scores, but all replicas must still
    /// agree on it. A large set is then bisected by rank, because the shape of its tree may differ
    /// between replicas.
    pub fn span_by_name(
        &self,
        from_end: bool,
        below: impl Fn(&Scored) -> bool,
        above: impl Fn(&Scored) -> bool,
    ) -> Range<usize> {
        let score = |rank: usize| self.at(rank).map(|member| member.score);
        if !self.is_large() || score(0) == score(self.len().saturating_sub(1)) {
            return self.span(from_end, below, above);
        }
        let start = self.bisect(&below);
        start..self.bisect(&|member| !above(member)).max(start)
    }

    /// Returns the rank at which `is_before` stops holding.
    fn bisect(&self, is_before: &dyn Fn(&Scored) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.at(middle).is_some_and(is_before) {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low
    }

    /// Returns about `count` members starting at `cursor`, and the next cursor. A scan starts and
    /// ends with cursor 0.
    pub fn scan(&self, cursor: u64, count: usize) -> (Vec<(&Blob, &f64)>, u64) {
        match &self.scores {
            Some(scores) => scores.scan(cursor, count),
            None => (self.order.iter().map(|member| (&member.name, &member.score)).collect(), 0),
        }
    }
}

impl Collection for SortedSet {
    fn kind(&self) -> Kind {
        Self::KIND
    }

    /// Encodes the large flag, the count, and each member in order with the bits of its score.
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_large()));
        put_varint(out, self.len() as u64);
        for Scored { score, name } in self.order.iter() {
            name.put(out);
            score.put(out);
        }
    }

    fn weight(&self) -> usize {
        /// The approximate memory per member in the `order` tree of a large set.
        const OVERHEAD: usize = 48;
        match &self.scores {
            Some(scores) => scores.weight() + OVERHEAD * self.len(),
            None => {
                self.order.iter().map(|member| member.name.len() + member.score.len() + 1).sum()
            }
        }
    }

    fn resident_bytes(&self) -> usize {
        self.order.resident_bytes() + self.scores.as_ref().map_or(0, LargeMap::resident_bytes)
    }

    fn elements(&self) -> usize {
        self.len()
    }

    fn bytes(&self) -> usize {
        self.scores.as_ref().map_or_else(|| self.weight(), LargeMap::bytes)
    }

    fn is_large(&self) -> bool {
        self.scores.is_some()
    }

    fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    fn encoding(&self, limits: &EncodingLimits) -> &'static str {
        let small_limits = self.is_large().then_some((SMALL_ENTRIES_MAX, SMALL_LENGTH_MAX));
        let longest =
            || self.order.iter().map(|member| member.name.len()).max().unwrap_or_default();
        match has_small_encoding(limits.sorted_set, small_limits, self.len(), longest) {
            true => "listpack",
            false => "skiplist",
        }
    }

    fn each_tree(&mut self, visit: &mut dyn FnMut(&mut dyn Paged)) {
        visit(&mut self.order);
        if let Some(scores) = &mut self.scores {
            scores.each_tree(visit);
        }
    }

    /// Encodes the root of the `order` tree, then the root row of the score index.
    fn put_root_row(&self, out: &mut Vec<u8>) {
        self.order.put_root(out);
        if let Some(scores) = &self.scores {
            scores.put_root_row(out);
        }
    }

    fn put_part(&self, from: usize, bytes_max: usize, out: &mut Vec<u8>) -> Option<usize> {
        let len = self.len();
        let rest = self.order.range(from.min(len)..len);
        let end = (from + count_fitting(rest.map(TreeItem::bytes), bytes_max)).min(len);
        let part = self.order.range(from.min(end)..end).cloned().collect();
        Self::from_sorted(part, self.is_large()).put(out);
        (end < len).then_some(end)
    }

    fn copied(&self) -> Arc<dyn Collection> {
        Arc::new(self.clone())
    }
}

impl Typed for SortedSet {
    const KIND: Kind = Kind::SortedSet;

    fn take(encoded: &Bytes) -> Result<Self, BadBytes> {
        let mut cursor = Cursor::new(encoded);
        let is_large = match cursor.u8()? {
            0 => false,
            1 => true,
            _ => return Err(BadBytes::new("sorted set: unknown encoding")),
        };
        let count = cursor.varint()?;
        let mut members: Vec<Scored> =
            Vec::with_capacity(count.min(SMALL_ENTRIES_MAX as u64) as usize);
        for _ in 0..count {
            let name = Blob::take(&mut cursor, encoded)?;
            let score = f64::take(&mut cursor, encoded)?;
            let is_next = |last: &Scored| last.compare(score, &name).is_lt();
            if score.is_nan() || !members.last().is_none_or(is_next) {
                return Err(BadBytes::new("sorted set: members are not in order"));
            }
            members.push(Scored { score, name });
        }
        if !cursor.is_empty() {
            return Err(BadBytes::new("sorted set: trailing bytes"));
        }
        Ok(Self::from_sorted(members, is_large))
    }

    fn add_part(&mut self, _: usize, part: &Self) {
        part.order.iter().for_each(|member| self.insert(&(&member.name).into(), member.score));
    }

    fn open(root_row: &mut Cursor<'_>, pages: &mut Pages) -> Result<Self, BadBytes> {
        Ok(Self { order: pages.tree(root_row)?, scores: Some(LargeMap::open(root_row, pages)?) })
    }
}

impl TreeItem for Scored {
    fn bytes(&self) -> usize {
        self.name.len() + self.score.len() + 2
    }

    fn rank(&self) -> u64 {
        rank(self.score)
    }
}

impl Stored for Scored {
    fn put(&self, out: &mut Vec<u8>) {
        self.name.put(out);
        self.score.put(out);
    }

    fn take(cursor: &mut Cursor<'_>, encoded: &Bytes) -> Result<Self, BadBytes> {
        let name = Blob::take(cursor, encoded)?.detached();
        Ok(Self { name, score: f64::take(cursor, encoded)? })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn round_trip(set: &SortedSet) -> SortedSet {
        let mut encoded = Vec::new();
        set.put(&mut encoded);
        let decoded = SortedSet::take(&encoded.into()).unwrap();
        assert_eq!((decoded.weight(), decoded.is_large()), (set.weight(), set.is_large()));
        decoded
    }

    fn pairs(set: &SortedSet) -> Vec<(Bytes, f64)> {
        set.range(0..set.len()).map(|member| ((&member.name).into(), member.score)).collect()
    }

    #[test]
    fn matches_sorted_list_model() {
        let (mut set, mut model) = (SortedSet::default(), BTreeMap::new());
        let mut state = 3_u64;
        for step in 0..6000_u32 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let name = Bytes::from(format!("m{}", (state >> 40) % 500));
            let score = ((state >> 33) % 50) as f64 - 25.0;
            if state >> 60 < 5 {
                assert_eq!(set.remove(&name), model.remove(&name).is_some());
            } else {
                set.insert(&name, score);
                model.insert(name.clone(), score);
            }
            assert_eq!(set.score(&name), model.get(&name).copied());
            if step % 97 == 0 {
                set = round_trip(&set);
                let mut sorted: Vec<_> = model.clone().into_iter().collect();
                sorted.sort_by(|member, b| member.1.total_cmp(&b.1).then(member.0.cmp(&b.0)));
                assert_eq!(pairs(&set), sorted);
                for (rank, (name, _)) in sorted.iter().enumerate() {
                    assert_eq!(set.rank(name), Some(rank));
                }
                let first =
                    sorted.iter().position(|member| member.1 >= -3.0).unwrap_or(sorted.len());
                let last =
                    sorted.iter().rposition(|member| member.1 <= 7.0).map_or(0, |last| last + 1);
                let span = set.span(
                    step % 2 == 0,
                    |member| member.score < -3.0,
                    |member| member.score > 7.0,
                );
                assert!(span == (first..last) || span.is_empty() && first >= last);
                if step % 5 == 0 {
                    set.remove_range(
                        Rules::of(kontiki_types::ClusterVersion::FOURTH),
                        span.clone(),
                    );
                    sorted.drain(span).for_each(|(name, _)| assert!(model.remove(&name).is_some()));
                    assert_eq!(pairs(&set), sorted);
                    assert!(sorted.iter().all(|(name, score)| set.score(name) == Some(*score)));
                }
            }
        }
        assert!(set.is_large());
    }

    #[test]
    fn rejects_corrupt_input() {
        let mut set = SortedSet::default();
        set.insert(&Bytes::from_static(b"a"), 1.0);
        set.insert(&Bytes::from_static(b"b"), 2.0);
        let mut encoded = Vec::new();
        set.put(&mut encoded);
        for at in 0..encoded.len() {
            assert!(SortedSet::take(&encoded[..at].to_vec().into()).is_err());
            let mut corrupt = encoded.clone();
            corrupt[at] ^= 0xff;
            drop(SortedSet::take(&corrupt.into()));
        }
        let swapped = [&encoded[..2], &encoded[12..], &encoded[2..12]].concat();
        assert!(SortedSet::take(&swapped.into()).is_err());
    }

    /// A replica that has restarted rebuilds its tree in another shape.
    #[test]
    fn ill_defined_range_does_not_depend_on_tree_shape() {
        let mut grown = SortedSet::default();
        for number in 0..400_u32 {
            grown.insert(&format!("{:03}", number * 7 % 400).into(), f64::from(number % 11));
        }
        let rebuilt = SortedSet::from_members(grown.range(0..400).cloned().collect());
        for first in 0..350 {
            let (min, max) = (format!("{first:03}"), format!("{:03}", first + 50));
            let below = |member: &Scored| *member.name < *min.as_bytes();
            let above = |member: &Scored| *member.name > *max.as_bytes();
            let spans = [&grown, &rebuilt].map(|set| set.span_by_name(false, below, above));
            assert_eq!(spans[0], spans[1], "from {min} to {max}");
        }
    }
}
