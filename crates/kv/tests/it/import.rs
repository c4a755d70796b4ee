//! Live import in a single group. The simulator tests the cross-group transactions.

use bytes::Bytes;
use kontiki_commands::command::import::{
    COPYING_PHASE, FENCED, IMPORT_TIME, ImportAction, ImportCheckpoint, ImportFence, ImportOutcome,
    ImportStep, LOADING, READ_ONLY,
};
use kontiki_commands::command::run::WriteRun;
use kontiki_commands::{Access, Base, Proposal, command};
use kontiki_kv::{KeyView, Limit, Machine, Policy, QueryAnswer, Verdict};
use kontiki_types::{Index, LogTime, Slot};
use kontiki_values::{MemStore, Reply, Store};

use crate::speculation::{self, entry, entry_on};
use crate::support::group::{Group, Write, bulk, done, parsed};

const NOW: u64 = 1000;

/// The applied state, as a driver reads it for the importer.
struct Unexpired<'a>(&'a Machine<MemStore>);

impl Base for Unexpired<'_> {
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        self.0.inspect_at(IMPORT_TIME, look).is_ok()
    }
}

/// Commits a step that expects this epoch and revision.
fn step(group: &mut Group, action: ImportAction, expected: Option<(u64, u64)>) {
    step_into(group, action, expected, "");
}

fn step_into(
    group: &mut Group,
    action: ImportAction,
    expected: Option<(u64, u64)>,
    phase: &'static str,
) {
    let checkpoint = ImportCheckpoint { phase: phase.into(), ..ImportCheckpoint::default() };
    let write = ImportStep::request(action, expected, checkpoint, Vec::new());
    let write = Write::from_command(100 + group.log.len() as u64, 1, Slot::default(), &write);
    let entry = entry_on(&Unexpired(&group.machine), IMPORT_TIME.0, &[write]);
    let Verdict::Done(reply) = group.write(entry) else { panic!("{action:?} has no reply") };
    assert!(matches!(ImportOutcome::from_reply(&reply), Ok(ImportOutcome::Committed(_))));
}

fn following() -> Group {
    let mut group = Group::upgraded();
    group.tick(NOW);
    step(&mut group, ImportAction::Begin, None);
    group
}

/// Runs a request as a bulk write of this epoch.
fn load(group: &mut Group, epoch: u64, request: &str) -> Reply {
    let commands = vec![ImportFence { epoch }.into(), parsed(request)];
    match group.execute(&command::Write::Transaction { compare: Vec::new(), commands }) {
        Reply::Array(mut replies) => replies.remove(1),
        error => error,
    }
}

#[test]
fn only_the_current_importer_writes() {
    let mut group = following();
    assert_eq!(load(&mut group, 1, "FLUSHALL"), Reply::Ok);
    group.machine = group.reopened();
    assert_eq!(group.run("SET a 1"), READ_ONLY);
    let run = WriteRun::new(vec![parsed("SET a 1"), parsed("GET a")]);
    assert_eq!(group.execute(&run.into()), Reply::Array(vec![READ_ONLY, Reply::Nil]));
    step(&mut group, ImportAction::Begin, Some((1, 0)));
    assert_eq!([1, 3].map(|epoch| load(&mut group, epoch, "SET a 1")), [FENCED, Reply::Ok]);
    step(&mut group, ImportAction::End, None);
    assert_eq!([3, 4].map(|epoch| load(&mut group, epoch, "DEL a")), [FENCED, FENCED]);
    assert_eq!(group.run("INCR a"), Reply::Integer(2));
}

#[test]
fn script_from_another_epoch_is_stale() {
    let mut group = Group::upgraded();
    let script = |group: &Group, id| entry(group, NOW, &[speculation::write(id, &["SET a 1"])]);
    let early = script(&group, 1);
    step(&mut group, ImportAction::Begin, None);
    assert_eq!(group.write(early), Verdict::Stale);
    let (refused, late) = (script(&group, 1), script(&group, 2));
    assert_eq!(group.write(refused), done(Reply::Array(vec![READ_ONLY])));
    step(&mut group, ImportAction::End, None);
    assert_eq!(group.write(late), Verdict::Stale);
}

#[test]
fn reads_are_refused_during_a_copy() {
    let mut group = following();
    let early = entry(&group, NOW, &[speculation::write(1, &["GET a"])]);
    step_into(&mut group, ImportAction::Begin, Some((1, 0)), COPYING_PHASE);
    // It might have read on after the flush.
    assert_eq!(group.write(early), Verdict::Stale);
    let epoch = group.machine.import_epoch();
    assert_eq!(load(&mut group, epoch, "SET a 1"), Reply::Ok);
    group.machine = group.reopened();
    assert_eq!(["GET a", "DBSIZE"].map(|read| group.query(read)), [LOADING, LOADING]);
    let run = WriteRun::new(vec![parsed("SET a 1"), parsed("GET a")]);
    assert_eq!(group.execute(&run.into()), Reply::Array(vec![READ_ONLY, LOADING]));
    step(&mut group, ImportAction::Begin, Some((epoch, 0)));
    assert_eq!(group.query("GET a"), bulk("1"));
    // Further takeovers do not reach an epoch that is loading.
    let epoch = group.machine.import_epoch();
    step(&mut group, ImportAction::Begin, Some((epoch, 0)));
    assert_eq!(group.query("GET a"), bulk("1"));
}

#[test]
fn expired_keys_stay_without_a_backlog_of_ticks() {
    let mut group = following();
    for request in ["SET a 1 PXAT 1", "SET b 1 PXAT 500", "SET c 1 PXAT 3000", "SET d 1 PX 1000"] {
        load(&mut group, 1, request);
    }
    for (due, live) in [(2000, 1), (3000, 0)] {
        assert_eq!(group.machine.next_due(), Some(LogTime(group.now() + 50)));
        assert_eq!(group.query_at("DBSIZE", due), QueryAnswer::Due);
        group.tick(due);
        assert_eq!(group.query("DBSIZE"), Reply::Integer(live));
    }
    assert_eq!(group.machine.expired(), 0);
    assert_eq!(load(&mut group, 1, "PERSIST b"), Reply::Integer(1));
    step(&mut group, ImportAction::End, Some((1, 0)));
    group.tick(3000);
    assert_eq!((group.machine.expired(), group.query("GET b")), (3, bulk("1")));
}

#[test]
fn pages_are_collected_behind_expired_keys() {
    let mut group = following();
    load(&mut group, 1, "SET a 1 PXAT 500");
    let rows = group.rows();
    load(&mut group, 1, &format!("RPUSH list{}", " element".repeat(3000)));
    load(&mut group, 1, "DEL list");
    assert!(group.rows() > rows && group.machine.next_due().is_some_and(|due| due.0 <= NOW));
    group.tick(NOW);
    assert_eq!((group.rows(), group.machine.next_due()), (rows, Some(LogTime(NOW + 50))));
}

#[test]
fn nothing_is_evicted() {
    let mut group = following();
    group.machine.set_limit(Limit { bytes: 1, policy: Policy::named("allkeys-random").unwrap() });
    load(&mut group, 1, "SET a 1");
    while group.machine.count_expiring().unwrap() {}
    assert!(group.machine.excess() > 0 && group.machine.victims().unwrap().is_empty());
    group.apply(&[Proposal::evict(LogTime(0), vec![("a".into(), group.version("a"))])]);
    assert_eq!(group.query("GET a"), bulk("1"));
}

#[test]
fn stream_times_follow_log_time() {
    assert_eq!(load(&mut following(), 1, "XADD s * f v"), bulk("1000-0"));
}

#[test]
fn views_omit_the_checkpoint() {
    let mut group = following();
    load(&mut group, 1, "SET a 1");
    let view = KeyView::open(group.machine.store().view().unwrap(), group.machine.applied());
    let rows = view.unwrap().page(b"", 0, u64::MAX, None, u64::MAX).unwrap().rows;
    assert_eq!(rows.into_iter().map(|row| row.key).collect::<Vec<Bytes>>(), ["a"]);
}
