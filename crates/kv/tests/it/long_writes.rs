//! Detection of long-running writes.

use kontiki_commands::command::txn::legacy_v2::TxnStep;
use kontiki_commands::command::{Parsed, Write as Command};
use kontiki_commands::{Proposal, TxnId};
use kontiki_types::{ClientId, LogTime, Seq, Slot};

use crate::support::group::{Group, Write, parsed};

fn takes_long(group: &Group, write: &Command) -> bool {
    let payload = Write::from_command(1, 1, Slot::default(), write).proposal().to_bytes();
    group.machine.takes_long(&payload)
}

#[test]
fn writes_over_large_values_take_long() {
    let mut group = Group::new();
    let elements: Vec<String> = (0..40_000).map(|number| format!("element:{number}")).collect();
    group.run(&format!("SADD large {}", elements.join(" ")));
    group.run(&format!("SET string {}", "x".repeat(1 << 20)));
    group.run("SADD small a");
    let write = |line: &str| match parsed(line) {
        Parsed::Write(write) => write,
        Parsed::Read(read) => panic!("{read:?}"),
    };
    for line in [
        "SUNIONSTORE to small large",
        "SDIFFSTORE to large small",
        "ZUNIONSTORE to 1 large",
        "SORT large ALPHA STORE to",
        "BITOP NOT to string",
        "COPY large to",
        "RENAME large to",
        "RENAMENX large to",
        "MOVE large 1",
        "SWAPDB 0 1",
    ] {
        assert!(takes_long(&group, &write(line)), "{line}");
    }
    assert!(takes_long(&group, &write(&format!("SADD new {}", elements.join(" ")))));
    for line in
        ["SUNIONSTORE to small small", "SADD large a", "SREM large a", "DEL large", "SET string 1"]
    {
        assert!(!takes_long(&group, &write(line)), "{line}");
    }
    let exec = |lines: &[&str]| Command::Exec {
        watched: Vec::new(),
        commands: lines.iter().map(|line| parsed(line)).collect(),
    };
    let lock = |unread: Vec<_>| Command::TxnV2 {
        step: Box::new(TxnStep::Hold {
            id: TxnId { client: ClientId::default(), seq: Seq(1) },
            coordinator_slot: Slot::default(),
            deadline: LogTime(0),
            keys: vec!["large".into()],
            unread,
            watched: Vec::new(),
            frees: false,
            request_id: None,
        }),
    };
    assert!(takes_long(&group, &lock(Vec::new())));
    assert!(!takes_long(&group, &lock(vec!["large".into()])));
    assert!(takes_long(&group, &exec(&["SET a 1", "SUNION small large"])));
    assert!(takes_long(&group, &exec(&["SUNIONSTORE to large", "SET a 1"])));
    assert!(!takes_long(&group, &exec(&["SET a 1", "SISMEMBER large a"])));
}

#[test]
fn detects_mass_expiry_tick() {
    let mut group = Group::new();
    group.run("SET early value PXAT 10");
    (0..100).for_each(|key| drop(group.run(&format!("SET key:{key} value PXAT 20"))));
    let expires_many =
        |group: &Group, now| group.machine.expires_many(&Proposal::tick(LogTime(now)).to_bytes());
    assert_eq!([5, 10, 20].map(|now| expires_many(&group, now)), [false, false, true]);
    group.tick(20);
    assert!(!expires_many(&group, 20));
}
