//! The group's register.

use kontiki_commands::Proposal;
use kontiki_kv::{QueryAnswer, Register, Verdict};
use kontiki_types::{ClusterVersion, LogTime, Slot};
use kontiki_values::Reply;

use crate::support::group::{Group, Write, bulk, done};

fn swap(group: &mut Group, seq: u64, old: &str, new: &str) -> Verdict {
    let write = Register::compare_and_swap(old.as_bytes(), new.as_bytes());
    group.write(Write::from_command(77, seq, Slot::default(), &write).proposal())
}

#[test]
fn swaps_only_the_expected_value_and_survives_a_flush() {
    let mut group = Group::new();
    group.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::THIRD)]);
    assert!(matches!(swap(&mut group, 1, "", "early"), Verdict::Done(Reply::Error(_))));
    group.apply(&[Proposal::upgrade(LogTime(0), kontiki_types::ClusterVersion::FOURTH)]);
    assert_eq!(swap(&mut group, 2, "", "one"), done(bulk("one")));
    assert_eq!(swap(&mut group, 3, "", "late"), done(bulk("one")));
    assert_eq!(swap(&mut group, 4, "one", "two"), done(bulk("two")));
    assert_eq!(group.query("DBSIZE"), Reply::Integer(0));
    group.run("FLUSHALL");
    let read = group.reopened().query(&Register::read(), LogTime(0)).unwrap();
    assert!(matches!(read, QueryAnswer::Reply(reply) if reply == bulk("two")));
}
