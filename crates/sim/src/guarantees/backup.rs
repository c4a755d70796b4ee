//! Backups beside writers. One that reports success shows a state that existed after it began: it holds
//! whole transactions, and no write without those that were acknowledged before that write was sent.
//!
//! Each transaction increments all counters. Another client takes numbered steps, one at a time, each a
//! plain write of one bit. A backup runs the native client's own protocol, as a future that each tick polls.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use kontiki_client::{Error, Reason, ViewSource, open_consistent_views};
use kontiki_driver::views::{PendingView, resolve_group};
use kontiki_driver::{Call, Completion};
use kontiki_net::proto::Resting;
use kontiki_resp::Reply;
use kontiki_types::{Instant, NodeId};

use super::link::{Link, LinkEvent, Turn};
use crate::invariants::{Checked, Violation};
use crate::random::Random;
use crate::store_cluster::StoreCluster;

const COUNTERS: [&str; 4] = ["backup:a", "backup:b", "backup:c", "backup:d"];
/// The bitmaps in which the steps are recorded in turn.
const STEP_KEYS: [&str; 4] = ["step:a", "step:b", "step:c", "step:d"];
const TIMEOUT: Duration = Duration::from_secs(4);
const STALL_MAX: Duration = Duration::from_secs(3);

type Views = Result<(Vec<GroupView>, bool), Error>;

#[derive(Default)]
pub(super) struct BackupClients {
    pub(super) may_stall: bool,
    writer: Link<()>,
    stepper: Link<()>,
    acknowledged: Acknowledged,
    running: Option<RunningBackup>,
    /// Whether a backup has succeeded since the store became quiet.
    has_final_backup: bool,
}

#[derive(Clone, Copy, Default)]
struct Acknowledged {
    /// The highest value that a transaction has returned.
    counter: i64,
    /// The number of completed steps.
    steps: usize,
}

struct RunningBackup {
    future: Pin<Box<dyn Future<Output = Views>>>,
    waiting: Rc<Waiting>,
    /// The acknowledged writes at the start.
    acknowledged: Acknowledged,
}

/// The future's access to the cluster: the condition that it waits for, and the time.
#[derive(Default)]
struct Waiting {
    condition: RefCell<Option<Condition>>,
    now: Cell<Instant>,
}

type Condition = Box<dyn FnMut(&mut StoreCluster) -> bool>;

struct GroupView {
    view: Box<PendingView>,
    epoch: u64,
}

impl BackupClients {
    pub(super) fn tick(&mut self, turn: &mut Turn<'_>) -> Checked {
        for event in self.writer.receive(turn) {
            if let LinkEvent::Reply((), Reply::Array(values)) = event
                && let Some(&Reply::Integer(value)) = values.first()
            {
                self.acknowledged.counter = self.acknowledged.counter.max(value);
            }
        }
        if self.writer.is_idle() && turn.is_due(150) && self.writer.ensure_connected(turn) {
            let [a, b, c, d] = COUNTERS.map(|key| ["INCR", key]);
            self.writer.send(turn, (), &[&["MULTI"], &a, &b, &c, &d, &["EXEC"]]);
        }
        self.step(turn);
        if self.running.is_none() && (turn.is_due(25) || !turn.is_active && !self.has_final_backup)
        {
            let (waiting, may_stall) = (Rc::<Waiting>::default(), self.may_stall && turn.is_active);
            let mut source = SimulatedNodes {
                waiting: Rc::clone(&waiting),
                random: turn.random.fork(),
                may_stall,
            };
            let future = Box::pin(async move { open_consistent_views(&mut source, TIMEOUT).await });
            self.running = Some(RunningBackup { future, waiting, acknowledged: self.acknowledged });
        }
        let Some(backup) = &mut self.running else { return Ok(()) };
        let Poll::Ready(result) = backup.poll(turn.cluster) else { return Ok(()) };
        let acknowledged = backup.acknowledged;
        self.running = None;
        let Ok((views, true)) = result else { return Ok(()) };
        self.has_final_backup = !turn.is_active;
        let rows = read_views(views)?;
        check_counters(&rows, acknowledged.counter)?;
        check_steps(&rows, acknowledged.steps)
    }

    /// Takes the next step while a backup runs. A step that has failed is repeated.
    fn step(&mut self, turn: &mut Turn<'_>) {
        for event in self.stepper.receive(turn) {
            let is_done = matches!(event, LinkEvent::Reply((), Reply::Integer(_)));
            self.acknowledged.steps += usize::from(is_done);
        }
        let is_due = self.running.is_some() && turn.is_active;
        if is_due && self.stepper.is_idle() && self.stepper.ensure_connected(turn) {
            let (step, keys) = (self.acknowledged.steps, STEP_KEYS.len());
            let (key, bit) = (STEP_KEYS[step % keys], (step / keys).to_string());
            self.stepper.send(turn, (), &[&["SETBIT", key, &bit, "1"]]);
        }
    }

    pub(super) fn check_settled(&self) -> Checked {
        let failure =
            || Violation::new("A quiet store can be backed up", "no backup succeeds".to_owned());
        self.has_final_backup.then_some(()).ok_or_else(failure)
    }
}

/// Returns the keys of the counters and the steps, each with its value.
fn read_views(views: Vec<GroupView>) -> Result<Vec<(Bytes, Bytes)>, Violation> {
    let unreadable =
        |error: kontiki_kv::MachineError| Violation::new("A view is readable", error.to_string());
    let mut rows = Vec::new();
    for GroupView { view, .. } in views {
        let keys = (view.open)().map_err(unreadable)?;
        for prefix in ["backup:", "step:"] {
            let mut after = None::<Bytes>;
            loop {
                let page = keys
                    .page(prefix.as_bytes(), (0, u64::MAX), after.as_deref(), u64::MAX, false)
                    .map_err(unreadable)?;
                rows.extend(page.rows.into_iter().map(|row| (row.key, row.value)));
                after = page.last;
                if after.is_none() {
                    break;
                }
            }
        }
    }
    Ok(rows)
}

fn check_steps(rows: &[(Bytes, Bytes)], acknowledged: usize) -> Checked {
    let mut steps = BTreeSet::new();
    for (key, bitmap) in rows {
        let Some(first) = STEP_KEYS.iter().position(|name| key == name) else { continue };
        let bits = (0..8 * bitmap.len()).filter(|bit| bitmap[bit / 8] & 0x80 >> (bit % 8) != 0);
        steps.extend(bits.map(|bit| first + bit * STEP_KEYS.len()));
    }
    let missing = (0..steps.len()).find(|step| !steps.contains(step));
    if let Some((missing, last)) = missing.zip(steps.last()) {
        let message = format!("it has step {last}, but not step {missing}");
        return Err(Violation::new("A backup shows one instant", message));
    }
    if steps.len() < acknowledged {
        let message = format!("it has {} steps, but {acknowledged} preceded it", steps.len());
        return Err(Violation::new("A backup holds every acknowledged write", message));
    }
    Ok(())
}

fn check_counters(rows: &[(Bytes, Bytes)], acknowledged: i64) -> Checked {
    let mut counters: BTreeMap<&Bytes, Vec<i64>> = BTreeMap::new();
    for (key, value) in rows.iter().filter(|(key, _)| key.starts_with(b"backup:")) {
        let value = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
        counters.entry(key).or_default().push(value.unwrap_or(-1));
    }
    let values: Vec<i64> = counters.values().flatten().copied().collect();
    let value = values.first().copied().unwrap_or(0);
    if !values.is_empty() && (values != [value; COUNTERS.len()] || counters.len() != COUNTERS.len())
    {
        return Err(Violation::new(
            "A backup holds whole transactions",
            format!("it has {counters:?}"),
        ));
    }
    if value < acknowledged {
        let message =
            format!("it has {value}, but {acknowledged} was acknowledged before it began");
        return Err(Violation::new("A backup holds every acknowledged write", message));
    }
    Ok(())
}

impl RunningBackup {
    fn poll(&mut self, cluster: &mut StoreCluster) -> Poll<Views> {
        self.waiting.now.set(cluster.now());
        loop {
            if self.waiting.condition.borrow_mut().as_mut().is_some_and(|holds| !holds(cluster)) {
                return Poll::Pending;
            }
            let result = self.future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            if result.is_ready() {
                return result;
            }
        }
    }
}

struct SimulatedNodes {
    waiting: Rc<Waiting>,
    random: Random,
    may_stall: bool,
}

impl SimulatedNodes {
    /// Runs `poll` on the cluster at each tick, until it is ready.
    async fn until<T: 'static>(
        &self,
        mut poll: impl FnMut(&mut StoreCluster) -> Poll<T> + 'static,
    ) -> T {
        let result = Rc::new(Cell::new(Poll::Pending));
        let slot = Rc::clone(&result);
        self.waiting.condition.replace(Some(Box::new(move |cluster| {
            let polled = poll(cluster);
            let is_ready = polled.is_ready();
            slot.set(polled);
            is_ready
        })));
        poll_fn(|_| result.replace(Poll::Pending)).await
    }

    /// Returns the running nodes, starting at a random one.
    async fn nodes(&mut self) -> Vec<NodeId> {
        let mut nodes = self.until(|cluster| Poll::Ready(cluster.running())).await;
        let first = self.random.below(nodes.len() as u64) as usize;
        nodes.rotate_left(first);
        nodes
    }

    async fn call(&self, node: Option<NodeId>, call: Call) -> Option<Completion> {
        let (node, deadline) = (node?, self.waiting.now.get() + TIMEOUT);
        let ticket =
            self.until(move |cluster| Poll::Ready(cluster.start_call(node, call.clone()))).await;
        let poll = move |cluster: &mut StoreCluster| match cluster.poll_call(ticket) {
            Poll::Pending if deadline <= cluster.now() => Poll::Ready(None),
            polled => polled,
        };
        self.until(poll).await
    }

    /// Opens a group's view on the first node that succeeds, and returns all groups with it.
    async fn open(&mut self, group: u32) -> Result<(GroupView, Vec<u32>), Error> {
        for node in self.nodes().await {
            let resolve = move |cluster: &mut StoreCluster| {
                Poll::Ready(
                    cluster.routing_of(node).and_then(|it| resolve_group(it, node, group).ok()),
                )
            };
            let Some((group, groups)) = self.until(resolve).await else { continue };
            if let Some(Completion::View(Ok((view, epoch)))) =
                self.call(Some(node), Call::TakeView(group, groups.clone())).await
            {
                return Ok((GroupView { view, epoch: epoch.0 }, groups));
            }
        }
        Err(unreachable())
    }
}

impl ViewSource for SimulatedNodes {
    type View = GroupView;

    fn epoch(view: &GroupView) -> u64 {
        view.epoch
    }

    fn elapsed(&self) -> Duration {
        self.waiting.now.get().since(Instant(0))
    }

    async fn sleep(&mut self, time: Duration) {
        let end = self.waiting.now.get() + time;
        self.until(
            move |cluster| if end <= cluster.now() { Poll::Ready(()) } else { Poll::Pending },
        )
        .await;
    }

    async fn open_all(&mut self) -> Result<Option<Vec<GroupView>>, Error> {
        let (first, groups) = self.open(0).await?;
        let mut views = vec![first];
        for &group in groups.iter().skip(1) {
            if self.may_stall && self.random.chance(100) {
                let time = self.random.time(Duration::ZERO, STALL_MAX);
                self.sleep(time).await;
            }
            let (view, listed) = self.open(group).await?;
            if (view.epoch, &listed) != (views[0].epoch, &groups) {
                return Ok(None);
            }
            views.push(view);
        }
        Ok(Some(views))
    }

    async fn close(&mut self, _views: Vec<GroupView>) {}

    async fn acquire_barrier(&mut self) -> Result<Resting, Error> {
        let node = self.nodes().await.pop();
        match self.call(node, Call::AcquireBarrier).await {
            Some(Completion::BarrierAcquired(result)) => result.map_err(Error::from_failure),
            _ => Err(unreachable()),
        }
    }

    async fn release_barrier(&mut self, barrier: Resting) -> Result<bool, Error> {
        let node = self.nodes().await.pop();
        match self.call(node, Call::ReleaseBarrier(barrier)).await {
            Some(Completion::BarrierReleased(result)) => result.map_err(Error::from_failure),
            _ => Err(unreachable()),
        }
    }
}

fn unreachable() -> Error {
    Error::MayRetry { reason: Reason::Unreachable, message: "no node responds".to_owned() }
}
