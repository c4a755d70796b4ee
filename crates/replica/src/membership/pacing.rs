//! The timers of automatic moves. They are soft state: a new leader only starts them over.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_shard::balance::{Loads, Skew};
use kontiki_shard::{Observed, Op};
use kontiki_types::{CollectBTree, Epoch, GroupId, Instant, NodeId};

use super::automation::Cause;
use super::planner::{PlacementPlanner, are_same_nodes};
use super::reshape::{Need, ReshapeStep};

/// The time for which a number of groups must be due, so that nodes which start together count once.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The time for which a node must stay overdue. The leader may itself have been cut off or suspended.
const CONFIRM_TIME: Duration = Duration::from_secs(2);

/// The time after which a new group that lacks replicas is removed. It may have lost its only one.
const FORMING_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause after a round of migrations of which none has committed.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Skew counts as lasting if this many consecutive samples show it.
const SKEW_SAMPLES: u32 = 7;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// The controller's state, from a linearizable read.
pub(crate) struct ControllerState<'a> {
    pub(crate) is_migrating: bool,
    pub(crate) observed: &'a BTreeMap<GroupId, Observed>,
}

/// The result of a pass.
#[derive(Debug)]
pub(crate) enum Paced {
    /// Nothing is due before this time, unless the cluster changes.
    Idle(Instant),
    Waiting,
    /// The next step needs the [`ControllerState`].
    ReadController,
    Step(ReshapeStep),
}

/// The timers of the metadata group's leader.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    overdue_since: BTreeMap<NodeId, Instant>,
    forming_since: BTreeMap<GroupId, Instant>,
    due_since: Option<(Need, Instant)>,
    last_round: Option<(Epoch, Instant)>,
    /// The skew of all samples so far, and their number.
    skew: Option<(Skew, u32)>,
    sample_at: Instant,
}

impl Pacing {
    /// Returns those of the overdue nodes that earlier passes have found so too.
    pub(crate) fn confirm_overdue(&mut self, nodes: Vec<NodeId>, now: Instant) -> BTreeSet<NodeId> {
        lasting(&mut self.overdue_since, nodes, CONFIRM_TIME, now).collect_btree()
    }

    /// Returns the next step under `auto`. Requires that the roster has no other change pending.
    pub(crate) fn next(
        &mut self,
        planner: &PlacementPlanner,
        controller: Option<ControllerState<'_>>,
        loads: impl FnOnce() -> Loads,
        now: Instant,
    ) -> Paced {
        let groups: Vec<GroupId> =
            lasting(&mut self.forming_since, planner.forming_groups(), FORMING_TIMEOUT, now)
                .collect();
        if !groups.is_empty() {
            return Paced::Step(ReshapeStep::Decide(Op::Leave { groups }));
        }
        let Some(need) = planner.need() else {
            self.due_since = None;
            return self.sample_skew(planner, loads, now);
        };
        self.skew = None;
        if planner.blocker(need).is_some() {
            self.due_since = None;
            return Paced::Waiting;
        }
        let since = self.due_since.filter(|(due, _)| *due == need).map_or(now, |(_, since)| since);
        self.due_since = Some((need, since));
        if matches!(need, Need::Controller | Need::Groups(_)) && now < since + SETTLE_TIME {
            return Paced::Idle(since + SETTLE_TIME);
        }
        if let Some(configuration) = &planner.configuration {
            let Some(ControllerState { is_migrating, .. }) = controller else {
                return Paced::ReadController;
            };
            let has_failed = self.last_round.is_some_and(|(epoch, at)| {
                epoch == configuration.epoch() && now < at + RETRY_DELAY
            });
            if is_migrating || has_failed {
                return Paced::Waiting;
            }
        }
        // Gossip may show voters that are not committed yet.
        let is_replicated = |id| {
            let observed = controller.as_ref().and_then(|it| it.observed.get(&id));
            observed
                .zip(planner.desired(id))
                .is_some_and(|(it, nodes)| are_same_nodes(&it.nodes, &nodes))
        };
        let Some(step) = planner.step(need, &loads(), &is_replicated) else {
            return Paced::Waiting;
        };
        if let ReshapeStep::Decide(Op::Plan { at: Some(epoch), .. }) = step {
            self.last_round = Some((epoch, now));
        }
        Paced::Step(step)
    }

    fn sample_skew(
        &mut self,
        planner: &PlacementPlanner,
        loads: impl FnOnce() -> Loads,
        now: Instant,
    ) -> Paced {
        if !planner.roster.has_auto_groups() || planner.wanted_groups() == 1 {
            return Paced::Idle(Instant::MAX);
        } else if now < self.sample_at {
            return Paced::Idle(self.sample_at);
        }
        self.sample_at = now + SAMPLE_INTERVAL;
        let sample = Skew::of(&loads());
        let (skew, samples) = self.skew.get_or_insert_with(|| (sample.clone(), 0));
        skew.intersect(&sample);
        *samples += 1;
        let lasting = self
            .skew
            .take_if(|(_, samples)| *samples >= SKEW_SAMPLES)
            .filter(|_| planner.blocker(Need::Plan(Cause::Skew)).is_none());
        lasting
            .and_then(|(skew, _)| planner.step_for_skew(&skew))
            .map_or(Paced::Idle(self.sample_at), Paced::Step)
    }
}

/// Updates the times since which `items` have been in a set. Returns those that have for `time`.
fn lasting<T: Ord + Copy>(
    since: &mut BTreeMap<T, Instant>,
    items: Vec<T>,
    time: Duration,
    now: Instant,
) -> impl Iterator<Item = T> {
    *since = items
        .into_iter()
        .map(|item| (item, since.get(&item).copied().unwrap_or(now)))
        .collect_btree();
    since.iter().filter(move |(_, since)| **since + time <= now).map(|(item, _)| *item)
}
