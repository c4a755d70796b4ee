//! Random fault injection. Several faults may be active at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use kontiki_node::DiskState;
use kontiki_sim::random::Random;
use kontiki_types::CollectBTree;

use super::cluster::Cluster;
use super::proxy::{CLIENTS, LinkState, Links, Source};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FaultKind {
    Kill,
    KillAll,
    RestartLoop,
    Terminate,
    Freeze,
    Isolate,
    Split,
    OneWay,
    CutClients,
    Starve,
    BrokenLink,
    SlowDisk,
    HungDisk,
    FullDisk,
}

impl FaultKind {
    pub(super) const ALL: [Self; 14] = [
        Self::Kill,
        Self::KillAll,
        Self::RestartLoop,
        Self::Terminate,
        Self::Freeze,
        Self::Isolate,
        Self::Split,
        Self::OneWay,
        Self::CutClients,
        Self::Starve,
        Self::BrokenLink,
        Self::SlowDisk,
        Self::HungDisk,
        Self::FullDisk,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill -9",
            Self::KillAll => "kill -9 of all",
            Self::RestartLoop => "restart loop",
            Self::Terminate => "SIGTERM",
            Self::Freeze => "SIGSTOP",
            Self::Isolate => "isolated",
            Self::Split => "split",
            Self::OneWay => "cut one way",
            Self::CutClients => "cut from clients",
            Self::Starve => "CPU starvation",
            Self::BrokenLink => "broken link",
            Self::SlowDisk => "slow disk",
            Self::HungDisk => "hung disk",
            Self::FullDisk => "full disk",
        }
    }

    /// Picks a random duration for the fault.
    fn random_duration(self, random: &mut Random) -> Duration {
        let (low, high) = match self {
            Self::Kill | Self::Terminate => (20, 3000),
            Self::KillAll | Self::RestartLoop => (20, 700),
            Self::Freeze | Self::Starve => (100, 5000),
            Self::Isolate | Self::Split | Self::OneWay | Self::CutClients => (200, 4000),
            Self::BrokenLink | Self::SlowDisk | Self::HungDisk | Self::FullDisk => (500, 5000),
        };
        random.time(Duration::from_millis(low), Duration::from_millis(high))
    }
}

struct Fault {
    kind: FaultKind,
    until: Instant,
    /// The affected processes. No other fault may affect them at the same time.
    nodes: BTreeSet<u64>,
    cut: Vec<(Source, u64)>,
    link: LinkState,
    /// Remaining repetitions.
    repeats: u64,
    /// The busy loops of a starvation run until this is dropped.
    lifetime: Arc<()>,
}

/// The fault scheduler: active faults, and counts of all injected ones.
pub(super) struct Faults {
    random: Random,
    nodes: u64,
    active: Vec<Fault>,
    next: Instant,
    pub(super) counts: BTreeMap<FaultKind, u64>,
}

impl Faults {
    pub(super) fn new(random: Random, nodes: u64) -> Self {
        let next = Instant::now() + Duration::from_secs(1);
        Self { random, nodes, active: Vec::new(), next, counts: BTreeMap::new() }
    }

    /// Heals expired faults, and injects a new one when it is due.
    pub(super) fn tick(&mut self, cluster: &mut Cluster, links: &Links) -> Result<()> {
        let now = Instant::now();
        let mut active = std::mem::take(&mut self.active);
        for at in (0..active.len()).rev() {
            if active[at].until <= now {
                let mut fault = active.swap_remove(at);
                heal(&fault, cluster)?;
                if fault.repeats > 0 {
                    fault.repeats -= 1;
                    inject(&fault, cluster)?;
                    fault.until = now + fault.kind.random_duration(&mut self.random);
                    active.push(fault);
                }
            }
        }
        self.active = active;
        if now >= self.next {
            self.next = now + self.random.time(Duration::from_millis(150), Duration::from_secs(2));
            // Races between threads need a high request rate, which faults do not allow.
            if self.random.chance(CALM_PERMILLE) {
                self.next += self.random.time(CALM_MAX / 4, CALM_MAX);
            }
            self.inject_one(cluster, links)?;
        }
        self.update_links(cluster, links);
        Ok(())
    }

    /// Injects a random fault, unless it conflicts with the active ones.
    pub(super) fn inject_one(&mut self, cluster: &mut Cluster, links: &Links) -> Result<()> {
        let kind = self.random_kind();
        self.inject_kind(kind, cluster, links)
    }

    /// Like [`Faults::inject_one`], for a given kind. Without a [`Faults::tick`], the fault lasts until
    /// [`Faults::stop`].
    pub(super) fn inject_kind(
        &mut self,
        kind: FaultKind,
        cluster: &mut Cluster,
        links: &Links,
    ) -> Result<()> {
        if let Some(fault) = self.choose(kind, Instant::now()) {
            inject(&fault, cluster)?;
            *self.counts.entry(fault.kind).or_default() += 1;
            self.active.push(fault);
        }
        self.update_links(cluster, links);
        Ok(())
    }

    /// Heals all faults.
    pub(super) fn stop(&mut self, cluster: &mut Cluster, links: &Links) -> Result<()> {
        for fault in std::mem::take(&mut self.active) {
            heal(&fault, cluster)?;
        }
        self.update_links(cluster, links);
        Ok(())
    }

    fn update_links(&self, cluster: &Cluster, links: &Links) {
        links.set_pids(cluster.pids());
        links.set(|from, to| {
            let cuts = self.active.iter().filter(|fault| fault.cut.contains(&(from, to)));
            cuts.map(|fault| fault.link).next_back().unwrap_or(LinkState::Open)
        });
    }

    /// Picks a kind. Full disks are left to the liveness check, since the oracle has no model of them.
    fn random_kind(&mut self) -> FaultKind {
        match self.random.below(131) {
            0..25 => FaultKind::Kill,
            25..30 => FaultKind::KillAll,
            30..35 => FaultKind::RestartLoop,
            35..42 => FaultKind::Terminate,
            42..60 => FaultKind::Freeze,
            60..75 => FaultKind::Isolate,
            75..80 => FaultKind::Split,
            80..91 => FaultKind::OneWay,
            91..100 => FaultKind::CutClients,
            100..110 => FaultKind::Starve,
            110..117 => FaultKind::BrokenLink,
            117..124 => FaultKind::SlowDisk,
            _ => FaultKind::HungDisk,
        }
    }

    fn choose(&mut self, kind: FaultKind, now: Instant) -> Option<Fault> {
        if self.active.len() >= ACTIVE_MAX {
            return None;
        }
        let random = &mut self.random;
        let all: Vec<u64> = (1..=self.nodes).collect();
        let target = *random.pick(&all)?;
        let others: Vec<u64> = all.iter().copied().filter(|&node| node != target).collect();
        let peer = *random.pick(&others)?;
        let partition = |side: &BTreeSet<u64>| {
            let pairs = all.iter().flat_map(|&from| all.iter().map(move |&to| (from, to)));
            pairs.filter(|(from, to)| side.contains(from) != side.contains(to)).collect()
        };
        let (nodes, cut): (BTreeSet<u64>, Vec<_>) = match kind {
            FaultKind::Kill
            | FaultKind::RestartLoop
            | FaultKind::Terminate
            | FaultKind::Freeze
            | FaultKind::SlowDisk
            | FaultKind::HungDisk
            | FaultKind::FullDisk => ([target].into(), Vec::new()),
            FaultKind::KillAll => (all.iter().copied().collect_btree(), Vec::new()),
            FaultKind::Isolate => (BTreeSet::new(), partition(&[target].into())),
            FaultKind::Split => (BTreeSet::new(), partition(&[target, peer].into())),
            FaultKind::OneWay => (BTreeSet::new(), vec![(target, peer)]),
            FaultKind::BrokenLink => (BTreeSet::new(), vec![(target, peer), (peer, target)]),
            FaultKind::CutClients => (BTreeSet::new(), vec![(CLIENTS, target)]),
            FaultKind::Starve => (BTreeSet::new(), Vec::new()),
        };
        if self.active.iter().any(|fault| !fault.nodes.is_disjoint(&nodes)) {
            return None;
        }
        let link = if random.chance(500) { LinkState::Held } else { LinkState::Broken };
        let repeats = if kind == FaultKind::RestartLoop { random.between(2, 5) } else { 0 };
        let until = now + kind.random_duration(random);
        Some(Fault { kind, until, nodes, cut, link, repeats, lifetime: Arc::default() })
    }
}

fn inject(fault: &Fault, cluster: &mut Cluster) -> Result<()> {
    if fault.kind == FaultKind::Starve {
        for _ in 0..BUSY_LOOPS_PER_CORE * thread::available_parallelism().map_or(1, usize::from) {
            let lifetime = Arc::downgrade(&fault.lifetime);
            thread::Builder::new().spawn(move || {
                while lifetime.strong_count() > 0 {
                    std::hint::spin_loop();
                }
            })?;
        }
    }
    for &id in &fault.nodes {
        let node = cluster.node(id);
        match fault.kind {
            FaultKind::Kill | FaultKind::KillAll | FaultKind::RestartLoop => node.kill(),
            FaultKind::Terminate => node.terminate()?,
            FaultKind::Freeze => node.freeze(),
            FaultKind::SlowDisk => node.set_disk(DiskState::Slow),
            FaultKind::HungDisk => node.set_disk(DiskState::Hung),
            FaultKind::FullDisk => node.set_disk(DiskState::Full),
            FaultKind::BrokenLink
            | FaultKind::Isolate
            | FaultKind::Split
            | FaultKind::OneWay
            | FaultKind::CutClients
            | FaultKind::Starve => {}
        }
    }
    Ok(())
}

fn heal(fault: &Fault, cluster: &mut Cluster) -> Result<()> {
    for &id in &fault.nodes {
        match fault.kind {
            FaultKind::Freeze => cluster.node(id).thaw(),
            FaultKind::SlowDisk | FaultKind::HungDisk | FaultKind::FullDisk => {
                cluster.node(id).set_disk(DiskState::Healthy)
            }
            _ => cluster.start(id)?,
        }
    }
    Ok(())
}

/// Maximum number of concurrent faults.
const ACTIVE_MAX: usize = 3;
/// How often, per mille, a long stretch without new faults follows a fault, and its maximum length.
const CALM_PERMILLE: u64 = 100;
const CALM_MAX: Duration = Duration::from_secs(20);
const BUSY_LOOPS_PER_CORE: usize = 4;
