//! Backups beside cross-group transactions. One that reports success holds whole transactions, and
//! every write that was acknowledged before it began.
//!
//! Each transaction increments all counters. A backup runs the native client's own protocol, as a
//! future that each tick polls.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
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
const TIMEOUT: Duration = Duration::from_secs(4);
const STALL_MAX: Duration = Duration::from_secs(3);

type Views = Result<(Vec<GroupView>, bool), Error>;

#[derive(Default)]
pub(super) struct BackupClients {
    pub(super) may_stall: bool,
    writer: Link<()>,
    /// The highest value that a transaction has returned.
    acknowledged: i64,
    running: Option<RunningBackup>,
    /// Whether a backup has succeeded since the store became quiet.
    has_final_backup: bool,
}

struct RunningBackup {
    future: Pin<Box<dyn Future<Output = Views>>>,
    waiting: Rc<Waiting>,
    /// The highest acknowledged value at the start.
    acknowledged: i64,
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
                self.acknowledged = self.acknowledged.max(value);
            }
        }
        if self.writer.is_idle() && turn.is_due(150) && self.writer.ensure_connected(turn) {
            let [a, b, c, d] = COUNTERS.map(|key| ["INCR", key]);
            self.writer.send(turn, (), &[&["MULTI"], &a, &b, &c, &d, &["EXEC"]]);
        }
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
        check_backup(views, acknowledged)
    }

    pub(super) fn check_settled(&self) -> Checked {
        let failure =
            || Violation::new("A quiet store can be backed up", "no backup succeeds".to_owned());
        self.has_final_backup.then_some(()).ok_or_else(failure)
    }
}

fn check_backup(views: Vec<GroupView>, acknowledged: i64) -> Checked {
    let mut counters: BTreeMap<Bytes, Vec<i64>> = BTreeMap::new();
    for GroupView { view, .. } in views {
        let unreadable = |error: kontiki_kv::MachineError| {
            Violation::new("A view is readable", error.to_string())
        };
        let (keys, mut after) = ((view.open)().map_err(unreadable)?, None::<Bytes>);
        loop {
            let page = keys
                .page(b"backup:", (0, u64::MAX), after.as_deref(), u64::MAX, false)
                .map_err(unreadable)?;
            for row in page.rows {
                let value = str::from_utf8(&row.value).ok().and_then(|text| text.parse().ok());
                counters.entry(row.key).or_default().push(value.unwrap_or(-1));
            }
            after = page.last;
            if after.is_none() {
                break;
            }
        }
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
