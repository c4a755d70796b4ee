use bytes::Bytes;
use kontiki_commands::command::Write;
use kontiki_commands::{Proposal, WriteRequest};
use kontiki_types::{ClientId, Index, LogId, LogTime, Seq, Slot, Term};
use kontiki_values::MemStore;

use super::*;
use crate::{Import, Machine, SnapshotError};

/// Builds a machine with varied state: keys with and without an expiry, records with short and long
/// replies, a low-water mark and a flushed slot.
fn machine() -> Machine<MemStore> {
    let mut machine = Machine::open(MemStore::new()).unwrap();
    let long = "x".repeat(crate::sessions::INLINE_REPLY_MAX);
    let requests =
        ["SET a 1", "FLUSHALL", &format!("SET b {long}"), "SET c 1 PX 99", "INCR c", "SET b 1 GET"];
    for (number, request) in (1..).zip(requests) {
        let args: Vec<_> =
            request.split(' ').map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect();
        let Ok(kontiki_commands::command::Parsed::Write(write)) =
            kontiki_commands::command::parse(&args, 0)
        else {
            panic!("{request} is a write")
        };
        let payload = proposal(number, &write);
        let id = LogId::new(Term(1), Index(number));
        machine.apply(&[(id, Some(payload))]).unwrap();
    }
    machine
}

fn proposal(number: u64, write: &Write) -> Bytes {
    let mut command = Vec::new();
    write.encode(&mut command);
    let client = ClientId { connection: number % 2, ..ClientId::default() };
    let seq = Seq(number);
    let (deadline, slot, command) = (LogTime(1_000), Slot::default(), command.into());
    let request =
        WriteRequest { client, seq, low: seq, deadline, precondition: None, slot, command };
    Proposal::write(LogTime(number), request).to_bytes()
}

/// Returns the items of a snapshot without their framing.
fn items(machine: &Machine<MemStore>) -> Vec<u8> {
    let mut items = Vec::new();
    for (number, frame) in (0..).zip(machine.export().unwrap()) {
        items.extend_from_slice(read_frame(&frame.unwrap(), number).unwrap().unwrap());
    }
    items
}

fn import(items: &[u8]) -> Result<Machine<MemStore>, SnapshotError> {
    let mut import = Import::new(MemStore::new())?;
    for (number, content) in (0..).zip(items.chunks(50)) {
        let mut frame = Vec::new();
        put_frame(&mut frame, number, content);
        import.feed(&frame)?;
    }
    let (store, _) = import.finish()?;
    Ok(Machine::open(store).unwrap())
}

/// Valid frames around corrupt items model a buggy sender, as opposed to corruption in transit.
#[test]
fn corrupt_items_are_rejected() {
    let machine = machine();
    let good = items(&machine);
    assert_eq!(import(&good).unwrap().state_hash().unwrap(), machine.state_hash().unwrap());
    // Skip the interior of the long value and reply, whose bytes are all equivalent.
    let is_inside = |offset: &usize| good[offset.saturating_sub(9)..=*offset] == [b'x'; 10];
    for offset in (0..good.len()).filter(|offset| !is_inside(offset)) {
        for value in [0, 0xff, good[offset].wrapping_add(1)] {
            let mut bad = good.clone();
            bad[offset] = value;
            assert!(value == good[offset] || import(&bad).is_err(), "byte {offset} as {value}");
        }
        assert!(import(&good[..offset]).is_err(), "cut at {offset}");
        assert!(
            import(&[&good[..offset], &good[offset + 1..]].concat()).is_err(),
            "{offset} left out"
        );
    }
}

#[test]
fn version_error_names_both_versions() {
    let mut bad = items(&machine());
    let offset = 2 + MAGIC.len();
    assert_eq!(bad[offset], kontiki_values::layout::FORMAT);
    bad[offset] = 99;
    let error = import(&bad).unwrap_err().to_string();
    let known = format!("knows {}", kontiki_types::ClusterVersion::NEWEST);
    assert!(error.contains("version 99") && error.contains(&known), "{error}");
}

#[test]
fn oversized_frame_is_rejected() {
    let mut import = Import::new(MemStore::new()).unwrap();
    assert!(import.feed(&[0xff; FRAME_HEADER]).is_err());
}

/// The engine checksums its rows. If it returns corrupt ones anyway, opening must not panic.
#[test]
fn corrupt_rows_do_not_panic_on_open() {
    use kontiki_values::Store;
    let good = machine().with_delta_bytes_kept(0);
    let rows: Vec<_> =
        good.store().rows().map(|(key, row)| (key.clone(), row.to_bytes())).collect();
    let mut opened = 0;
    for (key, row) in rows.iter().filter(|(key, row)| key[0] < 0x30 && row.len() < 200) {
        for offset in 0..row.len() {
            for value in [0, 0xff] {
                let mut bad = row.to_vec();
                bad[offset] = value;
                let mut store = good.store().clone();
                let mut change = vec![(key.clone(), Some(bad.into()))];
                store.commit(&mut change, store.applied()).unwrap();
                opened += usize::from(Machine::open(store).is_ok());
            }
        }
    }
    assert!(opened > 0, "some corrupt rows still decode");
}
