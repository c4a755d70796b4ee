//! Snapshot barriers, as replicas enforce them when a new leader has not queued the writes.

use kontiki_commands::command::run::WriteRun;
use kontiki_commands::command::txn::barrier::barrier_key;
use kontiki_commands::command::txn::protocol::{Control, Txn};
use kontiki_commands::command::{Read, Write as Command};
use kontiki_commands::{Proposal, TxnId};
use kontiki_kv::Verdict;
use kontiki_types::{ClientId, ClusterVersion, LogTime, Seq, Slot};
use kontiki_values::{MemStore, Reply};

use crate::ownership::ImportingOwnership;
use crate::support::group::{Group, WINDOW, Write, parsed, write};

fn id(seq: u64) -> TxnId {
    TxnId { client: ClientId::default(), seq: Seq(seq) }
}

fn acquire(seq: u64) -> Command {
    let key = barrier_key(0);
    let txn = Txn { id: id(seq), coordinator_slot: Slot::of(&key), deadline: LogTime(WINDOW) };
    Control::AcquireBarrier(txn, key).into()
}

fn release(seq: u64) -> Command {
    Control::ReleaseBarrier(id(seq), barrier_key(0)).into()
}

#[test]
fn nothing_changes_until_the_last_barrier_ends() {
    let mut group = Group::of(ImportingOwnership::open_machine(MemStore::new()));
    group.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::NEWEST)]);
    group.run("SET plain 1");
    group.run("SET expiring 1 PX 5");
    for step in [acquire(1), acquire(2), release(1)] {
        group.execute(&step);
    }
    let (rows, versions) = (group.rows(), Read::Versions { keys: vec!["plain".into()] });
    let before = group.execute_read(&versions);
    let writes = [
        write("INCR plain"),
        write("FLUSHALL"),
        WriteRun::new(vec![parsed("INCR plain"), parsed("SET other 1")]).into(),
    ];
    for (connection, command) in (1..).zip(&writes) {
        let request = Write::from_command(connection, 1, Slot::of(b"plain"), command).at(10);
        assert!(matches!(group.write(request.proposal()), Verdict::Closed { .. }), "{command:?}");
    }
    assert_eq!((group.rows(), group.execute_read(&versions)), (rows, before));
    assert_eq!(group.query("EXISTS plain expiring"), Reply::Integer(1));

    group.execute(&release(2));
    assert_eq!(group.run("INCR plain"), Reply::Integer(2));
}
