//! The task that runs the [`Migrator`]: its requests go to the core, and its reads to the apply stage.

use std::collections::VecDeque;

use kontiki_replica::{Migrator, MigratorLimits, MigratorOutput, Report};
use kontiki_routing::{NodeInfo, Target};
use kontiki_types::{ClientId, Instant};
use tracing::warn;

use crate::context::{Context, Requester};
use crate::output::Notice;
use crate::stage_request::StageRequest;

/// The migrator's connection number in its client id.
const SESSION: u64 = u64::MAX;

pub(crate) struct Migrations {
    migrator: Migrator,
    /// Whether migrations stop at each stage, for tests that kill nodes there.
    has_failpoints: bool,
    /// The report of the stage at which they have stopped, and the outputs behind it.
    suspended_at: Option<Report>,
    outputs: VecDeque<MigratorOutput>,
}

impl Migrations {
    pub(crate) fn new(
        me: &NodeInfo,
        (limits, chunk_bytes): (MigratorLimits, usize),
        has_failpoints: bool,
    ) -> Self {
        let client = ClientId { incarnation: me.incarnation, boot: me.boot, connection: SESSION };
        let mut migrator = Migrator::new(client, limits);
        migrator.set_chunk_bytes(chunk_bytes);
        Self { migrator, has_failpoints, suspended_at: None, outputs: VecDeque::new() }
    }

    /// Returns the migrator, with its clocks set.
    pub(crate) fn migrator(&mut self, context: &Context) -> &mut Migrator {
        self.migrator.set_time(context.now, context.log_time());
        &mut self.migrator
    }

    pub(crate) fn poll(&mut self, context: &mut Context) -> Instant {
        if self.suspended_at.is_none() && self.outputs.is_empty() {
            self.outputs = self.migrator(context).poll().into();
        }
        while self.suspended_at.is_none() {
            let Some(output) = self.outputs.pop_front() else {
                return self.migrator.next_deadline().max(Instant(context.now.0 + 1));
            };
            self.dispatch(context, output);
        }
        Instant::MAX
    }

    pub(crate) fn resume(&mut self, context: &mut Context) {
        context.output.notices.extend(self.suspended_at.take().map(Notice::Migration));
    }

    fn dispatch(&mut self, context: &mut Context, output: MigratorOutput) {
        match output {
            MigratorOutput::Request { ticket, to, body } => {
                context.request((Requester::Migration, ticket), Target::Group(to), body);
            }
            MigratorOutput::Inspect { ticket, group, mut look } => {
                look.set_clock(context.core.next_timestamp(group));
                if let Some(node) = context.core.node_without_space(look.target())
                    && look.cancel()
                {
                    warn!(%node, "cancelling a slot migration, because its target is low on disk space");
                }
                context.submit(StageRequest::Inspect { group, ticket, look });
            }
            MigratorOutput::Throttle { group, slots, key_bytes_min } => {
                context.core.throttle(group, slots, key_bytes_min);
            }
            MigratorOutput::Stalled(stalled) => context.core.set_stalled_migrations(stalled),
            MigratorOutput::PauseIo => context.core.pause_background_io(),
            MigratorOutput::Report(report @ Report::Stage { side, stage, .. })
                if self.has_failpoints =>
            {
                self.suspended_at = Some(report);
                context.notify(Notice::Failpoint(side, stage));
            }
            MigratorOutput::Report(report) => context.notify(Notice::Migration(report)),
        }
    }
}
