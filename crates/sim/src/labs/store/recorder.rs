//! History recording for clerks, as input to the linearizability checker.

use kontiki_commands::command::Parsed;
use kontiki_commands::command::numbers::IncrBy;
use kontiki_commands::command::strings::{Append, Condition, Get, Set};
use kontiki_values::Reply;

use super::service::Done;
use crate::history::{History, Operation, Outcome, Request};
use crate::invariants::{Checked, Violation};
use crate::linearizability::{Budget, Verdict, check};

/// The history of one run.
#[derive(Default)]
pub(in crate::labs) struct HistoryRecorder(History);

impl HistoryRecorder {
    /// Records a completed call. Commands that the checker does not model are skipped, and verified
    /// elsewhere.
    pub(in crate::labs) fn record(&mut self, done: &Done) {
        let Some(request) = request(&done.command) else { return };
        let nanos = |at: kontiki_types::Instant| at.0 * 1000;
        self.0.push(Operation {
            client: done.clerk.number(),
            request: Request::Command(request),
            call: nanos(done.sent_at),
            outcome: Outcome::Known { reply: reply(&done.reply), at: nanos(done.at) },
        });
    }

    /// Checks that the history is linearizable.
    ///
    /// # Errors
    /// The history is not linearizable, or the checker reached no verdict.
    pub(in crate::labs) fn verify(&self) -> Checked {
        match check(&self.0, &Budget::default()) {
            Verdict::Linearizable(_) => Ok(()),
            Verdict::Violation(violation) => {
                Err(Violation::new("Linearizability", violation.to_string()))
            }
            Verdict::NoVerdict(no_verdict) => {
                Err(Violation::new("Linearizability is decided", no_verdict.to_string()))
            }
        }
    }
}

fn request(command: &Parsed) -> Option<Vec<bytes::Bytes>> {
    let word = |text: &'static str| bytes::Bytes::from_static(text.as_bytes());
    if let Some(Get { key }) = command.data() {
        Some(vec![word("GET"), key.clone()])
    } else if let Some(Append { key, value }) = command.data() {
        Some(vec![word("APPEND"), key.clone(), value.clone()])
    } else if let Some(IncrBy { key, by }) = command.data() {
        Some(vec![word("INCRBY"), key.clone(), by.to_string().into()])
    } else if let Some(Set { key, value, condition: Condition::Always, get: false, .. }) =
        command.data()
    {
        Some(vec![word("SET"), key.clone(), value.clone()])
    } else {
        None
    }
}

fn reply(reply: &Reply) -> kontiki_resp::Reply {
    use kontiki_resp::Reply as Redis;
    match reply {
        Reply::Ok => Redis::Simple("OK".into()),
        Reply::Simple(text) => Redis::Simple((*text).into()),
        Reply::Status(text) => Redis::Simple(text.clone()),
        Reply::Nil | Reply::NilArray => Redis::Null,
        Reply::Integer(number) => Redis::Integer(*number),
        Reply::Bulk(value) | Reply::Verbatim(value) => Redis::Bulk(value.clone()),
        Reply::Error(line) => Redis::Error(line.clone()),
        Reply::Array(items) | Reply::Set(items) => {
            Redis::Array(items.iter().map(self::reply).collect())
        }
        Reply::Double(number) => Redis::Double(*number),
        Reply::Boolean(value) => Redis::Integer(i64::from(*value)),
        Reply::BigNumber(digits) | Reply::Decimal(digits) => Redis::Bulk(digits.clone()),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Keyed(pairs) => Redis::Map(
            pairs.iter().map(|(key, value)| (self::reply(key), self::reply(value))).collect(),
        ),
    }
}
