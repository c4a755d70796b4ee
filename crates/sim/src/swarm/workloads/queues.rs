//! Job queue workload: producers push jobs to lists, and workers consume them with `BLPOP`, `BRPOP`
//! and `BLMPOP`.
//!
//! These properties hold under all faults:
//! - No job is delivered twice, and no job is delivered that was never pushed.
//! - Every job is delivered or still queued, unless it was in a reply that was lost.
//! - A pop times out only if the list was empty at some point while the worker was blocked.
//! - Without faults, a blocked worker receives an available job within [`DELIVERY_TIMEOUT`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kontiki_resp::Reply;
use kontiki_types::{Instant, NodeId};

use super::clients::think_time;
use crate::invariants::{Checked, Violation};
use crate::random::Random;
use crate::store_cluster::{Call, ClientId, CompletedCall};
use crate::swarm::{Alarm, Swarm};

/// The number of queues. Each shares its slot with other workloads' keys.
const QUEUES: u64 = 3;
/// The range of server-side timeouts for blocking pops.
const TIMEOUT: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(3000));
/// The client's reply timeout, in addition to any server-side timeout.
const REPLY_TIMEOUT: Duration = Duration::from_millis(1500);
/// The range of think times between calls.
const THINK: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(150));
/// The time limit for delivering an available job.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The job queue workload's clients and jobs.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    clients: Vec<QueueClient>,
    jobs: BTreeMap<u64, Job>,
    /// The pops that timed out.
    timeouts: Vec<TimedOutPop>,
    /// The maximum number of jobs that pops with an unknown outcome may have removed.
    lost_max: usize,
    /// The time at which the cluster had recovered from all faults.
    calm_since: Option<Instant>,
}

/// A producer or a worker.
#[derive(Debug)]
struct QueueClient {
    client: ClientId,
    random: Random,
    is_producer: bool,
    generation: u64,
    in_flight: Option<QueueCall>,
}

#[derive(Clone, Debug)]
enum QueueCall {
    Push(Vec<u64>),
    /// A pop from these queues, of at most this many jobs.
    Pop(Vec<u64>, usize),
}

/// A pop that timed out.
#[derive(Debug)]
struct TimedOutPop {
    queues: Vec<u64>,
    sent_at: Instant,
    at: Instant,
}

#[derive(Debug)]
struct Job {
    queue: u64,
    /// The time at which the push was acknowledged.
    pushed_at: Option<Instant>,
    /// The start time of the pop that returned the job.
    popped_at: Option<Instant>,
}

fn name(queue: u64) -> String {
    format!("{{r{queue}}}jobs")
}

fn violation(message: String) -> Checked {
    Err(Violation::new("Every job is delivered once", message))
}

impl Swarm {
    pub(crate) fn make_workers(&mut self) {
        let (producers, consumers) = self.plan.workers;
        let nodes = self.cluster.node_ids();
        let mut random = Random::new(self.plan.seed ^ 0x70b5);
        for index in 0..producers + consumers {
            let random = random.fork();
            let client = self.cluster.client(nodes[index % nodes.len()]);
            let (puts, in_flight) = (index < producers, None);
            self.queues.clients.push(QueueClient {
                client,
                random,
                is_producer: puts,
                generation: 0,
                in_flight,
            });
            self.schedule_queue_call(index);
        }
    }

    pub(crate) fn queue_clients_idle(&self) -> bool {
        self.queues.clients.iter().all(|queue_client| queue_client.in_flight.is_none())
    }

    /// Starts enforcing the delivery time limit.
    pub(crate) fn enforce_delivery_timeout(&mut self) {
        self.queues.calm_since = Some(self.cluster.now());
    }

    /// Cuts short the pauses of the idle clients.
    pub(super) fn wake_queue_clients(&mut self) {
        for index in 0..self.queues.clients.len() {
            if self.queues.clients[index].in_flight.is_none() {
                self.schedule_queue_call(index);
            }
        }
    }

    fn schedule_queue_call(&mut self, index: usize) {
        let queue_client = &mut self.queues.clients[index];
        let wait = think_time(&mut queue_client.random, THINK, self.plan.is_steady);
        queue_client.generation += 1;
        let generation = queue_client.generation;
        self.set_alarm(self.cluster.now() + wait, Alarm::Worker(index, generation));
    }

    /// Handles a client's timer: sends its next call, or times out the current one.
    pub(crate) fn worker_alarm(&mut self, index: usize, generation: u64) {
        let queue_client = &mut self.queues.clients[index];
        if queue_client.generation != generation {
            return;
        }
        if queue_client.in_flight.is_some() {
            let client = queue_client.client;
            let node = self.random_node(index);
            return self.cluster.reconnect(client, node);
        }
        if !self.is_serving {
            return;
        }
        let (call, pending, reply_timeout) =
            if queue_client.is_producer { self.next_push(index) } else { self.next_pop(index) };
        let client = self.queues.clients[index].client;
        if !self.cluster.call(client, &call) {
            let node = self.random_node(index);
            self.cluster.reconnect(client, node);
            return self.schedule_queue_call(index);
        }
        let queue_client = &mut self.queues.clients[index];
        queue_client.in_flight = Some(pending);
        queue_client.generation += 1;
        let generation = queue_client.generation;
        self.set_alarm(self.cluster.now() + reply_timeout, Alarm::Worker(index, generation));
    }

    fn random_node(&mut self, index: usize) -> NodeId {
        let nodes = self.cluster.node_ids();
        let random = &mut self.queues.clients[index].random;
        random.pick(&nodes).copied().unwrap_or(nodes[0])
    }

    fn next_push(&mut self, index: usize) -> (Call, QueueCall, Duration) {
        let Queues { clients, jobs, .. } = &mut self.queues;
        let random = &mut clients[index].random;
        let queue = random.below(QUEUES);
        let first = jobs.len() as u64;
        let job_ids: Vec<u64> = (first..=first + random.below(3)).collect();
        jobs.extend(
            job_ids.iter().map(|&job| (job, Job { queue, pushed_at: None, popped_at: None })),
        );
        let names: Vec<String> = job_ids.iter().map(u64::to_string).collect();
        let name = name(queue);
        let command = if random.chance(500) { "LPUSH" } else { "RPUSH" };
        let mut words = vec![command, &name];
        words.extend(names.iter().map(String::as_str));
        (Call::new(&words), QueueCall::Push(job_ids), REPLY_TIMEOUT)
    }

    fn next_pop(&mut self, index: usize) -> (Call, QueueCall, Duration) {
        let random = &mut self.queues.clients[index].random;
        let mut queues: Vec<u64> = (0..QUEUES).filter(|_| random.chance(500)).collect();
        if queues.is_empty() {
            queues.push(random.below(QUEUES));
        }
        let names: Vec<String> = queues.iter().map(|&queue| name(queue)).collect();
        let names = names.iter().map(String::as_str);
        let timeout = random.time(TIMEOUT.0, TIMEOUT.1);
        let seconds = format!("{}", timeout.as_secs_f64());
        let count = queues.len().to_string();
        let (words, count_max) = match random.below(3) {
            0 => (["BLPOP"].into_iter().chain(names).chain([&seconds[..]]).collect::<Vec<_>>(), 1),
            1 => (["BRPOP"].into_iter().chain(names).chain([&seconds[..]]).collect(), 1),
            _ => {
                let front = ["BLMPOP", &seconds, &count].into_iter();
                (front.chain(names).chain(["LEFT", "COUNT", "2"]).collect(), 2)
            }
        };
        (Call::new(&words), QueueCall::Pop(queues, count_max), timeout + REPLY_TIMEOUT)
    }

    /// Handles a completed call. Returns the call if it belongs to another workload.
    pub(crate) fn on_queue_reply(
        &mut self,
        completed: CompletedCall,
    ) -> Result<Option<CompletedCall>, Violation> {
        let matches = |queue_client: &QueueClient| queue_client.client == completed.client;
        let Some(index) = self.queues.clients.iter().position(matches) else {
            return Ok(Some(completed));
        };
        match self.queues.clients[index].in_flight.take() {
            Some(QueueCall::Push(job_ids)) => self.on_push_reply(&job_ids, &completed),
            Some(QueueCall::Pop(queues, count_max)) => {
                self.on_pop_reply(queues, count_max, &completed)?
            }
            None => {}
        }
        if !completed.whole {
            let node = self.random_node(index);
            self.cluster.reconnect(completed.client, node);
        }
        self.schedule_queue_call(index);
        Ok(None)
    }

    fn on_push_reply(&mut self, job_ids: &[u64], completed: &CompletedCall) {
        if let Some(Reply::Integer(_)) = completed.reply() {
            for job in job_ids {
                if let Some(job) = self.queues.jobs.get_mut(job) {
                    job.pushed_at = Some(completed.at);
                }
            }
        }
    }

    fn on_pop_reply(
        &mut self,
        queues: Vec<u64>,
        count_max: usize,
        completed: &CompletedCall,
    ) -> Checked {
        let (sent_at, at) = (completed.asked, completed.at);
        match completed.reply() {
            Some(Reply::Null) => self.queues.timeouts.push(TimedOutPop { queues, sent_at, at }),
            Some(Reply::Array(parts)) => {
                for job in parts.iter().skip(1).flat_map(jobs_in) {
                    self.on_job_delivered(job, sent_at, at)?;
                }
            }
            _ if completed.is_unknown() => self.queues.lost_max += count_max,
            _ => {}
        }
        Ok(())
    }

    fn on_job_delivered(&mut self, name: u64, sent_at: Instant, at: Instant) -> Checked {
        let calm_since = self.queues.calm_since;
        let Some(job) = self.queues.jobs.get_mut(&name) else {
            return violation(format!("job {name} is popped, but was never pushed"));
        };
        if job.popped_at.replace(sent_at).is_some() {
            return violation(format!("job {name} is popped twice"));
        }
        let available_since = job.pushed_at.map(|put| put.max(sent_at));
        match available_since.filter(|since| calm_since.is_some_and(|calm| *since >= calm)) {
            Some(since) if at.since(since) > DELIVERY_TIMEOUT => Err(Violation::new(
                "Liveness",
                format!("a worker waits {:?} for queued job {name}", at.since(since)),
            )),
            _ => Ok(()),
        }
    }

    /// Checks that every job is accounted for, after the workload has stopped.
    pub(crate) fn verify_queues(&mut self, nodes: &[NodeId]) -> Checked {
        if self.queues.clients.is_empty() {
            return Ok(());
        }
        let mut queued = BTreeSet::new();
        for queue in 0..QUEUES {
            let node = nodes[queue as usize % nodes.len()];
            let reply = self.final_call(node, &Call::new(&["LRANGE", &name(queue), "0", "-1"]))?;
            for job in jobs_in(&reply) {
                if !queued.insert(job) {
                    return violation(format!("job {job} is queued twice"));
                }
            }
        }
        let Queues { jobs, timeouts: nothing, lost_max, .. } = &self.queues;
        if let Some(job) =
            queued.iter().find(|job| jobs.get(job).is_none_or(|state| state.popped_at.is_some()))
        {
            return violation(format!("job {job} is queued, but was popped or never pushed"));
        }
        let is_lost = |(name, job): &(&u64, &Job)| {
            job.pushed_at.is_some() && job.popped_at.is_none() && !queued.contains(name)
        };
        let lost: Vec<u64> = jobs.iter().filter(is_lost).map(|(name, _)| *name).collect();
        if lost.len() > *lost_max {
            return violation(format!("jobs {lost:?} are lost, but only {lost_max} replies were"));
        }
        // A pop must not time out if a job was queued for its whole duration.
        for TimedOutPop { queues, sent_at, at } in nothing {
            let was_available = |(name, job): &(&u64, &Job)| {
                let stays = job.popped_at.is_some_and(|taken| taken > *at) || queued.contains(name);
                queues.contains(&job.queue)
                    && job.pushed_at.is_some_and(|put| put < *sent_at)
                    && stays
            };
            if let Some((job, _)) = jobs.iter().find(was_available) {
                let message = format!("a pop times out at {at:?} although job {job} is queued");
                return Err(Violation::new("Linearizability", message));
            }
        }
        Ok(())
    }
}

/// Parses the job ids in a bulk string or an array reply.
fn jobs_in(reply: &Reply) -> Vec<u64> {
    let number = |name: &Bytes| std::str::from_utf8(name).ok()?.parse().ok();
    match reply {
        Reply::Bulk(name) => number(name).into_iter().collect(),
        Reply::Array(names) => names.iter().flat_map(jobs_in).collect(),
        _ => Vec::new(),
    }
}
