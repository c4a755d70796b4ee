//! Leadership transfer (thesis §3.10).

use kontiki_raft::{Body, Reason, Role, TransferError};

use crate::cluster::{Cluster, isolate, ms, n};

/// An up-to-date target campaigns immediately, and wins without waiting for a timeout.
#[test]
fn transfer_needs_no_timeout() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.run_all(ms(50));
    let now = cluster.now;
    cluster.raft(1).transfer(now, 3.into()).unwrap();
    cluster.drain(0);
    cluster.deliver_all();
    assert_eq!(cluster.now, now);
    assert_eq!(cluster.leader(), Some(n(3)));
    assert_eq!(cluster.raft(1).leader(), Some(n(3)));
}

/// A lagging target catches up first, and proposals are refused in the meantime.
#[test]
fn lagging_target_catches_up_first() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.deliver(isolate(3));
    let now = cluster.now;
    cluster.raft(1).transfer(now, 3.into()).unwrap();
    cluster.drain(0);
    assert!(!cluster.net.iter().any(|message| message.body == Body::TimeoutNow));
    let refused = cluster.raft(1).propose(now, b"b".to_vec()).unwrap_err();
    assert_eq!(refused.reason, Reason::Transferring);
    cluster.run_all(ms(40));
    assert_eq!(cluster.leader(), Some(n(3)));
}

/// A transfer is aborted after an election timeout, and the leader continues.
#[test]
fn failed_transfer_times_out() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.crash_node(3);
    let now = cluster.now;
    cluster.raft(1).transfer(now, 3.into()).unwrap();
    cluster.run_all(ms(160));
    assert_eq!(cluster.leader(), Some(n(1)));
    cluster.propose(1, "a");
}

/// Only the leader can start a transfer, only to a voter, and only one at a time.
#[test]
fn rejects_invalid_transfer() {
    let mut cluster = Cluster::with(&[1, 2, 3, 4], &[1, 2, 3], |_| {});
    cluster.elect(1);
    cluster.change(1, &[1, 2, 3], &[4]);
    cluster.deliver_all();
    let now = cluster.now;
    assert_eq!(cluster.raft(1).transfer(now, 4.into()), Err(TransferError::NotVoter));
    assert_eq!(cluster.raft(1).transfer(now, 9.into()), Err(TransferError::NotVoter));
    assert!(matches!(cluster.raft(2).transfer(now, 3.into()), Err(TransferError::Refused(_))));
    assert_eq!(cluster.raft(1).transfer(now, 1.into()), Ok(()));
    assert_eq!(cluster.raft(1).transfer(now, 2.into()), Ok(()));
    let second = cluster.raft(1).transfer(now, 3.into());
    assert_eq!(second, Err(TransferError::Refused(Reason::Transferring)));
}

/// `TimeoutNow` is accepted only from the current term's leader.
#[test]
fn ignores_stray_timeout_now() {
    let mut cluster = Cluster::new(&[1, 2, 3]);
    cluster.elect(1);
    cluster.inject(3, 2, 1, Body::TimeoutNow);
    assert_eq!(cluster.raft(2).role(), Role::Follower);
    cluster.inject(1, 2, 0, Body::TimeoutNow);
    assert_eq!(cluster.raft(2).role(), Role::Follower);
    cluster.inject(1, 2, 1, Body::TimeoutNow);
    assert_ne!(cluster.raft(2).role(), Role::Follower);
}
