//! The run plan that a seed determines up front: the cluster's configuration, the workloads and the
//! fault schedule.
//!
//! Each fault draws its details from its own seed, so omitting some faults leaves the others
//! unchanged.

use std::time::Duration;

use kontiki_raft::Lease;
use kontiki_replica::GroupConfig;
use kontiki_types::IndirectSort;

use super::nemesis::combinations;
use super::nemesis::planned::{FAULTS_FROM, FAULTS_UNTIL, Fault, FaultTarget};
use super::{FaultKind, LEASE_DRIFT_PPM, SwarmConfig};
use crate::network::Quality;
use crate::random::Random;
use crate::store_cluster::{DiskSpeed, StoreConfig};

/// The minimum virtual duration of a run.
pub(super) const TIME_MIN: Duration = Duration::from_millis(30_500);
/// The minimum number of operations that a run must complete.
pub const OPERATIONS_MIN: u64 = 200;

/// The plan of one run.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) config: StoreConfig,
    pub(super) faults: Vec<Fault>,
    /// The numbers of RESP clients and native clients.
    pub(super) clients: (usize, usize),
    /// The numbers of job queue producers and consumers.
    pub(super) workers: (usize, usize),
    /// The number of bank clients.
    pub(super) bank_clients: usize,
    /// The number of collections clients.
    pub(super) collection_clients: usize,
    /// Whether the job queue and collections clients send at a steady rate, instead of in bursts.
    pub(super) is_steady: bool,
    /// The share of read-heavy clients, and the share of reads among their calls, both per
    /// thousand.
    pub(super) read_mix: (u64, u64),
    /// The probability of each kind of client that checks a further guarantee, per thousand.
    pub(super) guarantee_permille: u64,
    /// The bytes per second of each link.
    pub(super) bandwidth: u64,
    /// The longest time of a background job, until the faults stop.
    pub(super) job_time_max: Duration,
    pub(super) faults_until: Duration,
    pub(super) seed: u64,
}

impl Plan {
    pub(super) fn from_seed(seed: u64, overrides: &SwarmConfig) -> Self {
        let mut random = Random::new(seed ^ 0x5eed);
        // Fork, so that consecutive seeds are uncorrelated.
        let mut random = random.fork();
        let drawn = if random.chance(700) { 3 } else { 5 };
        let voters = overrides.nodes.unwrap_or(if overrides.is_calm { 3 } else { drawn });
        let mut config = config(voters, &mut random);
        // Vary the log cache, so that lagging followers are served from memory, from disk or by
        // snapshot.
        let caches = [None, Some(0), Some(1 << 10), Some(4 << 10)];
        config.raft.log_cache_bytes = Random::new(seed ^ 0xcac4e).pick(&caches).copied().flatten();
        // Some groups quiesce early, and rely on node-level liveness to detect a lost leader.
        let quiesce_beats = [None, Some(1), Some(2)];
        let quiesce_beats = Random::new(seed ^ 0x9e57).pick(&quiesce_beats).copied().flatten();
        config.raft.quiesce_after = quiesce_beats.map(|beats| config.raft.heartbeat * beats);
        config.raft.commits_can_wait = Random::new(seed ^ 0xc0117).chance(700);
        config.reads_are_slow = Random::new(seed ^ 0xd15c).chance(300);
        config.group.alive_interval = config.raft.election_timeout / 3;
        config.group.silent_after = config.raft.election_timeout;
        if overrides.is_calm {
            config.spares = 0;
        }
        if overrides.is_sharded {
            configure_sharding(&mut config, &mut Random::new(seed ^ 0x5a4d));
        }
        let count = if overrides.is_calm { 0 } else { random.between(2, 6) };
        let mut faults: Vec<Fault> =
            (0..count).map(|index| fault(index == 0, &mut random)).collect();
        // Overlap faults: protocol bugs often need a second fault while the first is active.
        for index in 1..faults.len() {
            let before = faults[index - 1];
            if random.chance(400) {
                faults[index].at = before.at + random.time(Duration::ZERO, before.length);
            }
        }
        if !overrides.is_calm {
            faults.extend(combinations::faults(&config.raft, &mut random));
        }
        faults.sort_indirect_by_key(|fault| fault.at);
        let clients = (random.between(3, 5) as usize, random.between(1, 2) as usize);
        // With few writes, a partitioned node's log stays up to date, so it can win an election.
        // That is when leases matter.
        let is_quiet = !overrides.is_calm && config.raft.lease.is_some() && random.chance(500);
        let mut workload_random = Random::new(seed ^ 0x90b5);
        let (workers, collection_clients) =
            match overrides.has_types || !overrides.is_calm && workload_random.chance(250) {
                true => {
                    let workers = (
                        workload_random.between(1, 2) as usize,
                        workload_random.between(2, 4) as usize,
                    );
                    (workers, workload_random.between(3, 4) as usize)
                }
                false => ((0, 0), 0),
            };
        let mut bank_random = Random::new(seed ^ 0xb00c);
        let has_bank = overrides.has_ledgers || overrides.is_sharded && bank_random.chance(400);
        let bank_clients = if has_bank { bank_random.between(3, 6) as usize } else { 0 };
        if collection_clients > 0 || has_bank {
            // Large collections and constantly changing ledgers need a higher copy rate to migrate
            // within one attempt.
            let rate = &mut config.moves.copy_bytes_per_second;
            *rate = rate.saturating_mul(50);
        }
        let reading = if is_quiet { (1000, 990) } else { (400, 850) };
        let (faults_until, seed) = (FAULTS_UNTIL, random.number());
        let mut world = Random::new(seed ^ 0x70b5).fork();
        let election_timeout = config.raft.election_timeout;
        let has_slow_jobs = !overrides.is_calm && world.chance(500);
        Self {
            guarantee_permille: if overrides.is_calm { 0 } else { 125 },
            bandwidth: 4_000_000 << world.below(8),
            job_time_max: if has_slow_jobs { election_timeout * 4 } else { election_timeout / 16 },
            config,
            faults,
            clients,
            workers,
            bank_clients,
            collection_clients,
            is_steady: overrides.has_types,
            read_mix: reading,
            faults_until,
            seed,
        }
    }
}

fn config(voters: u64, random: &mut Random) -> StoreConfig {
    let mut config = StoreConfig {
        voters,
        spares: 1,
        network: Quality::good(),
        disk: DiskSpeed { stalls: 2, ..DiskSpeed::usual() },
        segment_bytes: 32 << 10,
        group: GroupConfig {
            request_timeout: Duration::from_secs(2),
            retry_interval: Duration::from_millis(50),
            info_interval: Duration::from_secs(5),
            log_keep_bytes: random.between(4, 24) << 10,
            ..GroupConfig::default()
        },
        ..StoreConfig::default()
    };
    let heartbeat = random.between(100, 200);
    config.raft.heartbeat = Duration::from_millis(heartbeat);
    config.raft.election_timeout = Duration::from_millis(heartbeat * random.between(4, 7));
    config.raft.snapshot_chunk_bytes = 4 << 10;
    config.raft.max_append_bytes = if random.chance(500) { 4 << 10 } else { 256 };
    if random.chance(500) {
        config.raft.lease = Some(Lease { drift_ppm: LEASE_DRIFT_PPM });
    }
    config
}

/// Configures a sharded store, with small chunks and batches so that migrations take many steps.
fn configure_sharding(config: &mut StoreConfig, random: &mut Random) {
    let mut random = random.fork();
    // Some stores enable sharding online.
    config.may_share = Random::new(!random.clone().number()).chance(150);
    config.shards = if config.may_share { 0 } else { random.between(2, 3) as u32 };
    let moves = &mut config.moves;
    moves.step.chunk_bytes = random.between(60, 2000) as usize;
    moves.step.freeze_bytes = random.between(0, 600);
    moves.chunks_in_flight = random.between(1, 4) as usize;
    // Chunks that are sent together arrive in order, or not at all.
    moves.chunks_at_a_look = random.between(1, 4) as usize;
    moves.attempt = random.time(Duration::from_millis(1500), Duration::from_secs(8));
    moves.freeze = random.time(Duration::from_millis(300), Duration::from_secs(2));
    // Slow down the copy, so that keys change during it.
    if random.chance(500) {
        moves.copy_bytes_per_second = random.between(2_000, 20_000);
        moves.attempt = moves.attempt.max(Duration::from_secs(4));
    }
    if random.chance(500) {
        moves.part_bytes = random.between(200, 4000);
    }
}

/// The kinds of faults that are injected at migration steps.
pub(super) const MIGRATION_STEP_FAULTS: &[FaultKind] = {
    use FaultKind::*;
    &[
        PowerLoss,
        PartialPowerLoss,
        Kill,
        TornWrite,
        RestartLoop,
        Blackout,
        Isolation,
        Split,
        Mute,
        Deaf,
        OneWay,
        Pause,
        Losses,
        Duplicates,
        Reordering,
        WallClockJump,
        ClockDrift,
        DiskStall,
        SyncFailure,
        DiskFull,
        LeadershipTransfer,
        LeadershipTransfer,
    ]
};

fn fault(is_first: bool, random: &mut Random) -> Fault {
    use FaultKind::*;
    // The first fault removes the leader, so that nearly every seed has a second election.
    const LEADER_FAULTS: [FaultKind; 7] =
        [Isolation, PowerLoss, TornWrite, Kill, Pause, PartialPowerLoss, LeadershipTransfer];
    let kinds: &[FaultKind] = if is_first { &LEADER_FAULTS } else { &FaultKind::ALL };
    let kind = random.pick(kinds).copied().unwrap_or(PowerLoss);
    let window = FAULTS_UNTIL - FAULTS_FROM - Duration::from_secs(2);
    let mut length = random.time(Duration::from_millis(200), Duration::from_millis(4500));
    if is_first {
        length = length.max(Duration::from_millis(2500));
    }
    Fault {
        kind,
        at: FAULTS_FROM + random.time(Duration::ZERO, window),
        length,
        target: if is_first || random.chance(450) { FaultTarget::Leader } else { FaultTarget::Any },
        seed: random.number(),
    }
}
