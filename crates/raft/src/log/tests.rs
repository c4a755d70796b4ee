//! Property test of the log against a vector model.

extern crate std;

use std::vec;
use std::vec::Vec;

use kontiki_types::{Incarnation, Member, NodeId, ReplicaId};
use proptest::prelude::*;

use super::*;

/// The model: all entries from index 1, and the number of compacted ones.
#[derive(Default)]
struct Model {
    entries: Vec<Entry<Vec<u8>>>,
    base: usize,
    /// The last evicted index.
    evicted: usize,
    /// Whether the log was cut within its evicted entries, which makes its byte counts approximate.
    is_approximate: bool,
}

#[derive(Clone, Debug)]
enum Step {
    /// Entry sizes, and whether to increment the term.
    Append(Vec<u8>, bool),
    Truncate(u8),
    Compact(u8),
    Install(u8),
    /// The index to evict up to, and the bytes to keep.
    Evict(u8, u16),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (prop::collection::vec(any::<u8>(), 1..6), any::<bool>())
            .prop_map(|(sizes, newer)| Step::Append(sizes, newer)),
        2 => any::<u8>().prop_map(Step::Truncate),
        1 => any::<u8>().prop_map(Step::Compact),
        1 => any::<u8>().prop_map(Step::Install),
        2 => (any::<u8>(), 0..2_000u16).prop_map(|(upto, keep)| Step::Evict(upto, keep)),
    ]
}

fn entry(index: usize, term: u64, size: u8) -> Entry<Vec<u8>> {
    let data = match size {
        0..20 => {
            let node = u64::from(size) + 1;
            let member = Member::new(NodeId(node), Incarnation(node), ReplicaId(1));
            EntryData::Membership(Arc::new(Membership::new(vec![member], vec![])))
        }
        20..40 => EntryData::Noop,
        _ => EntryData::Command(vec![size; usize::from(size)]),
    };
    Entry { id: LogId::new(Term(term), Index(index as u64)), data }
}

fn check(log: &Log<Vec<u8>>, model: &Model) {
    let (base, last) = (model.base, model.entries.len());
    assert_eq!(log.first_index(), Index(base as u64 + 1));
    assert_eq!(log.last().index, Index(last as u64));
    let retained = &model.entries[base..];
    let bytes = retained.iter().map(|entry| entry.cost() as u64).sum::<u64>();
    assert!(log.bytes() == bytes || model.is_approximate, "{} bytes, not {bytes}", log.bytes());
    assert_eq!(log.evicted(), Index(model.evicted.max(base) as u64));
    let cached = &model.entries[model.evicted.max(base)..];
    let cached = cached.iter().map(|entry| entry.cost() as u64).sum::<u64>();
    assert!(log.cached_bytes() == cached || model.is_approximate);
    for index in 0..last + 3 {
        let expected = (index >= base && index <= last)
            .then(|| index.checked_sub(1).map_or(Term(0), |at| model.entries[at].id.term));
        assert_eq!(log.term_at(Index(index as u64)), expected, "term at {index}");
        if index >= base && index <= last {
            let cost: u64 =
                model.entries[base..index].iter().map(|entry| entry.cost() as u64).sum();
            let position = log.cost_at(Index(index as u64)) - log.cost_at(Index(base as u64));
            assert!(
                position == cost
                    || index < model.evicted && position < cost
                    || model.is_approximate
            );
            let membership =
                model.entries[..index].iter().rev().find_map(|entry| match &entry.data {
                    EntryData::Membership(membership) => Some((entry.id, membership.clone())),
                    _ => None,
                });
            let (id, actual) = log.membership_at(Index(index as u64));
            assert_eq!((id, actual.clone()), membership.unwrap_or_default());
        }
    }
    for bytes in [0, 1, 50, 300, 5000] {
        let at = log.index_before(bytes);
        assert!(at >= Index(base as u64) && at <= Index(last as u64));
        let bytes_after: u64 = model.entries[at.0 as usize..].iter().map(|e| e.cost() as u64).sum();
        assert!(
            at == Index(base as u64) || bytes_after >= bytes || model.is_approximate,
            "{bytes_after} < {bytes}"
        );
    }
    assert_eq!(log.index_before(u64::MAX), Index(base as u64));
    // Evicted entries are not returned. Every cached range is returned in full, whether in pieces
    // or as one slice.
    for from in base + 1..=model.evicted.min(last) {
        assert!(log.slice(Index(from as u64), 1).0.is_empty());
    }
    for from in base.max(model.evicted) + 1..=last {
        let pieces: Vec<_> = log
            .ranges(Index(from as u64), Index(last as u64))
            .flat_map(|range| range.to_vec())
            .collect();
        assert_eq!(pieces, model.entries[from - 1..]);
        if let Some(single) = log.single_range(Index(from as u64), Index(last as u64)) {
            assert_eq!(single.as_slice(), pieces);
        }
        for bytes_max in [1, 300, 100_000] {
            let (slice, bytes) = log.slice(Index(from as u64), bytes_max);
            assert!(!slice.is_empty());
            assert_eq!(slice.as_slice(), &model.entries[from - 1..from - 1 + slice.len()]);
            assert_eq!(bytes, slice.iter().map(Entry::cost).sum::<usize>());
            assert!(bytes <= bytes_max || slice.len() == 1);
            if bytes_max == 100_000 {
                assert_eq!(slice.len(), last + 1 - from);
            }
        }
    }
    for term in 0..8 {
        for index in base..last + 2 {
            let expected = model.entries[base..last.min(index)]
                .iter()
                .rev()
                .find(|entry| entry.id.term <= Term(term))
                .map_or(log.base().id, |entry| entry.id);
            assert_eq!(log.last_not_above(Index(index as u64), Term(term)), expected);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, failure_persistence: None, ..Default::default() })]

    #[test]
    fn log_matches_vector_model(steps in prop::collection::vec(step(), 0..25)) {
        let mut log = Log::<Vec<u8>>::new(Base::default());
        let mut model = Model::default();
        let mut term = 1;
        for step in steps {
            let (base, last) = (model.base, model.entries.len());
            match step {
                Step::Append(sizes, newer) => {
                    term += u64::from(newer);
                    let entries: Vec<_> = (last + 1..)
                        .zip(sizes)
                        .map(|(index, size)| entry(index, term, size))
                        .collect();
                    model.entries.extend(entries.iter().cloned());
                    log.append(entries.into());
                }
                Step::Truncate(pick) if last > base => {
                    let from = base + 1 + usize::from(pick) % (last - base);
                    model.entries.truncate(from - 1);
                    model.is_approximate |= from <= model.evicted;
                    model.evicted = model.evicted.min(from - 1);
                    log.truncate(Index(from as u64));
                }
                Step::Compact(pick) if last > base => {
                    model.base = base + 1 + usize::from(pick) % (last - base);
                    model.is_approximate |= model.base < model.evicted;
                    log.compact(Index(model.base as u64));
                }
                Step::Install(pick) if last > base => {
                    let index = base + 1 + usize::from(pick) % (last - base);
                    let id = model.entries[index - 1].id;
                    let (membership_id, membership) = log.membership_at(id.index);
                    let membership = membership.clone();
                    // Half of the snapshots conflict with the log.
                    let matches = pick % 2 == 0;
                    let id = if matches { id } else { LogId::new(id.term.next(), id.index) };
                    let kept = log.install(Base { id, membership, membership_id });
                    prop_assert_eq!(kept, matches);
                    model.base = index;
                    model.is_approximate = matches && (model.is_approximate || index < model.evicted);
                    model.evicted = if matches { model.evicted } else { index };
                    if !matches {
                        term = term.max(id.term.0);
                        model.entries.truncate(index);
                        model.entries[index - 1].id = id;
                        if let EntryData::Membership(_) = model.entries[index - 1].data {
                            // The snapshot carries the log id of its configuration.
                            return Ok(());
                        }
                    }
                }
                Step::Evict(pick, keep) if last > base => {
                    let upto = base + 1 + usize::from(pick) % (last - base);
                    log.evict(u64::from(keep), Index(upto as u64));
                    let evicted = log.evicted().0 as usize;
                    prop_assert!(evicted <= upto.max(model.evicted));
                    model.evicted = evicted;
                }
                _ => {}
            }
            check(&log, &model);
        }
    }
}
