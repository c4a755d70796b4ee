//! Crash recovery and validation of recovered state (Figure 2, §5.5).

use kontiki_raft::{
    Base, Body, Config, Entry, EntryData, HardState, Output, Raft, Recovered, RestartError, Stored,
    StoredRun,
};
use kontiki_types::{Index, Instant, Term};

use crate::cluster::{Cluster, log_id, membership, ms, n};
use crate::disk::{Disk, Machine};

/// §5.5: a restarted replica has lost nothing that it acknowledged.
#[test]
fn survives_crash_of_all_nodes() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    for command in 0..5 {
        cluster.propose(1, &command.to_string());
        cluster.deliver_all();
    }
    for node in 1..=3 {
        cluster.crash_node(node);
    }
    for node in 1..=3 {
        cluster.start_node(node);
    }
    cluster.run_all(ms(800));
    assert_eq!(cluster.commands(), [5, 5, 5]);
}

/// The state machine resumes after its applied index.
#[test]
fn applies_once_across_restart() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    for command in 0..5 {
        cluster.propose(1, &command.to_string());
        cluster.deliver_all();
    }
    cluster.compact(2);
    cluster.propose(1, "more");
    cluster.deliver_all();
    cluster.crash_node(2);
    cluster.start_node(2);
    // The state machine itself asserts that no entry is applied twice or skipped.
    cluster.run_all(ms(200));
    assert_eq!(cluster.commands(), [6, 6, 6]);
}

fn start(recovered: Recovered<Vec<u8>>) -> Result<(), RestartError> {
    Raft::new(Config::new(n(1)), recovered, 1, Instant(0)).map(drop)
}

fn entry(index: u64, term: u64) -> Entry<Vec<u8>> {
    Entry { id: log_id(index, term), data: EntryData::Noop }
}

/// Inconsistent recovered state is rejected with a specific error, without a panic.
#[test]
fn rejects_inconsistent_state() {
    let valid = || Recovered {
        hard_state: HardState { term: Term(3), vote: None },
        base: Some(Base { id: log_id(4, 2), ..Base::default() }),
        entries: vec![entry(5, 2), entry(6, 3)],
        applied: Index(5),
        ..Recovered::default()
    };
    assert_eq!(start(valid()), Ok(()));
    let gap = Recovered { entries: vec![entry(5, 2), entry(7, 3)], ..valid() };
    assert_eq!(start(gap), Err(RestartError::Gap { at: Index(6) }));
    let decreasing = Recovered { entries: vec![entry(5, 3), entry(6, 2)], ..valid() };
    assert_eq!(start(decreasing), Err(RestartError::Gap { at: Index(6) }));
    let ahead = Recovered { entries: vec![entry(5, 4)], ..valid() };
    assert_eq!(start(ahead), Err(RestartError::TermAhead { id: log_id(5, 4) }));
    for applied in [3, 7] {
        let recovered = Recovered { applied: Index(applied), ..valid() };
        assert!(matches!(start(recovered), Err(RestartError::Applied { .. })));
    }
    let mut malformed = membership(&[1, 2], &[]);
    malformed.voters.reverse();
    let entries = vec![Entry { id: log_id(5, 2), data: EntryData::Membership(malformed.into()) }];
    assert!(matches!(
        start(Recovered { entries, ..valid() }),
        Err(RestartError::Membership { .. })
    ));
}

/// Applied entries may be recovered as stored runs without being loaded. The runs are validated
/// too.
#[test]
fn recovers_stored_runs() {
    let run =
        |first, last, term| StoredRun { first: Index(first), last: log_id(last, term), bytes: 9 };
    let recovered = |runs: &[StoredRun], entries: &[Entry<Vec<u8>>], applied| Recovered {
        hard_state: HardState { term: Term(3), vote: None },
        base: Some(Base { id: log_id(4, 1), ..Base::default() }),
        stored: Stored { runs: runs.to_vec(), memberships: Vec::new() },
        entries: entries.to_vec(),
        applied: Index(applied),
    };
    let runs = [run(5, 9, 1), run(10, 12, 2)];
    let valid = recovered(&runs, &[entry(13, 2), entry(14, 3)], 12);
    let terms = [(3, None), (4, Some(1)), (9, Some(1)), (10, Some(2)), (14, Some(3)), (15, None)];
    for (index, term) in terms {
        assert_eq!(valid.term_at(Index(index)), term.map(Term), "{index}");
    }
    assert_eq!(valid.last(), log_id(14, 3));
    let raft = Raft::new(Config::new(n(1)), valid, 1, Instant(0)).expect("valid state");
    let status = raft.status();
    assert_eq!((status.last, status.first, status.applied), (log_id(14, 3), Index(5), Index(12)));

    let gap = Err(RestartError::Gap { at: Index(5) });
    assert_eq!(start(recovered(&[run(6, 9, 1)], &[], 9)), gap);
    let gap = Err(RestartError::Gap { at: Index(10) });
    assert_eq!(start(recovered(&[run(5, 9, 1), run(11, 12, 1)], &[], 12)), gap);
    assert_eq!(start(recovered(&[run(5, 9, 1)], &[entry(11, 1)], 9)), gap);
    assert_eq!(start(recovered(&[run(5, 9, 2), run(10, 12, 1)], &[], 12)), gap);
    let ahead = recovered(&[run(5, 9, 4)], &[], 9);
    assert_eq!(start(ahead), Err(RestartError::TermAhead { id: log_id(9, 4) }));
    // Unapplied entries must be loaded.
    let early = recovered(&runs, &[], 11);
    assert!(matches!(start(early), Err(RestartError::Applied { .. })));
}

/// Invalid timeouts and limits are rejected.
#[test]
fn rejects_invalid_config() {
    let config = |change: fn(&mut Config)| {
        let mut config = Config::new(n(1));
        change(&mut config);
        let recovered = Recovered::<Vec<u8>>::default();
        Raft::new(config, recovered, 1, Instant(0)).map(drop)
    };
    assert_eq!(config(|_| {}), Ok(()));
    assert_eq!(config(|config| config.heartbeat = ms(51)), Err(RestartError::Config));
    assert_eq!(config(|config| config.heartbeat = ms(0)), Err(RestartError::Config));
    assert_eq!(config(|config| config.max_append_bytes = 0), Err(RestartError::Config));
}

/// A replica that is waiting to be added stays passive.
#[test]
fn empty_replica_stays_passive() {
    let mut cluster = Cluster::with(&[1], &[], |_| {});
    assert_eq!(cluster.next_deadline(), Some(Instant::MAX));
    cluster.now = cluster.now + ms(10_000);
    let now = cluster.now;
    cluster.raft(1).tick(now);
    cluster.drain(0);
    assert!(cluster.net.is_empty());
}

/// A bootstrapped replica can restart from its first write batch alone.
#[test]
fn bootstrap_persists_initial_configuration() {
    let now = Instant(0);
    let group = membership(&[1, 2, 3], &[]);
    let mut raft =
        Raft::<Vec<u8>>::bootstrap(Config::new(n(1)), group.clone(), 1, now).expect("valid state");
    let outputs = std::iter::from_fn(|| raft.poll(now));
    let batches = outputs.filter_map(|output| match output {
        Output::Write(batch) => Some(batch),
        _ => None,
    });
    let base = batches.filter_map(|batch| batch.base().cloned()).next().expect("a base");
    assert_eq!(*base.membership, group);
    let recovered = Recovered { base: Some(base), ..Recovered::default() };
    let restarted =
        Raft::<Vec<u8>>::new(Config::new(n(1)), recovered, 2, now).expect("valid state");
    assert_eq!(*restarted.membership(), group);
}

/// The leader reports a voter that returns with a wiped disk under its old identity.
#[test]
fn reports_member_with_lost_storage() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    for command in 0..5 {
        cluster.propose(1, &command.to_string());
        cluster.deliver_all();
    }
    assert_eq!(cluster.raft(1).members_with_lost_storage().count(), 0);
    cluster.crash_node(3);
    cluster.start_node(3);
    cluster.run_all(ms(500));
    assert_eq!(cluster.raft(1).members_with_lost_storage().count(), 0, "a restart is no loss");

    cluster.crash_node(3);
    let base = Recovered::<Vec<u8>>::initial(membership(&[1, 2, 3], &[])).base;
    let node = cluster.node(3);
    node.disk = Disk { base, ..Disk::default() };
    node.machine = Machine::default();
    cluster.start_node(3);
    cluster.run_all(ms(500));
    let reported: Vec<_> = cluster.raft(1).members_with_lost_storage().collect();
    assert_eq!(reported, [n(3)]);
}

/// The new leader's first probe is lost, and the restarted replica's commit index is zero.
#[test]
fn restarted_leader_is_sent_only_what_it_lacks() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    for command in 0..20 {
        cluster.propose(1, &command.to_string());
        cluster.deliver_all();
    }
    cluster.crash_node(1);
    cluster.elect(2);
    cluster.run_all(ms(500));
    cluster.start_node(1);
    cluster.time_out(2);
    let mut sent = Vec::new();
    while let Some(message) = cluster.net.front() {
        if let Body::Append { entries, .. } = &message.body {
            sent.extend(entries.iter().map(|entry| entry.id));
        }
        cluster.deliver_at(0);
    }
    assert_eq!(sent, [log_id(22, 2)]);
    assert_eq!(cluster.commands(), [20, 20, 20]);
}
