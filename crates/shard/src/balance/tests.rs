use kontiki_types::{ClientId, Index, LogTime, Seq};
use proptest::prelude::*;

use super::*;
use crate::{Command, Controller, MoveAnswer, Op, Reply, Session, Side};

/// A controller whose migrations complete instantly.
struct Cluster {
    controller: Controller,
    requests: u64,
}

impl Cluster {
    fn new() -> Self {
        Self { controller: Controller::new(), requests: 0 }
    }

    fn apply(&mut self, op: Op) -> Reply {
        self.requests += 1;
        let (client, seq) = (ClientId::default(), Seq(self.requests));
        let session = op.needs_session().then_some(Session { client, seq, deadline: LogTime(0) });
        let command = Command { stamp: LogTime(0), session, op };
        self.controller.apply(Index(self.requests), &command)
    }

    fn plan(&self, loads: &Loads) -> Vec<(SlotSet, GroupId)> {
        plan(self.controller.configuration(), self.controller.moves(), loads)
    }

    fn counts(&self) -> BTreeMap<GroupId, usize> {
        let configuration = self.controller.configuration();
        let groups = configuration.groups();
        groups.map(|(id, _)| (id, configuration.slots_of(Some(id)).len())).collect()
    }

    fn execute(&mut self, parts: Vec<(SlotSet, GroupId)>) {
        if parts.is_empty() {
            return;
        }
        let count = parts.len() as u64;
        let at = Some(self.controller.configuration().epoch());
        let reply = self.apply(Op::Plan { at, parts });
        let Reply::Planned { first, .. } = reply else { panic!("{reply:?}") };
        for id in (first.0..first.0 + count).map(crate::MoveId) {
            let MoveAnswer::UnderWay(migration) = self.controller.move_status(id) else { panic!() };
            if migration.phase == Phase::Planned {
                self.apply(Op::Commit { tag: migration.tag });
            }
            self.apply(Op::Closed { tag: migration.tag, side: Side::Source });
            self.apply(Op::Closed { tag: migration.tag, side: Side::Target });
        }
    }
}

fn group(number: u32) -> (GroupId, Vec<kontiki_types::NodeId>) {
    (GroupId(number), Vec::new())
}

/// Checks the properties that every plan must have.
fn check(cluster: &Cluster, parts: &[(SlotSet, GroupId)]) {
    let configuration = cluster.controller.configuration();
    let staying = configuration.groups().filter(|(_, group)| !group.is_leaving);
    let mut counts: Vec<usize> =
        staying.map(|(id, _)| configuration.slots_of(Some(id)).len()).collect();
    counts.sort_unstable_by(|a, b| b.cmp(a));
    let (share, remainder) = (usize::from(SLOTS) / counts.len(), usize::from(SLOTS) % counts.len());
    // The minimum to migrate: slots above each group's quota, plus slots not owned by a remaining
    // group.
    let surplus = counts.iter().enumerate();
    let surplus: usize = surplus
        .map(|(index, count)| count.saturating_sub(share + usize::from(index < remainder)))
        .sum();
    let unowned = usize::from(SLOTS) - counts.iter().sum::<usize>();
    let moved: usize = parts.iter().map(|(slots, _)| slots.len()).sum();
    assert_eq!(moved, surplus + unowned, "the plan is not minimal");
    for (index, (slots, _)) in parts.iter().enumerate() {
        let others = &parts[index + 1..];
        assert!(others.iter().all(|(other, _)| other.first_common(slots).is_none()));
    }
}

#[test]
fn rebalances_on_join_and_leave() {
    let mut cluster = Cluster::new();
    cluster.apply(Op::Join { groups: vec![group(1), group(2)] });
    let parts = cluster.plan(&Loads::new());
    assert_eq!(parts.iter().map(|(slots, _)| slots.len()).collect::<Vec<_>>(), [8192, 8192]);
    assert!(parts.iter().all(|(slots, _)| slots.ranges().len() == 1));
    cluster.execute(parts);
    cluster.apply(Op::Join { groups: vec![group(3)] });
    let parts = cluster.plan(&Loads::new());
    assert!(parts.iter().all(|(_, to)| *to == GroupId(3)));
    check(&cluster, &parts);
    cluster.execute(parts);
    assert_eq!(cluster.counts().into_values().collect::<Vec<_>>(), [5462, 5461, 5461]);
    cluster.apply(Op::Leave { groups: vec![GroupId(1)] });
    let parts = cluster.plan(&Loads::new());
    check(&cluster, &parts);
    cluster.execute(parts);
    assert_eq!(cluster.counts().into_values().collect::<Vec<_>>(), [8192, 8192]);
    assert!(cluster.plan(&Loads::new()).is_empty());
}

#[test]
fn handles_thousands_of_groups() {
    let mut cluster = Cluster::new();
    cluster.apply(Op::Join { groups: (1..=4000).map(group).collect() });
    let parts = cluster.plan(&Loads::new());
    let counts: Vec<usize> = parts.iter().map(|(slots, _)| slots.len()).collect();
    assert_eq!(counts.iter().sum::<usize>(), usize::from(SLOTS));
    assert!(counts.iter().all(|count| (4..=5).contains(count)));
}

#[test]
fn active_migrations_count_at_target() {
    let mut cluster = Cluster::new();
    cluster.apply(Op::Join { groups: vec![group(1), group(2)] });
    cluster.execute(cluster.plan(&Loads::new()));
    cluster.apply(Op::Join { groups: vec![group(3)] });
    let parts = cluster.plan(&Loads::new());
    cluster.apply(Op::Plan { at: None, parts });
    assert!(cluster.plan(&Loads::new()).is_empty());
    assert_eq!(runnable_moves(cluster.controller.moves()).len(), 2);
}

#[test]
fn selects_slots_by_load() {
    let mut cluster = Cluster::new();
    cluster.apply(Op::Join { groups: vec![group(1)] });
    cluster.execute(cluster.plan(&Loads::new()));
    cluster.apply(Op::Join { groups: vec![group(2)] });
    // All load is in the first 100 slots.
    let hot = (0..100).filter_map(Slot::new);
    let loads: Loads = hot.map(|slot| (slot, SlotLoad { bytes: 0, work: 10 })).collect();
    let parts = cluster.plan(&loads);
    let [(slots, GroupId(2))] = &parts[..] else { panic!("{parts:?}") };
    let moved: u64 = slots.iter().filter_map(|slot| loads.get(&slot)).map(|load| load.work).sum();
    assert_eq!((slots.len(), slots.ranges().len(), moved), (8192, 1, 500));
}

#[test]
fn batches_respect_limits() {
    let slots = SlotSet::all();
    let parts = [(slots.clone(), GroupId(2))];
    let even = split_into_batches(&parts, &Loads::new(), BatchLimits::default());
    assert_eq!(even.len(), 64);
    let loads: Loads =
        slots.iter().map(|slot| (slot, SlotLoad { bytes: 30 << 20, work: 0 })).collect();
    let large = split_into_batches(&parts, &loads, BatchLimits::default());
    assert!(large.iter().all(|(slots, _)| slots.len() == 2));
    let small = BatchLimits { bytes_max: 1, ..BatchLimits::default() };
    assert!(split_into_batches(&parts, &loads, small).iter().all(|(slots, _)| slots.len() == 1));
    let rejoined: SlotSet = large.iter().flat_map(|(slots, _)| slots.iter()).collect();
    assert_eq!(rejoined, slots);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// For any joins, leaves and loads, the plan is minimal, the result is balanced, and replanning
    /// yields nothing.
    #[test]
    fn plans_are_balanced_minimal_and_stable(
        changes in prop::collection::vec((0..3u8, 1..9u32), 1..12),
        work in prop::collection::btree_map(0..SLOTS, 0..1000u64, 0..50),
    ) {
        let loads: Loads = work
            .iter()
            .filter_map(|(slot, work)| Slot::new(*slot).map(|slot| (slot, *work)))
            .map(|(slot, work)| (slot, SlotLoad { bytes: work, work }))
            .collect();
        let mut cluster = Cluster::new();
        for (action, id) in changes {
            match action {
                0 => cluster.apply(Op::Leave { groups: vec![GroupId(id)] }),
                _ => cluster.apply(Op::Join { groups: vec![group(id)] }),
            };
            if cluster.controller.configuration().groups().len() == 0 {
                continue;
            }
            let parts = cluster.plan(&loads);
            prop_assert_eq!(&parts, &cluster.plan(&loads));
            check(&cluster, &parts);
            let cut = split_into_batches(&parts, &loads, BatchLimits::default());
            prop_assert!(cut.iter().all(|(slots, _)| slots.len() <= 256));
            cluster.execute(cut);
            let counts = cluster.counts();
            let (min, max) = (counts.values().min().unwrap(), counts.values().max().unwrap());
            prop_assert!(max - min <= 1, "{counts:?}");
            prop_assert!(cluster.plan(&loads).is_empty());
        }
    }
}
