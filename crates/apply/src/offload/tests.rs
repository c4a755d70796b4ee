//! Tests of the events that follow an applied batch.

use kontiki_commands::command::Write;
use kontiki_commands::command::txn::encoding::encode_field;
use kontiki_commands::command::txn::locks::LockSet;
use kontiki_commands::command::txn::protocol::{Part, Payload, Step, Txn};
use kontiki_commands::{Body, Proposal, TxnId, WriteRequest};
use kontiki_types::{ClientId, LogTime, Seq, Slot, Term};

use super::*;
use crate::stage::tests::{GROUP, stage};

fn prepare() -> Body {
    let (client, seq, slot, deadline) = (ClientId::default(), Seq(1), Slot::of(b"k"), LogTime(100));
    let step = Step::Prepare {
        txn: Txn { id: TxnId { client, seq }, coordinator_slot: slot, deadline },
        timestamp: LogTime(0),
        locks: LockSet::Keys(["k".into()].into()),
        frees: false,
        part: Payload { staged: 0, tail: encode_field(&Part::default()) },
    };
    let mut command = Vec::new();
    Write::from(step).encode(&mut command);
    let command = command.into();
    Body::Write(WriteRequest { client, seq, low: seq, deadline, precondition: None, slot, command })
}

/// A restarted leader replays both in one batch. It schedules no recovery while it believes the
/// group to be of an older version, so the prepared key used to stay locked.
#[test]
fn upgrade_is_reported_before_a_prepare_of_the_same_batch() {
    let batch = [(1, Body::Upgrade(ClusterVersion::THIRD)), (2, prepare())].map(|(index, body)| {
        (
            LogId::new(Term(1), Index(index)),
            Some(Proposal { timestamp: LogTime(0), body }.to_bytes()),
        )
    });
    let mut outputs = Outputs::default();
    stage().apply(GROUP, &batch, &mut outputs).unwrap();
    outputs.events.retain(|event| matches!(event, Event::Raised { .. } | Event::Joints { .. }));
    assert!(matches!(outputs.events[..], [Event::Raised { .. }, Event::Joints { .. }]));
}
