//! Deduplication of operator requests: the rule "exactly once", with one request in flight per
//! client.

use std::collections::BTreeMap;

use kontiki_types::codec::fields;
use kontiki_types::{ClientId, LogTime, Seq};

use super::command::{Reply, Session};

/// Maximum distance of a request's deadline from the current log time, in milliseconds.
pub const DEADLINE_MAX_MS: u64 = 600_000;

/// Maximum number of client sessions. Only operators use them, so few are needed.
pub const SESSIONS_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct CompletionRecord {
    seq: Seq,
    deadline: LogTime,
    reply: Reply,
}

/// Each client's latest request and its reply, kept while a retry is possible.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub(crate) struct Sessions {
    clients: BTreeMap<ClientId, CompletionRecord>,
}

fields!(CompletionRecord { seq, deadline, reply });
fields!(Sessions { clients });

/// The deduplication decision for a request.
pub(crate) enum DedupDecision {
    Execute,
    Answer(Reply),
}

impl Sessions {
    /// Decides whether to execute a request. A completion record expires only after log time passes
    /// its deadline, at which point any retry is rejected anyway.
    pub(crate) fn check(&mut self, session: &Session, now: LogTime) -> DedupDecision {
        self.clients.retain(|_, answered| answered.deadline >= now);
        let known = self.clients.get(&session.client);
        match known {
            Some(known) if known.seq == session.seq => DedupDecision::Answer(known.reply.clone()),
            Some(known) if known.seq > session.seq => DedupDecision::Answer(Reply::Unknown),
            _ if now > session.deadline
                || session.deadline.0 > now.0.saturating_add(DEADLINE_MAX_MS) =>
            {
                DedupDecision::Answer(Reply::Unknown)
            }
            None if self.clients.len() >= SESSIONS_MAX => DedupDecision::Answer(Reply::Busy),
            // Reject decreasing deadlines. Then, by the time a record expires, all of the client's
            // earlier requests have expired too and cannot execute late.
            Some(known) if known.deadline > session.deadline => {
                DedupDecision::Answer(Reply::Unknown)
            }
            _ => DedupDecision::Execute,
        }
    }

    pub(crate) fn record(&mut self, session: &Session, reply: &Reply) {
        let Session { client, seq, deadline } = *session;
        self.clients.insert(client, CompletionRecord { seq, deadline, reply: reply.clone() });
    }
}
