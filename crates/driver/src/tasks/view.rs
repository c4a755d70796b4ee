//! The taking of a view in which a group serves exactly the slots that a configuration assigns to it.
//! Views of all groups at the same epoch thus cover each key exactly once.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kontiki_commands::command::keys::Exists;
use kontiki_net::{Failure, FailureCode};
use kontiki_routing::{RequestBody, Response, Target};
use kontiki_types::{Epoch, GroupId, Instant};

use crate::context::{Context, Requester};
use crate::output::{Completion, Notice};
use crate::stage_request::StageRequest;
use crate::views::{PendingView, list_groups};

/// The maximum number of attempts while a group's slots are migrating, and the delay between them.
const ATTEMPTS_MAX: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct ViewCalls {
    calls: BTreeMap<u64, ViewCall>,
    retries: VecDeque<(Instant, u64)>,
}

struct ViewCall {
    group: GroupId,
    /// All groups, as the caller will report them.
    groups: Vec<u32>,
    attempts: u32,
}

impl ViewCalls {
    pub(crate) fn start(
        &mut self,
        context: &mut Context,
        ticket: u64,
        group: GroupId,
        groups: Vec<u32>,
    ) {
        self.calls.insert(ticket, ViewCall { group, groups, attempts: 0 });
        self.catch_up(context, ticket);
    }

    pub(crate) fn poll(&mut self, context: &mut Context) -> Instant {
        while let Some(&(at, ticket)) = self.retries.front() {
            if context.now < at {
                return at;
            }
            self.retries.pop_front();
            self.catch_up(context, ticket);
        }
        Instant::MAX
    }

    /// Starts an attempt with a linearizable read of the local replica, so that the view includes
    /// every write acknowledged before the call.
    fn catch_up(&mut self, context: &mut Context, ticket: u64) {
        let Some(ViewCall { group, attempts, .. }) = self.calls.get_mut(&ticket) else { return };
        *attempts += 1;
        let read = RequestBody::Read(Exists { keys: Vec::new() }.into());
        context.request((Requester::View, ticket), Target::Replica(*group), read);
    }

    pub(crate) fn on_answer(&mut self, context: &mut Context, ticket: u64, answer: Response) {
        let Some(&ViewCall { group, .. }) = self.calls.get(&ticket) else { return };
        match context.reply_of(answer) {
            Ok(_) => context.submit(StageRequest::TakeView { group, ticket }),
            Err(failure) => self.complete(context, ticket, Err(failure)),
        }
    }

    pub(crate) fn on_taken(
        &mut self,
        context: &mut Context,
        ticket: u64,
        view: Option<Box<PendingView>>,
    ) {
        let Some(&ViewCall { group, ref groups, attempts }) = self.calls.get(&ticket) else {
            return;
        };
        let slots = context.routing.configuration.as_ref().map(|it| it.slots_of(Some(group)));
        let result = match view {
            // The caller would take too few groups for the whole store.
            _ if *groups != list_groups(&context.routing) => {
                Err(Failure::may_retry(FailureCode::Conflict, "the store's groups have changed"))
            }
            // In an unsharded store, both are `None`.
            Some(view) if view.served == slots => Ok((view, context.routing.epoch())),
            Some(_) if attempts < ATTEMPTS_MAX => {
                return self.retries.push_back((context.now + RETRY_DELAY, ticket));
            }
            Some(_) => Err(Failure::may_retry(
                FailureCode::Conflict,
                "slots are migrating to or from the group",
            )),
            None => {
                let message = "the node has no replica of the group, or cannot take a view of it";
                Err(Failure::may_retry(FailureCode::NoLeader, message))
            }
        };
        self.complete(context, ticket, result);
    }

    fn complete(
        &mut self,
        context: &mut Context,
        ticket: u64,
        result: Result<(Box<PendingView>, Epoch), Failure>,
    ) {
        self.calls.remove(&ticket);
        context.notify(Notice::Completed(ticket, Completion::View(result)));
    }
}
