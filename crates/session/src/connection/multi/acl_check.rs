//! The ACL check at EXEC.
//!
//! A user's rules can change between MULTI and EXEC. As in Redis, a queued command that is no
//! longer allowed then fails on its own, and the others execute. Queued scripts run under the new
//! rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::command::users::{self, Denied, User};
use kontiki_commands::command::{Parsed, Read};
use kontiki_commands::table;
use kontiki_values::Reply;

use crate::RequestLimit;
use crate::connection::client::ClientState;
use crate::connection::client::auth::AclContext;
use crate::connection::reply::errors::error;
use crate::host::Host;

/// The arguments of the queued commands, packed, since rules apply to arguments and not to parsed
/// commands.
#[derive(Debug, Default)]
pub(crate) struct QueuedRequests {
    /// The user as of the first request.
    user: Option<Arc<User>>,
    /// Whether a later request was queued under other rules.
    is_mixed: bool,
    bytes: Vec<u8>,
    /// The length of each argument.
    lengths: Vec<usize>,
    /// The number of arguments of each request.
    counts: Vec<usize>,
}

impl QueuedRequests {
    /// Appends a request that `user` was allowed to queue.
    pub(crate) fn push(&mut self, user: Arc<User>, args: &[Bytes]) {
        match &self.user {
            Some(first) => self.is_mixed |= !Arc::ptr_eq(first, &user),
            None => self.user = Some(user),
        }
        for arg in args {
            self.bytes.extend_from_slice(arg);
            self.lengths.push(arg.len());
        }
        self.counts.push(args.len());
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.len() + (self.lengths.len() + self.counts.len()) * size_of::<usize>()
    }

    /// Checks the queued requests against the user's current rules. Fails if no command may
    /// execute.
    pub(crate) fn recheck(
        &self,
        client: &ClientState,
        host: &dyn Host,
    ) -> Result<AclVerdict, Reply> {
        let (Some(user), Some(first)) = (client.user(), &self.user) else {
            return Ok(AclVerdict::default());
        };
        if !self.is_mixed && user == first {
            return Ok(AclVerdict::default());
        }
        let mut denied = BTreeMap::new();
        for (index, args) in self.requests().enumerate() {
            let entry = table::resolve(&args)?;
            let Err(denial) = user.check(entry, &args) else { continue };
            let refusal = client.deny(denial, entry, &args, AclContext::Multi, host);
            // The commands after a `SELECT` were parsed for its database.
            if entry.name == "select" {
                return Err(refusal);
            }
            denied.insert(index, denial);
        }
        Ok(AclVerdict { user: Some(Arc::clone(user)), denied })
    }

    pub(crate) fn requests(&self) -> impl Iterator<Item = Vec<Bytes>> {
        let (mut bytes, mut lengths) = (Bytes::copy_from_slice(&self.bytes), self.lengths.iter());
        self.counts.iter().map(move |count| {
            lengths.by_ref().take(*count).map(|length| bytes.split_to(*length)).collect()
        })
    }
}

/// The consequences of changed rules for a transaction.
#[derive(Debug, Default)]
pub(crate) struct AclVerdict {
    /// The user, if its rules may have changed.
    user: Option<Arc<User>>,
    /// The commands that are no longer allowed, by position.
    denied: BTreeMap<usize, Denied>,
}

impl AclVerdict {
    pub(crate) fn denies(&self, index: usize) -> bool {
        self.denied.contains_key(&index)
    }

    /// Replaces denied commands by their errors, and attaches the current rules to scripts. Fails
    /// if the commands then need more than `limit` in the log: each script carries its own
    /// copy of the rules.
    pub(crate) fn enforce(
        &self,
        commands: &mut [Parsed],
        limit: RequestLimit,
    ) -> Result<(), Reply> {
        let Some(user) = &self.user else { return Ok(()) };
        let (mut bytes, mut encoded) = (0, Vec::new());
        for (index, command) in commands.iter_mut().enumerate() {
            *command = match self.denied.get(&index) {
                Some(denied) => Parsed::Read(Read::Answer(no_longer_allowed(*denied))),
                None => {
                    users::attach_user(user, command.clone()).with_no_touch(command.is_no_touch())
                }
            };
            if let Parsed::Write(write) = command {
                encoded.clear();
                write.encode(&mut encoded);
                bytes += encoded.len();
            }
            if bytes > limit.bytes {
                return Err(error(&format!(
                    "ERR the transaction needs more than {limit} bytes in the log; \
                     nothing was written"
                )));
            }
        }
        Ok(())
    }
}

/// Returns Redis's error for a queued command whose permission was revoked.
fn no_longer_allowed(denied: Denied) -> Reply {
    let reason = match denied {
        Denied::Command => "no permission to execute the command or subcommand",
        Denied::Key(_) | Denied::Option(_) => "no permission to touch the specified keys",
        Denied::Channel(_) => "no permission to access one of the channels used as arguments",
    };
    error(&format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. \
         This command is no longer allowed for the following reason: {reason}"
    ))
}
