//! The routing of inputs to the core and the tasks.

use kontiki_apply::scheduler::Work;
use kontiki_apply::{Event, StageError, StageErrorKind, Task};
use kontiki_net::PeerEvent;
use kontiki_replica::ownership::CONTROLLER;
use kontiki_routing::{Caller, Request};
use kontiki_shard::GroupRef;
use tracing::warn;

use super::Driver;
use crate::context::Requester;
use crate::input::{Call, Input};
use crate::output::{Exit, Notice};

impl Driver {
    /// Handles an input.
    ///
    /// # Errors
    /// The node must stop.
    pub fn handle(&mut self, input: Input) -> Result<(), Exit> {
        let context = &mut self.context;
        let core = &mut context.core;
        match input {
            Input::Requests { connection, requests } => {
                core.set_tracking(!self.clients.tracking().is_off());
                for Request { ticket, to, body } in requests {
                    core.request(to, Caller { connection, ticket }, body);
                }
            }
            Input::Retries { connection, retries } => {
                for Request { ticket, to, body } in retries {
                    core.retry(to, Caller { connection, ticket }, body);
                }
            }
            Input::DeferredReads(reads) => core.resubmit_reads(reads),
            Input::Ask { to, caller, body } => core.request(to, caller, body),
            Input::Publish(message, skipped) => {
                self.sequenced_publishes += u64::from(!message.is_control());
                core.publish(&message, &skipped);
            }
            Input::PollView => self.poll_view_at = context.now,
            Input::Frame { from, frame } => {
                if let Err(error) = core.receive(from, frame) {
                    context.notify(Notice::MalformedFrame(from, error));
                }
            }
            Input::Event(event) => return self.on_event(event),
            Input::KeysChanged { group, range, txn, keys } => {
                core.keys_changed(group, range, txn, keys);
            }
            Input::NoEffect(group, writes) => core.writes_had_no_effect(group, &writes),
            Input::Executed { group, id, execution, trace } => {
                core.batch_executed(group, id, *execution, trace);
            }
            other => return self.handle_control(other),
        }
        Ok(())
    }

    /// Handles an input that is off the path of requests.
    #[cold]
    fn handle_control(&mut self, input: Input) -> Result<(), Exit> {
        self.wake_tasks();
        let context = &mut self.context;
        let core = &mut context.core;
        match input {
            Input::Call(ticket, call) => self.start_call(ticket, call),
            Input::Peer(event) => self.on_peer_event(event),
            Input::PeerHello(info) => core.introduced(info),
            Input::Metadata(view) => {
                // The host may have taken this copy before the driver's last change.
                let own = std::mem::replace(&mut context.metadata, *view).own;
                context.metadata.set_sentinel(own.master, own.unreachable_master);
                core.set_gossiped_replicas(context.metadata.gossiped_replicas());
                self.update_cluster_settings();
            }
            Input::Exchanged { ticket, profile } => {
                if let Some(profile) = &profile {
                    context.metadata.merge(profile);
                }
                self.anti_entropy.on_exchanged(ticket, profile.is_some(), context.now);
                self.failover.on_exchanged(context, ticket, profile.as_deref());
            }
            Input::BuildSnapshot { group } => self.state_recovery.build_snapshot(context, group),
            Input::StateFetched(lost, result) => {
                self.state_recovery.on_fetched(context, *lost, result);
            }
            Input::Inspected { ticket, result } => {
                self.migrations.migrator(context).inspected(ticket, result.map(|it| *it));
            }
            Input::ViewTaken { ticket, view } => self.views.on_taken(context, ticket, view),
            Input::Claimed { group: id, generation: joined, is_durable } => {
                self.lifecycle.on_claimed(context, GroupRef { id, joined }, is_durable);
            }
            Input::ReplicaDrained { group, member } => {
                context.submit(Work::Task(Task::Remove { group, member }))
            }
            Input::SlotSizes(group, sizes) => core.record_slot_sizes(group, sizes),
            Input::KeyCounts(counts) => core.share_key_counts(&counts),
            Input::FreeDiskBytes(bytes) => core.set_free_disk_bytes(self.budget.offered(bytes)),
            Input::SnapshotsRemain => self.has_snapshots = true,
            Input::LimitWriteRate { group, bytes_per_second, excess_bytes } => {
                core.limit_write_rate(group, bytes_per_second, excess_bytes);
            }
            Input::PersistFailed(reason) => {
                core.persist_failed();
                return Err(Exit::Failed(reason));
            }
            Input::StageFailed(StageError { group, reason, kind }) => {
                return Err(match kind {
                    StageErrorKind::Failure => {
                        Exit::Failed(format!("group {group} cannot apply: {reason}"))
                    }
                    StageErrorKind::Damage => Exit::Damaged(group, reason),
                    StageErrorKind::Difference => Exit::Diverged(group, reason),
                });
            }
            Input::Automation(settings) => core.set_automation(settings),
            Input::SettingFiles(files) => core.set_setting_files(files),
            Input::SetGossipedSettings(values) => core.set_gossiped_settings(&values),
            Input::ChangeRoster(node, change) => core.change_roster(node, change),
            Input::EnableSharding => self.lifecycle.enable_sharding(context.now),
            Input::Bootstrap { group, member, initial_state } => {
                context.bootstrap(group, member, initial_state);
            }
            Input::Remove { group, member } => core.remove(group, member),
            Input::ResumeMigrations => self.migrations.resume(context),
            Input::Shutdown => self.shutdown.start(context),
            Input::Drained => self.shutdown.is_drained = true,
            Input::Stop => {
                let (sequenced, counts) = (self.sequenced_publishes, core.messages_sent());
                return Err(Exit::Stopped { sequenced, counts });
            }
            Input::Requests { .. }
            | Input::Retries { .. }
            | Input::DeferredReads(_)
            | Input::Ask { .. }
            | Input::Publish(..)
            | Input::PollView
            | Input::Frame { .. }
            | Input::Event(_)
            | Input::KeysChanged { .. }
            | Input::NoEffect(..)
            | Input::Executed { .. } => return self.handle(input),
        }
        Ok(())
    }

    fn start_call(&mut self, ticket: u64, call: Call) {
        let context = &mut self.context;
        match call {
            Call::Change(group, kind) => {
                context.core.change(group, Caller { connection: 0, ticket }, kind);
            }
            Call::AcquireBarrier => self.barriers.acquire(context, ticket),
            Call::ReleaseBarrier(barrier) => self.barriers.release(context, ticket, &barrier),
            Call::TakeView(group, groups) => self.views.start(context, ticket, group, groups),
        }
    }

    fn on_event(&mut self, mut event: Event) -> Result<(), Exit> {
        match &mut event {
            Event::Answered(answers) => {
                for (caller, answer) in answers.extract_if(.., |it| it.0.driver_task().is_some()) {
                    if let Some(task) = Requester::of(caller) {
                        self.on_task_answer(task, caller.ticket, answer);
                    }
                }
            }
            Event::OwnershipChanged { group: CONTROLLER, .. } => self.on_controller_changed(),
            Event::Opened(opened) => {
                self.has_snapshots = true;
                self.clients.add_replica(opened.group)
            }
            Event::SnapshotBuilt { .. } | Event::ChunkWritten { .. } => self.has_snapshots = true,
            Event::Closed { group, .. } => {
                let migrator = self.migrations.migrator(&self.context);
                migrator.role(*group, None);
                if *group == CONTROLLER {
                    migrator.set_has_controller_replica(false);
                }
                self.wake_tasks();
            }
            _ => {}
        }
        let delivered = event.deliver(&mut self.context.core);
        delivered.map_err(|error| Exit::Failed(format!("cannot open a new replica: {error}")))
    }

    fn on_peer_event(&mut self, event: PeerEvent) {
        let context = &mut self.context;
        let (peer, is_connected) = match event {
            PeerEvent::Connected(peer) => (peer, true),
            PeerEvent::Disconnected(peer, _) | PeerEvent::RefusedBy(peer, _) => (peer, false),
            PeerEvent::RemovedBy(peer, reason) => {
                if context.core.rejected_as_removed() {
                    warn!(%peer, reason, "this node was removed from the cluster");
                    context.notify(Notice::Removed);
                }
                return;
            }
            PeerEvent::Accepted(_) | PeerEvent::Refused(..) | PeerEvent::Foreign(_) => return,
        };
        // No client should wait for a dead node.
        let mut view = self.clients.view();
        view.set_peers(&context.core.view_peers());
        view.set_connected(peer, is_connected);
        self.poll_view_at = context.now;
        if !is_connected {
            self.failover.on_disconnected(peer, context.now);
        }
    }
}
