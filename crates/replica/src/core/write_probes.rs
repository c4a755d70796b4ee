//! The leader's side of [probes](kontiki_commands::command::probe), and the hints that start them.
//!
//! The probe of a plain write is an ordinary read. One with scripts, or with keys of other groups,
//! is executed like its write, against states that may be stale. Linearizable reads then validate
//! its read set. Several groups are read twice: if no version has changed in between, the read set
//! held in all of them at one instant.
//!
//! Whatever goes wrong, the probe is declined, and its gateway sends the write.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_commands::Execution;
use kontiki_commands::command::probe::{ValidateReads, WriteProbe};
use kontiki_commands::command::{Read, scripts};
use kontiki_routing::{Caller, RequestBody, Response, Target};
use kontiki_types::{ClientId, GroupId, Seq, Slot};
use kontiki_values::Reply;

use super::Core;
use super::internal::InternalCaller;
use crate::effect::{Effect, ScriptTrace, TimeClass};
use crate::group::SCRIPT_TIMEOUT;
use crate::peer::Notice;
use crate::routed_request::Routed;

/// The first batch id of probes. Those of coordinators are lower.
const FIRST_BATCH: u64 = 1 << 63;

/// The time after which a validation fails. A write can wait in the lock queue for longer.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The probes that this node executes or validates, by batch id.
pub(super) type WriteProbes = BTreeMap<u64, PendingProbe>;

#[derive(Debug)]
pub(super) struct PendingProbe {
    caller: Caller,
    /// `None` during the execution.
    validation: Option<Validation>,
}

#[derive(Debug)]
struct Validation {
    reply: Reply,
    trace: ScriptTrace,
    /// The reads of the second round, until it starts.
    repeated: BTreeMap<GroupId, ValidateReads>,
    /// The versions that each group has reported first.
    versions: BTreeMap<GroupId, Reply>,
    unanswered: usize,
}

impl Core {
    /// Declines or executes a request that is a probe, unless the replica can serve it as a read.
    /// Returns whether it has.
    #[inline]
    pub(super) fn intercept_probe(&mut self, group: GroupId, routed: &Routed) -> bool {
        let RequestBody::Read(read) = &routed.request else { return false };
        read.data().is_some_and(|probe| self.begin_probe(group, routed.caller, probe))
    }

    fn begin_probe(&mut self, group: GroupId, caller: Caller, probe: &WriteProbe) -> bool {
        // A full store refuses a write before it could find that nothing changes.
        let may_probe = !self.maxmemory.is_full() && self.context.replicas.leads(group);
        let mut is_plain = probe.write().is_some_and(|write| !scripts::needs_leader(write));
        if let Some((write, configuration)) = probe.write().zip(self.context.gossip.configuration())
        {
            write.each_key(&mut |key| {
                let slot = Slot::of(key);
                is_plain &= slot == probe.slot || configuration.owner(slot) == Some(group);
            });
        }
        if may_probe && is_plain {
            return false;
        }
        let has_room = self.write_probes.len() < self.config.waiting_max;
        let leader = self.with_group_clean(group, |group, node| {
            (group.term(), group.estimate_timestamp(node), group.is_served() && group.may_execute())
        });
        match (leader, probe.to_proposal().filter(|_| may_probe && has_room)) {
            (Some((term, log_time, true)), Some(proposal)) => {
                let batch = FIRST_BATCH + self.internal.next_number();
                self.write_probes.insert(batch, PendingProbe { caller, validation: None });
                let (time_class, left, writes) = (TimeClass::Quick, SCRIPT_TIMEOUT, vec![proposal]);
                self.context.effects.push(Effect::Speculate {
                    group,
                    batch,
                    term,
                    log_time,
                    time_class,
                    left,
                    writes,
                });
            }
            _ => self.answer(caller, Response::Reply(WriteProbe::DECLINED)),
        }
        true
    }

    pub(super) fn is_probe(batch: u64) -> bool {
        batch >= FIRST_BATCH
    }

    /// Starts to validate an executed probe, unless it has effects.
    pub(super) fn on_probe_executed(
        &mut self,
        group: GroupId,
        batch: u64,
        execution: Execution,
        trace: ScriptTrace,
    ) {
        let Some(probe) = self.write_probes.get_mut(&batch) else { return };
        let Some((reply, reads)) = execution.plan.and_then(|plan| plan.without_effects(group))
        else {
            return self.decline_probe(batch);
        };
        let repeated = if reads.len() > 1 { reads.clone() } else { BTreeMap::new() };
        let (versions, unanswered) = (BTreeMap::new(), reads.len());
        probe.validation = Some(Validation { reply, trace, repeated, versions, unanswered });
        self.validate(batch, reads);
    }

    fn validate(&mut self, batch: u64, reads: BTreeMap<GroupId, ValidateReads>) {
        for (group, read) in reads {
            let caller = self.internal.register(InternalCaller::Validation(batch, group));
            let (to, request) = (Target::Group(group), RequestBody::Read(Read::from(read)));
            let deadline = self.context.now + VALIDATION_TIMEOUT;
            self.route(Routed { caller, to, request, deadline, attempts: 0 });
        }
    }

    /// Handles a group's validation of a probe.
    pub(super) fn on_validation(&mut self, batch: u64, group: GroupId, answer: Response) {
        let probe = self.write_probes.get_mut(&batch);
        let Some(validation) = probe.and_then(|probe| probe.validation.as_mut()) else { return };
        let Response::Reply(versions @ Reply::Array(_)) = answer else {
            return self.decline_probe(batch);
        };
        if validation.versions.entry(group).or_insert_with(|| versions.clone()) != &versions {
            return self.decline_probe(batch);
        }
        validation.unanswered -= 1;
        if validation.unanswered > 0 {
            return;
        }
        let reads = std::mem::take(&mut validation.repeated);
        if !reads.is_empty() {
            validation.unanswered = reads.len();
            return self.validate(batch, reads);
        }
        if let Some(PendingProbe { caller, validation: Some(Validation { reply, trace, .. }) }) =
            self.write_probes.remove(&batch)
        {
            self.context
                .effects
                .extend((!trace.is_empty()).then(|| Effect::Traced(Box::new(trace))));
            self.answer(caller, Response::Reply(WriteProbe::accepted(reply)));
        }
    }

    pub(super) fn decline_probe(&mut self, batch: u64) {
        if let Some(probe) = self.write_probes.remove(&batch) {
            self.answer(probe.caller, Response::Reply(WriteProbe::DECLINED));
        }
    }
}

// Hints. A lost one only delays the first probe.
impl Core {
    /// Reports the writes that have changed nothing. Must precede their outcomes.
    #[doc(hidden)]
    pub fn writes_had_no_effect(&mut self, group: GroupId, writes: &[(ClientId, Seq)]) {
        for &id in writes {
            let Some(caller) = self.context.replicas.get(group).and_then(|it| it.caller_of(id))
            else {
                continue;
            };
            if !caller.is_internal() {
                self.hint_no_effect(caller, id.0);
            } else if let Some(&InternalCaller::Peer(node, forwarded_id, _)) =
                self.internal.get(caller.ticket)
            {
                self.context
                    .frames
                    .to(node)
                    .notice(group, &Notice::NoEffect { number: forwarded_id.number });
            }
        }
    }

    /// Handles the hint for a request that this node has forwarded.
    pub(super) fn on_forwarded_no_effect(&mut self, number: u64) {
        if let Some(Routed { caller, request: RequestBody::Write(write), .. }) =
            self.forwarder.get(number).map(|request| request.routed())
        {
            self.hint_no_effect(*caller, write.client);
        }
    }

    fn hint_no_effect(&mut self, caller: Caller, client: ClientId) {
        if self.is_own_connection(caller, client) {
            self.answer(caller.no_effect_hint(), Response::Reply(Reply::Nil));
        }
    }

    /// Returns whether a write comes from a Redis connection of this node. Only those write under an
    /// id that names them.
    pub(super) fn is_own_connection(&self, caller: Caller, client: ClientId) -> bool {
        client.incarnation == self.context.nodes.me().incarnation
            && client.connection == caller.connection
            && !caller.is_in_event_loop()
    }
}
