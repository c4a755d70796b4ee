//! Post-commit execution of a transaction's local commands.
//!
//! Only the answer to an `EXEC` shows whether it took effect, and `CONFIG SET` or `CLIENT KILL`
//! cannot be undone. So local commands execute, in their order, once the `EXEC` has succeeded. The
//! connection accepts no command meanwhile. The few exceptions have no effect, or one that a failed
//! `EXEC` undoes.

use bytes::Bytes;
use kontiki_commands::command::{Parsed, scripts};
use kontiki_types::split_key;
use kontiki_values::Reply;

use super::config::cluster_wide_values;
use crate::connection::peer_calls::Broadcast;
use crate::connection::queue::item::CommandState;
use crate::connection::reply::errors::error;
use crate::connection::side_effects::{LocalCommand, PostCommit};
use crate::connection::{Connection, reply_bytes};
use crate::host::Host;

impl Connection {
    /// Defers the local commands that need the outcome of their `EXEC`, and returns the others.
    pub(crate) fn defer_to_commit(
        &mut self,
        locals: Vec<LocalCommand>,
        transaction: &[Parsed],
    ) -> Vec<LocalCommand> {
        let sets_tracking = locals.iter().any(|local| local.is_client("tracking"));
        let subscribes = locals.iter().any(|local| local.name.ends_with("subscribe"));
        let is_immediate = |local: &LocalCommand| match local.name {
            // A subscriber gets another reply.
            "ping" => !subscribes,
            "echo" | "time" | "unwatch" | "asking" => true,
            // These defer their own effects.
            "publish" | "spublish" => true,
            // `CACHING` lasts only until the end of the transaction.
            _ => local.is_client("reply") || local.is_client("caching") && !sets_tracking,
        };
        // `SELECT` is rolled back on failure. It waits only to keep its place among the others.
        if locals.iter().all(|local| local.name == "select" || is_immediate(local)) {
            return locals;
        }
        let (immediate, commands) = locals.into_iter().partition(is_immediate);
        let read_keys = if sets_tracking { read_keys(transaction) } else { Vec::new() };
        self.multi.defer_commands(PostCommit { commands, read_keys, ..PostCommit::default() });
        immediate
    }

    /// Executes or drops the deferred commands of the first queue item, if it is answered. Returns
    /// `false` if its reply has to wait for them.
    #[inline]
    pub(crate) fn finish_post_commit(&mut self, host: Option<&dyn Host>) -> bool {
        let effects = self.queue.front().and_then(|front| front.effects.as_ref());
        effects.is_none_or(|effects| effects.post_commit.is_none())
            || host.is_some_and(|host| self.advance_post_commit(host))
    }

    #[inline(never)]
    fn advance_post_commit(&mut self, host: &dyn Host) -> bool {
        let Some(front) = self.queue.front_mut() else { return true };
        let CommandState::Ready(reply) = &front.state else { return false };
        if self.broadcast.is_parked() || self.exec_settings.is_some() {
            return false;
        }
        let pending = front.effects.as_mut().and_then(|effects| effects.post_commit.take());
        // A transaction that had no effect, or has an unknown outcome, executes nothing.
        let (Some(mut pending), Reply::Array(_)) = (pending, reply) else { return true };
        if !std::mem::replace(&mut pending.has_called_peers, true)
            && self.broadcast_post_commit(&pending.commands, host)
            || !self.execute_post_commit(&mut pending, host)
        {
            if let Some(front) = self.queue.front_mut() {
                front.effects.get_or_insert_default().post_commit = Some(pending);
            }
            return false;
        }
        let Some(front) = self.queue.front_mut() else { return true };
        // As in Redis, a `HELLO` applies to the reply of its own transaction.
        front.protocol = self.client.protocol();
        let effects = front.effects.get_or_insert_default();
        effects.local_replies.extend(pending.replies);
        // These keys may have been read before tracking began. If so, an invalidation follows.
        if !pending.read_keys.is_empty() {
            effects.tracked_keys = pending.read_keys;
        }
        true
    }

    /// Executes deferred commands. Returns `false` if one has to write cluster-wide settings first.
    fn execute_post_commit(&mut self, pending: &mut PostCommit, host: &dyn Host) -> bool {
        let bytes_max = self.limits.entry_bytes;
        let overflow = error(&format!(
            "ERR not executed: the replies of the transaction need more than entry-bytes-max \
             {bytes_max} bytes"
        ));
        let mut bytes: usize = pending.replies.iter().map(|(_, reply)| reply_bytes(reply)).sum();
        if !std::mem::replace(&mut pending.has_begun, true) {
            self.client.rewind_select();
        }
        let mut commands = std::mem::take(&mut pending.commands).into_iter();
        while let Some(local) = commands.next() {
            let reply =
                match (self.broadcast_failure(&local, host), pending.settings_outcome.take()) {
                    (Some(failure), _) | (_, Some(failure @ Reply::Error(_))) => failure,
                    // The later commands of the transaction have run in that database.
                    _ if bytes > bytes_max && local.name != "select" => overflow.clone(),
                    (_, outcome) => {
                        let values = cluster_wide_values(local.name, &local.args, host);
                        if outcome.is_none() && !values.is_empty() {
                            self.exec_settings = Some(values);
                            pending.commands = [local].into_iter().chain(commands).collect();
                            return false;
                        }
                        self.execute_local_in_exec(local.index, local.name, &local.args, host)
                    }
                };
            bytes += reply_bytes(&reply);
            pending.replies.push((local.index, reply));
        }
        self.broadcast = Broadcast::None;
        self.tracking.finish_command(b"exec");
        true
    }
}

/// Returns the keys that a transaction's reads and scripts name.
fn read_keys(transaction: &[Parsed]) -> Vec<Bytes> {
    let mut keys = Vec::new();
    for command in transaction {
        if !matches!(command, Parsed::Write(write) if !scripts::needs_leader(write)) {
            command.each_key(&mut |key| keys.push(Bytes::copy_from_slice(split_key(key).1)));
        }
    }
    keys
}
