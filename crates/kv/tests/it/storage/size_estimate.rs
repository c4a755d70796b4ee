//! Incremental size estimation of migrating slots.

use kontiki_kv::{SizeEstimate, SizeEstimator};
use kontiki_types::Slot;

use crate::support::group::Group;

const VALUE: usize = 1000;

/// Builds three slots, with ten, zero and two values of 1000 bytes.
fn three() -> (Group, Vec<Slot>) {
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

fn weigh(group: &Group, slots: &[Slot], most: u64) -> (SizeEstimate, u32) {
    let mut weighing = SizeEstimator::default();
    for pieces in 1.. {
        match group.machine.weigh(slots, &mut weighing, most, 2500).unwrap() {
            SizeEstimate::GoesOn => assert!(pieces < 100),
            weighed => return (weighed, pieces),
        }
    }
    unreachable!("it comes to an end")
}

#[test]
fn the_first_slots_that_are_not_too_much_together_are_found() {
    let (group, slots) = three();
    let (weighed, pieces) = weigh(&group, &slots, 20_000);
    assert_eq!(weighed, SizeEstimate::Light);
    assert!(pieces > 1, "all at once");
    // The first two slots fit without the two values of the last.
    assert_eq!(weigh(&group, &slots, 11_500).0, SizeEstimate::Heavy { first: 2 });
    // A single slot is never split, whatever its size.
    assert_eq!(weigh(&group, &slots, 500).0, SizeEstimate::Heavy { first: 1 });
    assert_eq!(weigh(&group, &slots[..1], 500).0, SizeEstimate::Light);
}

#[test]
fn what_was_flushed_weighs_nothing() {
    let (mut group, slots) = three();
    group.run("FLUSHALL");
    assert_eq!(weigh(&group, &slots, 500), (SizeEstimate::Light, 1));
}
