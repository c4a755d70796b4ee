//! The text of traces: one line for each delivered message and each change of state.
//!
//! ```text
//!   2.103000 n5->n3 Append term=5 prev=1@1 commit=1 entries=[2@3]
//!   2.103000 n3 truncated its log from index 2
//! ```
//!
//! The time is in virtual seconds, and `2@3` is the entry with index 2 and term 3.

use kontiki_raft::{AppendResult, Body, Entry, Message, Role};
use kontiki_types::{Index, Instant, Member, NodeId, Term};

use super::START;

/// Prefixes a line with its time.
pub(crate) fn line(now: Instant, text: &str) -> String {
    let time = now.since(START);
    format!("{:3}.{:06} {text}", time.as_secs(), time.subsec_micros())
}

/// Describes a message. Omits heartbeats and their replies, which would bury the rest.
pub(crate) fn message<P>(message: &Message<P>) -> Option<String> {
    let verdict = |granted: bool| if granted { "granted" } else { "rejected" }.to_owned();
    let (name, fields) = match &message.body {
        Body::Heartbeat { .. }
        | Body::HeartbeatReply { .. }
        | Body::Quiesce { .. }
        | Body::Quiet { .. } => return None,
        Body::PreVote { last } => ("PreVote", format!("last={last}")),
        Body::PreVoteReply { granted } => ("PreVoteReply", verdict(*granted)),
        Body::Vote { last, transfer: false } => ("Vote", format!("last={last}")),
        Body::Vote { last, transfer: true } => ("Vote", format!("last={last} transfer")),
        Body::VoteReply { granted } => ("VoteReply", verdict(*granted)),
        Body::Append { prev, commit, entries, .. } => {
            ("Append", format!("prev={prev} commit={commit} entries=[{}]", entry_range(entries)))
        }
        Body::AppendReply { result, .. } => ("AppendReply", append_result(*result)),
        Body::Commit { commit } => ("Commit", format!("commit={commit}")),
        Body::Snapshot { meta, offset, .. } => {
            ("Snapshot", format!("last={} offset={offset} size={}", meta.id, meta.bytes))
        }
        Body::SnapshotReply { next, .. } => ("SnapshotReply", format!("next={next}")),
        Body::ReadIndex { .. } => ("ReadIndex", String::new()),
        Body::ReadIndexReply { index: Some(index), .. } => {
            ("ReadIndexReply", format!("index={index}"))
        }
        Body::ReadIndexReply { index: None, .. } => ("ReadIndexReply", verdict(false)),
        Body::Wake => ("Wake", String::new()),
        Body::TimeoutNow => ("TimeoutNow", String::new()),
        Body::Stale => ("Stale", String::new()),
    };
    let Message { from, to, term, .. } = message;
    Some(format!("n{}->n{} {name} term={term} {fields}", from.node, to.node).trim_end().to_owned())
}

fn entry_range<P>(entries: &[Entry<P>]) -> String {
    match entries {
        [] => String::new(),
        [only] => only.id.to_string(),
        [first, .., last] => format!("{}..{}", first.id, last.id),
    }
}

fn append_result(result: AppendResult) -> String {
    match result {
        AppendResult::Matched(index) => format!("match={index}"),
        AppendResult::Rejected { prev, hint } => format!("rejected prev={prev} hint={hint}"),
        AppendResult::Full => "full".to_owned(),
    }
}

/// Describes a change of role, term or leader.
pub(crate) fn role(node: NodeId, role: Role, term: Term, leader: Option<Member>) -> String {
    let role = match (role, leader) {
        (Role::Follower, Some(leader)) => format!("follower of n{}", leader.node),
        (Role::PreCandidate, _) => "pre-candidate".to_owned(),
        _ => format!("{role:?}").to_lowercase(),
    };
    format!("n{node} became {role} at term {term}")
}

pub(crate) fn truncation(node: NodeId, from: Index) -> String {
    format!("n{node} truncated its log from index {from}")
}

/// Describes an advance of the group's highest commit index.
pub(crate) fn commit(node: NodeId, index: Index) -> String {
    format!("n{node} committed up to index {index}")
}
