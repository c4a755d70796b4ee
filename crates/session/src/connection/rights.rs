//! The check of a user's rights at each execution of a command (rule "cluster record").
//!
//! A command is checked when it is read, but may execute much later: behind a pipeline, or after
//! blocking. So it keeps its arguments, and is checked again if its user has changed by then. A
//! change can also overtake a request. A write therefore carries a stamp, which its group checks, and
//! a read is repeated if its user has changed by the time of its answer.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::RightsStamp;
use kontiki_commands::command::Parsed;
use kontiki_commands::command::scripts::{self, ExecScripts};
use kontiki_commands::command::users::{self, User};
use kontiki_commands::table;
use kontiki_values::Reply;

use super::client::ClientState;
use super::client::auth::AclContext;
use super::multi::acl_check::QueuedRequests;
use crate::host::Host;

/// A command as a user other than `default` has sent it, with the rights that last allowed it.
#[derive(Clone, Debug)]
pub(crate) struct Permit {
    user: Arc<User>,
    request: Arc<SentRequest>,
}

#[derive(Debug)]
enum SentRequest {
    Command(Vec<Bytes>),
    Exec(QueuedRequests),
}

impl Permit {
    /// Returns the permit of the command that the client has just been allowed, if it needs one.
    pub(crate) fn of_command(client: &ClientState, args: &[Bytes]) -> Option<Box<Self>> {
        Some(Self::new(client.user()?, SentRequest::Command(args.to_vec())))
    }

    pub(crate) fn of_exec(client: &ClientState, requests: QueuedRequests) -> Option<Box<Self>> {
        Some(Self::new(client.user()?, SentRequest::Exec(requests)))
    }

    fn new(user: &Arc<User>, request: SentRequest) -> Box<Self> {
        Box::new(Self { user: Arc::clone(user), request: Arc::new(request) })
    }

    /// Returns whether the user is unchanged since the last check.
    pub(crate) fn is_current(&self, client: &mut ClientState, host: &dyn Host) -> bool {
        client.refresh_login(host).is_ok()
            && client.user().is_some_and(|it| Arc::ptr_eq(it, &self.user))
    }

    /// Checks the command against the user's current rights, and returns their stamp.
    ///
    /// # Errors
    /// The command's reply, if it is no longer allowed.
    pub(crate) fn renew(
        &mut self,
        client: &mut ClientState,
        host: &dyn Host,
    ) -> Result<Option<RightsStamp>, Reply> {
        client.refresh_login(host)?;
        let Some(user) = client.user().filter(|user| !Arc::ptr_eq(user, &self.user)) else {
            return Ok(client.stamp());
        };
        let check = |args: &[Bytes], context| {
            let entry = table::resolve(args)?;
            user.check(entry, args)
                .map_err(|denied| client.deny(denied, entry, args, context, host))
        };
        match &*self.request {
            SentRequest::Command(args) => check(args, AclContext::TopLevel)?,
            // The transaction's local commands and messages are already planned, so it fails whole.
            SentRequest::Exec(queued) => (queued.requests().chain([vec!["exec".into()]]))
                .try_for_each(|args| check(&args, AclContext::Multi))
                .map_err(|refusal| exec_abort(&refusal))?,
        }
        self.user = Arc::clone(user);
        Ok(client.stamp())
    }

    /// Restricts the command's scripts to the rights of the last check.
    pub(crate) fn attach(&self, command: &Parsed) -> Parsed {
        let Some(ExecScripts { watched, commands }) = command.data() else {
            return users::attach_user(&self.user, command.clone())
                .with_no_touch(command.is_no_touch());
        };
        let commands = commands.iter().map(|command| self.attach(command)).collect();
        Parsed::Write(scripts::exec(watched.clone(), commands))
    }
}

/// Returns the reply to an `EXEC` that is rejected with the error `reason`.
pub(crate) fn exec_abort(reason: &Reply) -> Reply {
    let reason = match reason {
        Reply::Error(line) => line.strip_prefix(b"ERR ").unwrap_or(line),
        _ => &[],
    };
    Reply::Error([b"EXECABORT Transaction discarded because of: ", reason].concat().into())
}
