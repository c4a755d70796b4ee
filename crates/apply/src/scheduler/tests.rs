use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_raft::{Entries, Entry, EntryData};
use kontiki_routing::PendingRead;
use kontiki_types::{Index, LogId, LogTime, Term};
use kontiki_values::hash64;

use super::*;
use crate::{StageError, Task};

/// A group, and a position in its work.
type Position = (GroupId, u64);

struct Probe {
    at: Position,
    is_quick: bool,
}

impl DriverRequest for Probe {
    fn group(&self) -> GroupId {
        self.at.0
    }

    fn is_quick(&self) -> bool {
        self.is_quick
    }
}

/// A stage whose results are the positions of its work. Every seventh entry is slow, and a commit
/// takes at most three.
#[derive(Default)]
struct Echo {
    results: Vec<Position>,
    offloaded: BTreeMap<GroupId, u64>,
    running_jobs: Vec<GroupId>,
}

impl Executor<Probe> for Echo {
    fn applies_quickly(&self, group: GroupId, entries: &Entries<Bytes>) -> bool {
        !entries.iter().any(|entry| self.is_slow(group, entry))
    }

    fn is_slow(&self, _: GroupId, entry: &Entry<Bytes>) -> bool {
        entry.id.index.0.is_multiple_of(7)
    }

    fn apply(&mut self, group: GroupId, entries: &[Entries<Bytes>]) -> Result<usize, StageError> {
        assert!(entries.iter().all(|entries| self.applies_quickly(group, entries)));
        let applied: Vec<_> = entries.iter().flat_map(|it| it.iter()).take(3).collect();
        self.results.extend(applied.iter().map(|entry| (group, entry.id.index.0)));
        Ok(applied.len())
    }

    fn offload(&mut self, group: GroupId, entry: &Entries<Bytes>) -> bool {
        assert_eq!(self.offloaded.insert(group, entry.last().unwrap().id.index.0), None);
        self.running_jobs.push(group);
        true
    }

    fn finish_job(&mut self, group: GroupId) -> Result<(), StageError> {
        self.results.push(self.offloaded.remove_entry(&group).unwrap());
        Ok(())
    }

    fn query(
        &mut self,
        _: GroupId,
        _: LogTime,
        _: Vec<PendingRead>,
    ) -> Result<Vec<PendingRead>, StageError> {
        unreachable!()
    }

    fn run_task(&mut self, _: Task) -> Result<(), StageError> {
        unreachable!()
    }

    fn handle(&mut self, probe: Probe) -> Result<(), StageError> {
        self.results.push(probe.at);
        Ok(())
    }
}

fn run(slice: Slice<Probe>, scheduler: &mut Scheduler<Probe, Position>, echo: &mut Echo) {
    let completion = slice.run(echo).unwrap();
    scheduler.complete(completion, &mut echo.results);
}

#[test]
fn inline_results_do_not_overtake_unread_results_of_the_thread() {
    let (mut scheduler, mut echo) = (Scheduler::new(InlineLimits::default()), Echo::default());
    let (first, second) = ((GroupId(1), 1), (GroupId(1), 2));
    assert!(scheduler.submit(vec![Probe { at: first, is_quick: false }.into()]).is_none());
    run(scheduler.next_slice().unwrap(), &mut scheduler, &mut echo);
    let inline = scheduler.submit(vec![Probe { at: second, is_quick: true }.into()]).unwrap();
    run(inline, &mut scheduler, &mut echo);
    let mut results = Vec::new();
    scheduler.take_results(&mut results);
    assert_eq!(results, [first, second]);
}

#[test]
fn work_runs_once_and_in_order_in_random_interleavings() {
    for seed in 0..200 {
        let mut state = seed;
        let mut below = |limit: u64| {
            state = hash64(state, b"next");
            state % limit
        };
        let mut scheduler = Scheduler::new(InlineLimits::from_seed(seed));
        let (mut echo, mut completion, mut submitted) = (Echo::default(), None, [0; 2]);
        for step in 0..1000 {
            match below(8) {
                0 if step < 300 => {
                    let group = GroupId(below(2) as u32);
                    let last = &mut submitted[group.0 as usize];
                    let first = *last + 1;
                    *last += 2 + below(5);
                    let entry = |index| Entry {
                        id: LogId::new(Term(1), Index(index)),
                        data: EntryData::Noop,
                    };
                    let entries = (first..*last).map(entry).collect();
                    let probe = Probe { at: (group, *last), is_quick: below(4) > 0 };
                    match scheduler.submit(vec![Work::Apply { group, entries }, probe.into()]) {
                        Some(slice) if below(4) == 0 => completion = Some(slice.decline()),
                        Some(slice) => completion = Some(slice.run(&mut echo).unwrap()),
                        None => {}
                    }
                }
                1 | 2 => echo.running_jobs.drain(..).for_each(|it| scheduler.job_finished(it)),
                _ => match completion.take() {
                    Some(done) => scheduler.complete(done, &mut echo.results),
                    None => completion = scheduler.next_slice().unwrap().run(&mut echo).ok(),
                },
            }
        }
        let mut results = Vec::new();
        scheduler.take_results(&mut results);
        for (group, last) in (0..).zip(submitted) {
            let positions = results.iter().filter(|at| at.0 == GroupId(group)).map(|at| at.1);
            assert!(positions.eq(1..=last), "seed {seed}: {results:?}");
        }
    }
}

#[test]
fn entry_with_thousands_of_elements_is_not_applied_inline() {
    for (bytes, is_inline) in [(2000, true), (20_000, false)] {
        let mut scheduler = Scheduler::<Probe, Position>::new(InlineLimits::default());
        let data = EntryData::Command(Bytes::from(vec![0; bytes]));
        let entries = [Entry { id: LogId::new(Term(1), Index(1)), data }].into_iter().collect();
        let slice = scheduler.submit(vec![Work::Apply { group: GroupId(1), entries }]);
        assert_eq!(slice.is_some(), is_inline);
    }
}
