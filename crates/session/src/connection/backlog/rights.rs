//! The [checks of rights](crate::connection::rights) for the commands of a backlog.

use kontiki_commands::STALE_RIGHTS;
use kontiki_values::Reply;

use crate::connection::Connection;
use crate::connection::data_command::{DataCommand, is_read_only};
use crate::connection::operation::Progress;
use crate::host::Host;

impl Connection {
    /// Checks a backlog's commands again if their user has changed, and answers those that are no
    /// longer allowed. Returns whether any remain.
    #[inline(never)]
    pub(super) fn renew_permits(&mut self, index: usize, host: &dyn Host) -> bool {
        // The first command has the oldest permit.
        if self.has_stale_permit(index, host) {
            let (backlog, mut refusals) = (&mut self.backlogs.all[index], Vec::new());
            for DataCommand { command, ticket, permit, .. } in backlog.commands.iter_mut() {
                let Some(permit) = permit else { continue };
                match permit.renew(&mut self.client, host) {
                    Ok(_) => *command = permit.attach(command),
                    Err(refusal) => refusals.push((*ticket, refusal)),
                }
            }
            backlog
                .commands
                .remove(|it| refusals.binary_search_by_key(&it.ticket, |it| it.0).is_ok());
            for (ticket, refusal) in refusals {
                self.set_progress(index, ticket, Progress::Done(refusal));
            }
        }
        self.backlogs.all[index].stamp = self.client.stamp();
        !self.backlogs.all[index].commands.is_empty()
    }

    /// Returns whether the user has changed since a backlog's first command was checked.
    pub(crate) fn has_stale_permit(&mut self, index: usize, host: &dyn Host) -> bool {
        let backlog = &self.backlogs.all[index];
        let first = backlog.alone.as_deref().or_else(|| backlog.commands.iter().next());
        let permit = first.and_then(|first| first.permit.as_ref());
        permit.is_some_and(|permit| !permit.is_current(&mut self.client, host))
    }

    /// Makes the next writes carry the stamp of a backlog's requests.
    #[inline]
    pub(crate) fn use_stamp_of(&mut self, index: usize) {
        self.request_ids.rights = self.backlogs.all[index].stamp;
    }

    /// Puts the command that was in flight alone back into its backlog, if a change of its user has
    /// overtaken it. Returns whether it has.
    #[inline(never)]
    pub(super) fn repeat_if_overtaken(
        &mut self,
        index: usize,
        reply: &Reply,
        host: &dyn Host,
    ) -> bool {
        let is_stale = self.has_stale_permit(index, host);
        let backlog = &mut self.backlogs.all[index];
        let Some(command) = backlog.alone.take() else { return false };
        // A script can reply with any text, but a real refusal comes with a newer record.
        let is_refused =
            *reply == STALE_RIGHTS && (is_stale || backlog.stamp != self.client.stamp());
        let is_overtaken = is_refused || is_stale && is_read_only(&command.command);
        if is_overtaken {
            backlog.commands.push_front(*command);
        }
        is_overtaken
    }
}
