//! The changes of the cluster record (rule "cluster record").
//!
//! Once a change has committed, its gateway gives each group a copy, until their slots add up to all,
//! and then waits for the live peers. That is no transaction, so a group without a majority fails
//! the change and holds up nothing else.
//!
//! The leader of the metadata group also submits the settings on which the nodes' files agree.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_commands::command::record::{ClusterRecord, CopyRecord, RECORD_SLOT};
use kontiki_commands::command::settings::ChangeSettings;
use kontiki_commands::command::{SlotRanges, Write, parse_ranges};
use kontiki_routing::{Caller, Response};
use kontiki_types::{GroupId, Instant, Slot};
use kontiki_values::Reply;
use tracing::info;

use crate::context::{Context, Requester};

/// The longest wait for a live peer. Its data commands are refused meanwhile anyway.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval between checks of the files, and the delay after a failed adoption.
const ADOPTION_INTERVAL: Duration = Duration::from_secs(1);

/// The reply if a group has not confirmed its copy.
const INCOMPLETE: &str = "UNKNOWN the change is stored, but a group has not confirmed it, so it may \
    not be in effect everywhere; repeat the command";

#[derive(Default)]
pub(crate) struct RecordChanges {
    /// The changes that have committed, by number.
    spreading: BTreeMap<u64, Spreading>,
    /// The number of the change that each copy in flight belongs to, by ticket.
    copies: BTreeMap<u64, u64>,
    /// The ticket of the adoption in flight.
    adoption: Option<u64>,
    retry_adoption_at: Instant,
}

struct Spreading {
    /// `None` for an adoption.
    caller: Option<Caller>,
    version: u64,
    /// The number of copies in flight.
    unanswered: usize,
    /// The end of the wait for the peers, which follows the copies.
    until: Instant,
}

impl RecordChanges {
    /// Starts to spread the node's record.
    pub(crate) fn spread(&mut self, context: &mut Context, caller: Option<Caller>) {
        let (number, version) = (context.next_number(), context.core.record().version);
        let until = context.now;
        self.spreading.insert(number, Spreading { caller, version, unanswered: 0, until });
        if version > 0 {
            self.send_copies(context, number, &[(Slot::default(), Slot::LAST)]);
        }
    }

    fn send_copies(&mut self, context: &mut Context, number: u64, slots: &[(Slot, Slot)]) {
        let mut by_owner: BTreeMap<Option<GroupId>, SlotRanges> = BTreeMap::new();
        let numbers = slots.iter().flat_map(|(first, last)| first.get()..=last.get());
        for slot in numbers.filter_map(Slot::new) {
            let ranges = by_owner.entry(context.routing.owner(slot)).or_default();
            match ranges.last_mut() {
                Some((_, last)) if last.get() + 1 == slot.get() => *last = slot,
                _ => ranges.push((slot, slot)),
            }
        }
        for slots in by_owner.into_values() {
            let (slot, record) = (slots[0].0, ClusterRecord::clone(context.core.record()));
            let ticket = submit(context, &CopyRecord { record, slots }.into(), slot);
            self.copies.insert(ticket, number);
            self.spreading.entry(number).and_modify(|change| change.unanswered += 1);
        }
    }

    pub(crate) fn on_answer(&mut self, context: &mut Context, ticket: u64, answer: &Response) {
        if self.adoption.take_if(|sent| *sent == ticket).is_some() {
            match answer {
                Response::Reply(Reply::Ok) => self.spread(context, None),
                _ => self.retry_adoption_at = context.now + ADOPTION_INTERVAL,
            }
        }
        let Some(number) = self.copies.remove(&ticket) else { return };
        let Some(change) = self.spreading.get_mut(&number) else { return };
        (change.unanswered, change.until) = (change.unanswered - 1, context.now + PEER_TIMEOUT);
        match unserved_slots(answer) {
            Some(slots) => self.send_copies(context, number, &slots),
            None => {
                reply(context, change.caller, Reply::Error(INCOMPLETE.into()));
                self.spreading.remove(&number);
            }
        }
    }

    pub(crate) fn poll(&mut self, context: &mut Context) -> Instant {
        let mut deadline = context.now + ADOPTION_INTERVAL;
        self.spreading.retain(|_, change| {
            if change.unanswered > 0 {
                return true;
            }
            if context.now < change.until && !context.core.peers_have_record(change.version) {
                deadline = deadline.min(change.until);
                return true;
            }
            reply(context, change.caller, Reply::Ok);
            false
        });
        if self.adoption.is_none()
            && self.retry_adoption_at <= context.now
            && let Some(change) = context.core.settings_adoption()
        {
            info!(?change, "adopting the cluster-wide settings on which the nodes agree");
            self.adoption = Some(submit(context, &ChangeSettings::new(change).into(), RECORD_SLOT));
        }
        deadline
    }
}

/// Submits a write to the owner of a slot, and returns its ticket.
fn submit(context: &mut Context, write: &Write, slot: Slot) -> u64 {
    let (ticket, request) = (context.next_number(), context.write_once(write, slot));
    context.request((Requester::Record, ticket), context.routing.target(slot), request);
    ticket
}

fn unserved_slots(answer: &Response) -> Option<SlotRanges> {
    let Response::Reply(Reply::Array(parts)) = answer else { return None };
    let [Reply::Ok, Reply::Array(ranges)] = &parts[..] else { return None };
    parse_ranges(ranges)
}

fn reply(context: &mut Context, caller: Option<Caller>, reply: Reply) {
    context.output.answers.extend(caller.map(|caller| (caller, Response::Reply(reply))));
}
