//! The life cycle of a request: submission in connection order, its answer, and its reply.

use kontiki_kv::Reply;
use kontiki_kv::command::{Parsed, Read, Write};
use kontiki_types::Seq;

use super::accounting::CommandRecord;
use super::pause::is_script_query;
use super::pipeline::logged_reads::wrap_in_exec;
use super::pipeline::order::OrderScope;
use super::pipeline::read_order::KeyHashes;
use super::pubsub::tracking::invalidate_if_stale;
use super::run::FIRST_RUN_TICKET;
use super::txn::coordinated::TICKETS_PER_TXN;
use super::txn::script_retry::{Script, without_retry};
use super::{CommandState, Connection, HeldCommand, QueueItem, into_reply};
use crate::host::{Clock, Host, Telemetry};
use crate::types::{Answer, Ask, FIRST_GROUP, Request, SessionWrite, Target};

impl Connection {
    /// Submits the held-back command, if the commands in flight allow it.
    pub(crate) fn submit_held(&mut self, host: &dyn Host, requests: &mut Vec<Request>) {
        if !self
            .queue
            .held()
            .is_some_and(|held| self.can_submit(held) && !self.would_overtake_deferred(held))
        {
            return;
        }
        let Some((held, silent)) = self.queue.take_held() else { return };
        self.tracking.track_keys(self.client.id(), self.queue.next_ticket(), host);
        let before = requests.len();
        let (state, size) = self.start(held, self.queue.next_ticket(), host, requests);
        self.runs.started(&requests[before..]);
        self.enqueue_weighted(state, size, silent);
    }

    /// Submits a command whose first ticket is `ticket`. Returns its state, its number of tickets, and
    /// its share of the pipeline limit.
    pub(crate) fn start(
        &mut self,
        held: HeldCommand,
        ticket: u64,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> (CommandState, (u64, u64)) {
        self.runs.set_last_target(match &held {
            HeldCommand::Data(_, OrderScope::Wide, Target::Slot(_)) => None,
            // A node that has just started may not know that the store is sharded. The request then
            // follows its slot to another group.
            HeldCommand::Data(_, OrderScope::One(slot), Target::Group(FIRST_GROUP)) => {
                Some(Target::Slot(*slot))
            }
            HeldCommand::Exec(write, to @ Target::Group(FIRST_GROUP)) => {
                Some(write.slot().map_or(*to, Target::Slot))
            }
            HeldCommand::Data(.., to) | HeldCommand::Exec(_, to) => Some(*to),
            _ => None,
        });
        let (state, to, ask) = match held {
            HeldCommand::Data(command, scope, to) => {
                match self.submit_data(command, (scope, to), ticket, host) {
                    Ok((state, ask)) => (state, to, ask),
                    Err(refusal) => return (CommandState::Ready(refusal), (1, 1)),
                }
            }
            HeldCommand::Pipelined(..) => unreachable!("it goes to the backlog"),
            HeldCommand::Users(command) => match self.submit_users(command, host) {
                Ok(submitted) => submitted,
                Err(refusal) => return (CommandState::Ready(refusal), (1, 1)),
            },
            HeldCommand::Exec(write, to) => {
                let scope = match to {
                    Target::Group(_) => OrderScope::Chain,
                    _ => OrderScope::Wide,
                };
                match self.sequence_write(&write, scope, to, host) {
                    Ok(write) => (CommandState::Writing(scope, write.seq), to, Ask::Write(write)),
                    Err(refusal) => return (CommandState::Ready(refusal), (1, 1)),
                }
            }
            HeldCommand::ScatterGather(parts) => {
                if parts.is_write() {
                    // The connection has nothing else in flight, so the parts have no predecessors.
                    self.in_flight.begin_write(OrderScope::Wide, Seq(0));
                } else {
                    self.in_flight.begin_read(OrderScope::Wide);
                    self.read_order.begin(ticket, parts.key_hashes(), None);
                }
                let tickets = parts.len().max(1) as u64;
                let state = self.submit_parts(parts, ticket, host, requests);
                return (state, (tickets, tickets));
            }
            HeldCommand::SnapshotRead(snapshot) => {
                self.in_flight.begin_read(OrderScope::Wide);
                self.read_order.begin(ticket, snapshot.key_hashes(), None);
                let weight = snapshot.len() as u64;
                let state = self.start_snapshot_round(snapshot, ticket, requests);
                return (state, (TICKETS_PER_TXN, weight));
            }
            HeldCommand::Txn(txn) => {
                let state = self.begin_txn(txn, ticket, host, requests);
                return (state, (TICKETS_PER_TXN, TICKETS_PER_TXN));
            }
            HeldCommand::Blocking(blocked) => {
                let (state, tickets) = self.begin_blocking(blocked, host, requests);
                return (state, (tickets, tickets));
            }
            HeldCommand::Wait(reply) => {
                return (CommandState::Ready(reply), (1, 1));
            }
        };
        requests.push(Request { ticket, to, ask });
        // Later commands may be accepted, but not submitted, before a script is retried.
        let may_retry = self.runs.is_enabled && matches!(state, CommandState::Script(_));
        (state, (if may_retry { TICKETS_PER_TXN } else { 1 }, 1))
    }

    /// Records a command for one group as in flight, and returns its state and request.
    fn submit_data(
        &mut self,
        command: Parsed,
        (scope, to): (OrderScope, Target),
        ticket: u64,
        host: &dyn Host,
    ) -> Result<(CommandState, Ask), Reply> {
        let log_scope = self.in_flight.log_scope(&command, scope, to);
        let keys = matches!(command, Parsed::Read(_)).then(|| KeyHashes::of([&command]));
        match (command, keys.filter(|_| self.in_flight.may_read(scope))) {
            (Parsed::Read(read), Some(keys)) => {
                self.in_flight.begin_read(scope);
                let request = (!is_served_by_leader(&read)).then(|| (read.clone(), to));
                self.read_order.begin(ticket, keys, request);
                Ok((CommandState::Reading(scope, None), Ask::Read(read)))
            }
            (Parsed::Read(read), None) => {
                let write =
                    self.sequence_write(&wrap_in_exec(read.clone()), log_scope, to, host)?;
                self.logged_reads.begin();
                Ok((CommandState::Logged(log_scope, write.seq, read.into(), to), Ask::Write(write)))
            }
            (Parsed::Write(write), _) => {
                let request = self.sequence_write(&write, log_scope, to, host)?;
                let (scope, seq) = (log_scope, request.seq);
                let state = match Script::may_need_retry(&write, to) {
                    true => CommandState::Script(Box::new(Script { write, scope, seq })),
                    false => CommandState::Writing(scope, seq),
                };
                Ok((state, Ask::Write(request)))
            }
        }
    }

    /// Returns whether the ordering rules allow a command to be submitted now.
    fn can_submit(&self, held: &HeldCommand) -> bool {
        match held {
            _ if self.runs.is_enabled => self.queue.is_empty(),
            HeldCommand::Pipelined(..) => false,
            HeldCommand::Data(command @ Parsed::Read(read), scope, _) => {
                let keys = || KeyHashes::of([command]);
                (self.in_flight.may_read(*scope)
                    || self.logged_reads.should_log(read, *scope, &self.in_flight))
                    && self.read_order.may_begin(keys, is_served_by_leader(read))
            }
            HeldCommand::Data(command @ Parsed::Write(_), scope, to) => {
                self.in_flight.may_write(self.in_flight.log_scope(command, *scope, *to))
            }
            HeldCommand::Users(_) => self.in_flight.is_idle(),
            HeldCommand::Txn(_) => self.in_flight.may_write(OrderScope::Wide),
            HeldCommand::ScatterGather(parts) if parts.is_write() => {
                self.in_flight.may_write(OrderScope::Wide)
            }
            HeldCommand::ScatterGather(parts) => self.may_read_exclusively(&|| parts.key_hashes()),
            HeldCommand::SnapshotRead(read) => self.may_read_exclusively(&|| read.key_hashes()),
            HeldCommand::Exec(_, Target::Group(_)) => self.in_flight.may_write(OrderScope::Chain),
            HeldCommand::Exec(..) | HeldCommand::Blocking(_) | HeldCommand::Wait(_) => {
                self.in_flight.is_idle()
            }
        }
    }

    /// Returns whether a multi-slot read may start, which waits for the earlier reads of its keys.
    fn may_read_exclusively(&self, keys: &dyn Fn() -> KeyHashes) -> bool {
        self.in_flight.may_read(OrderScope::Wide) && self.read_order.may_begin(keys, true)
    }

    /// Assigns a write its request id, and records it as in flight in `scope`.
    pub(crate) fn sequence_write(
        &mut self,
        write: &Write,
        scope: OrderScope,
        to: Target,
        clock: &dyn Clock,
    ) -> Result<SessionWrite, Reply> {
        self.request_ids.assign_in_order(write, (scope, to), &mut self.in_flight, clock)
    }

    /// Records the end of a read in `scope`, or of the write `seq`.
    pub(crate) fn end_request(&mut self, scope: OrderScope, seq: Option<Seq>) {
        match seq {
            None => self.in_flight.end_read(scope),
            Some(seq) => {
                self.in_flight.end_write(scope);
                self.request_ids.complete(seq);
            }
        }
    }

    pub(crate) fn enqueue(&mut self, state: CommandState, silent: bool) {
        self.enqueue_weighted(state, (1, 1), silent);
    }

    /// Queues a command that takes `tickets` tickets and `weight` of the pipeline limit.
    #[inline(always)]
    pub(crate) fn enqueue_weighted(
        &mut self,
        state: CommandState,
        (tickets, weight): (u64, u64),
        silent: bool,
    ) {
        let mut effects = self.multi.take_effects();
        if let Some(keys) = self.tracking.take_keys() {
            effects.get_or_insert_default().tracked_keys = keys;
        }
        let item = QueueItem {
            ticket: self.queue.next_ticket(),
            weight,
            state,
            protocol: self.client.protocol(),
            silent,
            record: self.accounting.take(),
            effects,
        };
        self.queue.push(item, tickets);
    }

    /// Advances the command that owns `ticket`, and writes the replies that become ready.
    pub(crate) fn on_answer(
        &mut self,
        ticket: u64,
        answer: Answer,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) {
        if is_script_query(ticket) {
            return self.on_pause_answer(ticket, &answer, host, requests);
        }
        if ticket >= FIRST_RUN_TICKET {
            return self.on_run_answer(ticket, answer, host, requests);
        }
        let Some((index, item)) = self.queue.find_mut(ticket) else { return };
        if matches!(item.state, CommandState::Reading(..)) && self.read_order.discards(ticket) {
            return;
        }
        let first = item.ticket;
        let state = item.state.take();
        if let CommandState::Blocked(_) = state {
            item.record.exclude_wait();
        }
        let state = match state {
            // A ready item keeps its reply, so a late duplicate answer changes nothing.
            state @ (CommandState::Ready(_)
            | CommandState::Waiting
            | CommandState::Encoded(_)
            | CommandState::Deferred(_)) => state,
            CommandState::Reading(scope, seq) => {
                self.in_flight.end_read(scope);
                if let Some(seq) = seq {
                    self.request_ids.complete(seq);
                }
                self.logged_reads.adapt_limit(&answer);
                CommandState::Ready(into_reply(answer))
            }
            CommandState::Logged(scope, seq, read, to) => {
                self.in_flight.end_write(scope);
                match self.logged_reads.end(answer) {
                    Some(answer) => {
                        self.request_ids.complete(seq);
                        self.logged_reads.adapt_limit(&answer);
                        CommandState::Ready(into_reply(answer))
                    }
                    None => {
                        self.in_flight.begin_read(scope);
                        requests.push(Request { ticket, to, ask: Ask::Read(*read) });
                        // The sequence number stays unanswered until the read completes, so that no
                        // later write overtakes it.
                        CommandState::Reading(scope, Some(seq))
                    }
                }
            }
            CommandState::Writing(scope, seq) => {
                self.end_request(scope, Some(seq));
                CommandState::Ready(without_retry(into_reply(answer)))
            }
            CommandState::Script(script) => {
                self.end_request(script.scope, Some(script.seq));
                let is_last = self.runs.is_enabled || index + 1 == self.queue.len();
                self.on_script_reply(*script, is_last, ticket, into_reply(answer), host, requests)
            }
            CommandState::Users(awaiting, scope, seq) => {
                CommandState::Ready(self.on_users_answer(&awaiting, (scope, seq), answer, host))
            }
            CommandState::Txn(txn) => self.on_txn_answer(txn, ticket, answer, host, requests),
            CommandState::SnapshotRead(snapshot) => {
                self.on_snapshot_answer(snapshot, (first, ticket - first), answer, host, requests)
            }
            CommandState::Blocked(blocked) => {
                self.on_blocked_answer(blocked, ticket, answer, host, requests)
            }
            CommandState::ScatterGather(mut parts) => {
                self.on_part_answer(&mut parts, (ticket - first) as usize, answer, host);
                self.submit_parts(parts, first, host, requests)
            }
        };
        if let CommandState::Ready(reply) = &state {
            self.on_lone_reply(reply, host);
            self.read_order.end(first, requests);
        }
        if let Some(item) = self.queue.get_mut(index) {
            item.state = state;
            item.record.end(self.accounting.now());
        }
        if self.queue.held().is_some() {
            if self.last_deferred.is_some() {
                // The held command may be waiting for deferred actions.
                self.flush(Some(host));
            }
            // The held command was accepted last, so its item is not in the queue yet.
            self.submit_held(host, requests);
        }
        self.flush(Some(host));
    }

    /// Encodes the ready replies at the front of the queue, and reports their commands to the node.
    pub(crate) fn flush(&mut self, host: Option<&dyn Host>) {
        // Every command and every answer ends here, whichever way it changed the watched keys.
        self.client.description_mut().watched = self.multi.watched_count();
        self.multi.release_memory();
        let mut has_reported = false;
        while self.finish_post_commit(host)
            && let Some(front) = self.queue.front_mut()
        {
            front.insert_local_replies();
            if let Some(host) = host {
                let barrier = &mut self.subscription_barrier;
                front.run_deferred(&self.client, &self.cluster, barrier, host);
            }
            // An `EXEC` that contains `SELECT` is always the last accepted command.
            if self.client.has_pending_select()
                && let Some(reply) = self.queue.final_reply()
            {
                self.client.resolve_select(reply);
            }
            let Some(item) = self.queue.write_next() else { break };
            if item.effects.as_ref().is_some_and(|effects| effects.invalidates_all) {
                self.subscriber.write_push(
                    &super::INVALIDATE_ALL,
                    item.protocol,
                    self.queue.output(),
                );
            }
            let Some(host) = host else { continue };
            let reply = match &item.state {
                CommandState::Ready(reply) => Some(reply),
                _ => None,
            };
            invalidate_if_stale(&item, self.client.id(), host);
            self.accounting.report(&item.record, reply, &self.client, host);
            self.feed_monitors_exec(&item, host);
            has_reported = true;
        }
        if has_reported {
            self.trim_arguments();
        }
    }

    /// Reports a command that never entered the queue to the node.
    pub(crate) fn report(
        &mut self,
        record: &CommandRecord,
        reply: Option<&Reply>,
        host: &dyn Telemetry,
    ) {
        self.accounting.report(record, reply, &self.client, host);
        self.trim_arguments();
    }

    pub(crate) fn trim_arguments(&mut self) {
        let oldest = self.queue.front().map(|item| &item.record);
        self.accounting.trim_arguments(oldest, self.queue.held().is_some());
    }
}

/// Returns whether a read goes to the group's leader instead of the local replica.
fn is_served_by_leader(read: &Read) -> bool {
    read.counts_down()
}
