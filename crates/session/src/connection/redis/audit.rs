//! Audit records for the commands that flush data, export it, or change users or settings.
//!
//! A command is recorded when it is submitted, not when it is answered. A client could otherwise
//! evade the log by disconnecting.

use bytes::Bytes;
use kontiki_commands::table::Entry;
use kontiki_values::Reply;

use crate::connection::Connection;
use crate::connection::args::redact_secrets;
use crate::connection::step::DispatchStep;
use crate::host::{ARGUMENT_BYTES_MAX, ARGUMENTS_MAX, Telemetry};

/// The maximum number of records per transaction.
const QUEUED_MAX: usize = 1024;

/// Returns a command's arguments for the audit log, truncated and without secrets, or `None` if
/// the command is not audited.
pub fn audited_args(entry: &Entry, args: &[Bytes]) -> Option<Vec<Bytes>> {
    let safe: Vec<&[u8]> = match entry.name {
        "flushall" | "flushdb" | "swapdb" | "function|flush" | "sync" | "acl|deluser"
        | "config|set" => redact_secrets(args).collect(),
        "acl|setuser" => {
            let (head, rules) = args.split_at(args.len().min(3));
            head.iter().map(|arg| &arg[..]).chain(rules.iter().map(|it| redact_rule(it))).collect()
        }
        _ => return None,
    };
    let truncate = |arg: &&[u8]| Bytes::copy_from_slice(&arg[..arg.len().min(ARGUMENT_BYTES_MAX)]);
    let omitted = safe.len().saturating_sub(ARGUMENTS_MAX);
    let marker = (omitted > 0).then(|| format!("... ({omitted} more arguments)").into());
    Some(safe.iter().take(ARGUMENTS_MAX).map(truncate).chain(marker).collect())
}

/// Redacts an ACL rule unless it is known to hold no secret, since a mistyped one may.
fn redact_rule(rule: &[u8]) -> &[u8] {
    const KEYWORDS: &str = "on off nopass reset resetpass resetkeys resetchannels allkeys \
        allchannels allcommands nocommands clearselectors";
    let is_safe = matches!(rule.first(), Some(b'+' | b'-' | b'~' | b'%' | b'&'))
        || KEYWORDS.split(' ').any(|keyword| rule.eq_ignore_ascii_case(keyword.as_bytes()));
    if is_safe { rule } else { b"(redacted)" }
}

impl Connection {
    /// Records the current command, which resulted in `step`, or queues it until `EXEC`.
    pub(crate) fn audit(&mut self, args: &[Bytes], step: &DispatchStep, host: &dyn Telemetry) {
        let is_refused = matches!(step, DispatchStep::Reply(Reply::Error(_)));
        let entry = self.accounting.command().filter(|_| !is_refused);
        let audited = entry.and_then(|entry| audited_args(entry, args));
        if self.multi.is_open() {
            // The records are outside the transaction's memory budget.
            if self.queued_audits.len() < QUEUED_MAX {
                self.queued_audits.extend(audited);
            }
        } else if audited.is_some() || !self.queued_audits.is_empty() {
            let mut records = std::mem::take(&mut self.queued_audits);
            if is_refused || !self.accounting.is_exec() {
                records.clear();
            }
            for args in records.into_iter().chain(audited) {
                host.record_audit(self.client.id(), self.client.user_name(), &args);
            }
        }
    }
}
