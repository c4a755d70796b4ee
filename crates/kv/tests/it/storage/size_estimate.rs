//! Incremental size estimation of migrating slots.

use kontiki_kv::{SizeEstimate, SizeEstimator, SlotSizes};
use kontiki_types::Slot;

use crate::support::group::Group;

const VALUE: usize = 1000;

/// Builds three slots, with ten, zero and two values of 1000 bytes.
fn three_slots() -> (Group, Vec<Slot>) {
    let mut group = Group::new();
    let value = "v".repeat(VALUE);
    for (tag, count) in [("bar", 10), ("foo", 2)] {
        for number in 0..count {
            group.run(&format!("SET {{{tag}}}{number} {value}"));
        }
    }
    let mut slots = vec![Slot::of(b"bar"), Slot::of(b"foo"), Slot::new(9_000).unwrap()];
    slots.sort_unstable();
    assert_eq!(slots[0], Slot::of(b"bar"));
    (group, slots)
}

fn estimate(group: &Group, slots: &[Slot], bytes_max: u64) -> (SizeEstimate, u32) {
    let mut estimator = SizeEstimator::default();
    for steps in 1.. {
        match group.machine.estimate_size(slots, &mut estimator, bytes_max, 2500).unwrap() {
            SizeEstimate::GoesOn => assert!(steps < 100),
            result => return (result, steps),
        }
    }
    unreachable!("the estimate terminates")
}

#[test]
fn finds_longest_prefix_that_fits() {
    let (group, slots) = three_slots();
    let (result, steps) = estimate(&group, &slots, 20_000);
    assert_eq!(result, SizeEstimate::Light);
    assert!(steps > 1, "the estimate is not incremental");
    // The first two slots fit without the two values of the last.
    assert_eq!(estimate(&group, &slots, 11_500).0, SizeEstimate::Heavy { first: 2 });
    // A single slot is never split, whatever its size.
    assert_eq!(estimate(&group, &slots, 500).0, SizeEstimate::Heavy { first: 1 });
    assert_eq!(estimate(&group, &slots[..1], 500).0, SizeEstimate::Light);
}

#[test]
fn flushed_slots_have_no_size() {
    let (mut group, slots) = three_slots();
    group.run("FLUSHALL");
    assert_eq!(estimate(&group, &slots, 500), (SizeEstimate::Light, 1));
}

#[test]
fn sampling_finds_large_slots_first_and_then_stops() {
    let (mut group, _) = three_slots();
    for number in 0..100 {
        group.run(&format!("SET small{number} 1"));
        group.run(&format!("RPUSH list {}", "v".repeat(VALUE)));
    }
    let mut sizes = SlotSizes::default();
    let mut rounds = std::iter::from_fn(|| group.machine.sample_slot_sizes(&mut sizes).unwrap());
    let first = rounds.next().unwrap();
    for (key, bytes) in [("bar", 10_000..12_000), ("list", 50_000..200_000), ("small7", 1..200)] {
        let (_, found) = first.iter().find(|(slot, _)| *slot == Slot::of(key.as_bytes())).unwrap();
        assert!(bytes.contains(found), "{key}: {found}");
    }
    assert!(rounds.take(10).count() < 10);
}
