//! The JSON form of Raft replicas and their elections, for real nodes and simulated ones.

use std::time::Duration;

use kontiki_raft::{ElectionEvent, ElectionStep, Objection, Payload, Raft, Role, Traffic};
use kontiki_types::{Index, Instant, Member, NodeId};
use serde_json::{Value, json};

/// The number of terms at the end of a log that are reported.
const TERMS_MAX: usize = 64;

/// Describes a replica at time `now`. `traffic` has the messages that it has sent.
pub fn replica<P: Payload>(raft: &Raft<P>, traffic: &[(NodeId, Traffic)], now: Instant) -> Value {
    let status = raft.status();
    let role = match status.role {
        Role::Leader => "leader",
        Role::Candidate => "candidate",
        Role::PreCandidate => "pre-candidate",
        Role::Follower if status.membership.is_voter(status.me) => "follower",
        Role::Follower => "learner",
        Role::Removed | Role::Faulted => "stopped",
    };
    let last = status.last.index.0;
    let terms = term_runs(last, |index| raft.term_at(Index(index)).map(|term| term.0));
    let millis = |time: Duration| time.as_millis() as u64;
    let timer = raft.election_timer(now);
    let sent = traffic.iter().map(|(to, sent)| {
        json!({ "to": to.0, "appends": sent.appends, "heartbeats": sent.heartbeats, "replies": sent.replies })
    });
    json!({
        "node": status.me.node.0,
        "role": role,
        "term": status.term.0,
        "leader": status.leader.map(|leader| leader.node.0),
        "members": status.membership.members().map(|member| member.node.0).collect::<Vec<_>>(),
        "quiescent": status.quiet,
        "timer": timer.map(|(left, timeout)| json!({ "left_ms": millis(left), "timeout_ms": millis(timeout) })),
        "last": last,
        "durable": status.durable.0,
        "commit": status.commit.0,
        "applied": status.applied.0,
        "terms": terms,
        "sent": sent.collect::<Vec<_>>(),
    })
}

/// Returns the first index and the term of the last runs of a log, however long they are. Two logs
/// may diverge far from the end of one of them.
fn term_runs(last: u64, term_at: impl Fn(u64) -> Option<u64>) -> Vec<(u64, u64)> {
    let (mut runs, mut end) = (Vec::new(), last);
    while end > 0
        && runs.len() < TERMS_MAX
        && let Some(term) = term_at(end)
    {
        // Terms never decrease along a log, so a binary search finds the start of the run.
        let (mut low, mut first) = (1_u64, end);
        while low < first {
            let middle = low.midpoint(first);
            if term_at(middle) == Some(term) {
                first = middle;
            } else {
                low = middle + 1;
            }
        }
        runs.push((first, term));
        end = first - 1;
    }
    runs.reverse();
    runs
}

/// Describes an election event of `node`, which occurred at `time`.
pub fn election_event(node: NodeId, time: Duration, event: &ElectionEvent) -> Value {
    let (step, peer, objection) = match event.step {
        ElectionStep::TimedOut => ("timeout", None, None),
        ElectionStep::Campaigned { is_transfer: false } => ("campaign", None, None),
        ElectionStep::Campaigned { is_transfer: true } => ("transfer", None, None),
        ElectionStep::Voted { candidate, is_pre_vote, objection } => {
            (if is_pre_vote { "pre-vote" } else { "vote" }, Some(candidate), objection)
        }
        ElectionStep::Won => ("won", None, None),
        ElectionStep::Followed(leader) => ("follow", Some(leader), None),
        ElectionStep::SteppedDown => ("step-down", None, None),
    };
    let id = |member: Member| member.node.0;
    let voted_for = match objection {
        Some(Objection::AlreadyVoted(other)) => Some(id(other)),
        _ => None,
    };
    json!({
        "time": time.as_micros() as f64 / 1e3,
        "node": node.0,
        "term": event.term.0,
        "step": step,
        "peer": peer.map(id),
        "objection": objection.map(objection_name),
        "voted_for": voted_for,
        "last": event.last.index.0,
    })
}

/// Returns the name of an objection in the API and in logs.
pub fn objection_name(objection: Objection) -> &'static str {
    match objection {
        Objection::LaterTerm => "later-term",
        Objection::LeaderAlive => "leader-alive",
        Objection::AlreadyVoted(_) => "already-voted",
        Objection::NewerLog => "newer-log",
        Objection::LongerLog => "longer-log",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn term_runs_reach_back_to_the_compacted_prefix() {
        let runs = [(40, 1), (100, 3), (101, 4)];
        let term_at = |index| runs.iter().rfind(|run| run.0 <= index).map(|run| run.1);
        assert_eq!(term_runs(1_000_000, term_at), runs);
        assert_eq!(term_runs(2, Some), [(1, 1), (2, 2)]);
        assert_eq!(term_runs(1000, Some).len(), TERMS_MAX);
    }
}
