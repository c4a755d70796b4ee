//! The translation of the core's effects into the driver's output.

use kontiki_apply::scheduler::Work;
use kontiki_apply::{LogRequest, Task};
use kontiki_raft::Role;
use kontiki_replica::Effect;
use kontiki_replica::membership::MembershipEvent;
use kontiki_replica::ownership::{CONTROLLER, InitialOwnership};
use kontiki_routing::FIRST_GROUP;
use tracing::{error, info, warn};

use super::{Driver, Host, ITERATION_INTERVAL_MAX};
use crate::clients::ClientAction;
use crate::context::{Context, Requester};
use crate::output::{Completion, Exit, Notice, Output, ScriptBatch};
use crate::stage_request::StageRequest;

impl Driver {
    #[inline]
    pub(super) fn dispatch(&mut self, effect: Effect) -> Result<(), Exit> {
        let Context { now, output, .. } = &mut self.context;
        let Output { frames, notices, clients, scripts, log, work, answers } = output;
        let act = &mut |action| clients.push(action);
        let mut run = |task| work.push(Work::Task(task));
        match effect {
            Effect::Send { to, frame } => frames.push((to, frame)),
            Effect::Persist { group, batch } => log.push(LogRequest::Write(group, batch)),
            Effect::ReadEntries { group, to, from, max } => {
                log.push(LogRequest::Read { group, to, from, max });
            }
            Effect::Apply { group, entries } => work.push(Work::Apply { group, entries }),
            Effect::Prefetch { group, reads } => work.push(Work::Prefetch { group, reads }),
            Effect::Query { group, log_time, reads } => {
                work.push(Work::Query { group, log_time, reads });
            }
            Effect::Speculate {
                group,
                batch,
                term,
                log_time,
                time_class,
                left: time_left,
                writes,
            } => {
                let is_full = self.is_store_full;
                scripts.push(ScriptBatch {
                    group,
                    batch,
                    term,
                    log_time,
                    time_class,
                    time_left,
                    is_full,
                    writes,
                });
            }
            Effect::Answer { caller, answer } => match Requester::of(caller) {
                None => {
                    debug_assert!(!caller.is_internal(), "the core has emitted its own answer");
                    answers.push((caller, answer));
                }
                Some(task) => self.on_task_answer(task, caller.ticket, answer),
            },
            Effect::ResolveLeftovers { group, leftovers } => {
                self.leftovers.resolve(&mut self.context, group, leftovers);
                // The requests leave at the next flush.
                self.wake_tasks();
            }
            Effect::ReadKeyspace { caller, query } => {
                self.keyspace_reads.push(caller, query);
                self.wake_tasks();
            }
            Effect::Changed { caller, result } => {
                notices.push(Notice::Completed(caller.ticket, Completion::Changed(result)));
            }
            Effect::Role { group, role, term, leader } => {
                notices.push(Notice::Role { group, role, term, leader });
                let led_term = (role == Role::Leader).then_some(term);
                self.migrations.migrator(&self.context).role(group, led_term);
                self.wake_tasks();
            }
            Effect::Election { group, event } => notices.push(Notice::Election(group, event)),
            Effect::Membership(event) => return self.on_membership_event(event),

            // Snapshots and replicas.
            Effect::BuildSnapshot { group } => run(Task::BuildSnapshot { group }),
            Effect::ReadChunk { group, to, meta, offset, max } => {
                let bytes = meta.bytes.saturating_sub(offset).min(max as u64);
                let read = Task::ReadChunk { group, to, meta, offset, max };
                match self.throttle.submit(*now, bytes, read) {
                    Some(read) => run(read),
                    None => self.wake_tasks(),
                }
            }
            Effect::WriteChunk { group, meta, offset, data } => {
                run(Task::WriteChunk { group, meta, offset, data });
            }
            Effect::InstallSnapshot { group, meta } => run(Task::InstallSnapshot { group, meta }),
            Effect::Create { group, member } => {
                info!(%group, %member, "creating replica");
                run(Task::Create { group, member });
            }
            Effect::Removed { group, member } => {
                info!(%group, %member, "replica removed from its group");
                self.clients.remove_replica(group, act);
                // The log reports the deletion, which must not overtake the last entries' events.
                work.push(StageRequest::Drain { group, member }.into());
            }
            Effect::RaiseDirectory(version) => run(Task::RaiseDirectory(version)),
            Effect::Faulted { group } => {
                return Err(Exit::Failed(format!("group {group}: the log has failed")));
            }
            Effect::PauseIo => notices.push(Notice::PauseIo),

            // Pub/sub and client-side caches.
            Effect::Publish(message) if message.is_control() => {
                notices.push(Notice::ControlMessage(message));
            }
            Effect::Publish(message) => drop(self.clients.deliver(&message, act)),
            Effect::MessagesLost => {
                self.clients.close_subscribers(act);
                notices.push(Notice::MessagesLost);
            }
            Effect::NotificationsLost => self.clients.close_notification_subscribers(act),
            Effect::MessagesReleased(bytes) => self.clients.release_messages(bytes, act),
            Effect::Feed(output) => self.clients.on_feed_output(output, act),
            Effect::ViewPacket { from, packet } => self.view_packets.push((from, packet)),
            Effect::EntriesSkipped => self.clients.invalidate_all(act),
            Effect::Traced(trace) => notices.push(Notice::ScriptTrace(trace)),

            // The cluster record.
            Effect::Record(record) => {
                self.clients.adopt_record(&record, act);
                self.wake_tasks();
            }
            Effect::RecordReported => self.wake_tasks(),
            Effect::SpreadRecord { caller } => {
                self.record_changes.spread(&mut self.context, Some(caller));
                self.wake_tasks();
            }
            Effect::Settings(settings) => {
                notices.push(Notice::Settings(settings));
                self.clients.set_events(settings.events);
                if std::mem::replace(&mut self.limit, settings.limit) != settings.limit {
                    run(Task::Limit(settings.limit));
                }
                self.update_cluster_settings();
            }
            Effect::GossipedEvents(setting) => notices.push(Notice::Events(setting)),

            // `maxmemory`.
            Effect::Full(is_full) => self.is_store_full = is_full,
            Effect::Quota { group, bytes } => run(Task::Quota { group, bytes }),
            Effect::ChooseVictims { group } => run(Task::ChooseVictims { group }),

            // Peers.
            Effect::Info(peer) => notices.push(Notice::PeerUpdated(Box::new(peer))),
            Effect::ForgetPeer(peer) => notices.push(Notice::PeerForgotten(peer)),
            Effect::NodeRemoved => notices.push(Notice::Removed),
            Effect::Mismatch { group, from, to } => {
                warn!(%group, %from, %to, "a peer addressed a different member on this node: \
                    the data directory was replaced or the replica was removed");
            }
        }
        Ok(())
    }

    #[cold]
    fn on_membership_event(&mut self, event: MembershipEvent) -> Result<(), Exit> {
        let context = &mut self.context;
        match event {
            MembershipEvent::Stale(proof) => {
                error!(proof, "the data directory is a stale copy; it neither votes nor serves");
                return Err(Exit::Stale(proof));
            }
            MembershipEvent::BootstrapController(member, voters) => {
                info!(%member, "bootstrapping the controller");
                let (group, nodes) = (CONTROLLER, voters.iter().map(|it| it.node).collect());
                let beginning = InitialOwnership::AdoptingController { group: FIRST_GROUP, nodes };
                context.submit(StageRequest::InitialVoters { group, voters });
                context.submit(Work::Task(Task::Begin { group, member, beginning }));
            }
            event => context.notify(Notice::Membership(event)),
        }
        Ok(())
    }

    /// Steps the cluster view if it has packets or is due, and dispatches its output. Returns whether
    /// it may have given the core messages to send.
    pub(super) fn poll_view(&mut self, host: &dyn Host) -> bool {
        let Context { core, now, output, .. } = &mut self.context;
        let packets = std::mem::take(&mut self.view_packets);
        if packets.is_empty() && *now < self.poll_view_at && !self.awaits_feeds {
            return false;
        }
        self.poll_view_at = *now + ITERATION_INTERVAL_MAX / 2;
        let mut view = self.clients.view();
        view.set_peers(&core.view_peers());
        for (from, packet) in &packets {
            view.receive(*from, packet, host.registry(), *now);
        }
        view.finish_pauses(host.registry());
        // With the view locked, no subscription is confirmed between the check and the result.
        let has_subscribers = self.clients.subscriptions().has_subscribers();
        view.set_feeds_ready(core.set_has_subscribers(has_subscribers));
        let mut polled = view.poll(&mut self.clients.subscriptions(), *now);
        let name_bytes = view.peer_name_bytes();
        self.awaits_feeds = view.awaits_feeds();
        drop(view);
        if polled.confirms_early {
            core.subscription_confirmed_early();
        }

        if std::mem::replace(&mut self.peer_name_bytes, name_bytes) != name_bytes {
            output.notices.push(Notice::PeerNameBytes(name_bytes));
        }
        core.set_tracking(!self.clients.tracking().is_off());
        if polled.needs_change_feeds {
            core.subscribe_to_changes();
        }
        for (to, packet) in &polled.packets {
            core.send_view_packet(*to, packet);
        }
        for target in polled.lost_targets {
            polled.invalidations.extend(self.clients.tracking().remove_connection(target));
        }
        if !polled.invalidations.is_empty() {
            output.clients.push(ClientAction::Push(polled.invalidations));
        }
        if !polled.killed.is_empty() {
            output.clients.push(ClientAction::Close(polled.killed));
        }
        if !polled.woken.is_empty() {
            output.clients.push(ClientAction::Wake(polled.woken));
        }
        has_subscribers || polled.needs_change_feeds || !polled.packets.is_empty()
    }
}
