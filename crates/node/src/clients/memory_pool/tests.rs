//! Property tests: generated clients compete for a pool, and retry only when it names them.

use kontiki_types::SplitMix64;

use super::*;

const MIB: usize = 1 << 20;
const CAPACITY: usize = 16 * MIB;
const REQUEST_MAX: usize = 6 * MIB;
const REPLY_MAX: usize = 4 * MIB;
const TICK: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Behavior {
    /// Sends three requests, and reads their replies.
    Finite,
    /// Does so forever.
    Greedy,
    StopsSending,
    StopsReading,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    Sending { total: usize },
    Fetching { bytes: usize },
    Reading,
    Finished,
    Disconnected,
}

#[derive(Debug)]
struct Client {
    behavior: Behavior,
    phase: Phase,
    input: InputBytes,
    output: usize,
    answered: usize,
    is_waiting: bool,
    waited: Duration,
}

struct World {
    pool: MemoryPool<usize>,
    clients: Vec<Client>,
    random: SplitMix64,
}

impl World {
    fn new(seed: u64) -> Self {
        let pool = MemoryPool::new(CAPACITY, REPLY_MAX);
        let mut world = Self { pool, clients: Vec::new(), random: SplitMix64::new(seed) };
        for _ in 0..2 + world.random.below(24) {
            use Behavior::*;
            let behavior = [Finite, Finite, Greedy, StopsSending, StopsReading]
                [world.random.below(5) as usize];
            let phase = Phase::Sending { total: world.size(REQUEST_MAX) };
            let (input, is_waiting, waited) = Default::default();
            let client =
                Client { behavior, phase, input, output: 0, answered: 0, is_waiting, waited };
            world.clients.push(client);
        }
        world
    }

    fn size(&mut self, max: usize) -> usize {
        let max = [SHORT_BYTES, MEDIUM_BYTES, max, max, max][self.random.below(5) as usize];
        SMALL_BYTES + self.random.below((max - SMALL_BYTES) as u64) as usize
    }

    fn set(&mut self, id: usize, input: InputBytes, output: usize) {
        let client = &mut self.clients[id];
        let before = std::mem::replace(&mut client.input, input);
        self.pool.charge(Purpose::Input(before.class), before.bytes, 0);
        self.pool.charge(Purpose::Input(input.class), 0, input.bytes);
        self.pool.charge(Purpose::Output, std::mem::replace(&mut client.output, output), output);
    }

    fn request(&mut self, id: usize, need: Need) -> bool {
        let is_admitted = self.pool.request(&id, need);
        self.clients[id].is_waiting = !is_admitted;
        is_admitted
    }

    fn stall(&mut self, id: usize, awaited: AwaitedProgress) {
        self.clients[id].waited += TICK;
        if self.pool.is_stalled(awaited, self.clients[id].waited) {
            self.set(id, InputBytes::default(), 0);
            self.clients[id].phase = Phase::Disconnected;
        }
    }

    fn step(&mut self, id: usize) {
        let Client { behavior, phase, input: held, output, is_waiting, .. } = self.clients[id];
        let input = held.bytes;
        if is_waiting && !self.pool.admissible().any(|(it, _)| *it == id) {
            return;
        }
        match phase {
            Phase::Sending { total } if behavior == Behavior::StopsSending && input > total / 2 => {
                self.stall(id, AwaitedProgress::Input);
            }
            Phase::Sending { total } if input >= total => {
                self.clients[id].phase = Phase::Fetching { bytes: self.size(REPLY_MAX) };
            }
            Phase::Sending { total } => {
                // The size of a request may show only as it arrives, so it changes its class.
                let bytes = total.min(input + input.clamp(SMALL_BYTES, STEP_BYTES));
                let wanted = InputBytes { class: SizeClass::of(bytes), bytes };
                if self.request(id, Need::Input { held, wanted }) {
                    self.set(id, wanted, 0);
                }
            }
            Phase::Fetching { bytes } if self.request(id, Need::Reply(bytes)) => {
                self.set(id, InputBytes::default(), bytes);
                self.clients[id].phase = Phase::Reading;
            }
            Phase::Reading if behavior == Behavior::StopsReading => {
                self.stall(id, AwaitedProgress::Output { is_pushed: false });
            }
            Phase::Reading if output > 0 => self.set(id, held, output.saturating_sub(STEP_BYTES)),
            Phase::Reading => {
                let total = self.size(REQUEST_MAX);
                let client = &mut self.clients[id];
                client.answered += 1;
                let is_finished = behavior == Behavior::Finite && client.answered == 3;
                client.phase = if is_finished { Phase::Finished } else { Phase::Sending { total } };
            }
            _ => {}
        }
    }
}

#[test]
fn total_is_bounded_and_no_client_starves() {
    let mut peak = 0;
    for seed in 0..150 {
        let mut world = World::new(seed);
        let is_served =
            |it: &Client| it.behavior != Behavior::Finite || it.phase == Phase::Finished;
        for steps in 0.. {
            if world.clients.iter().all(is_served) {
                break;
            }
            assert!(steps < 200_000, "seed {seed}: {:#?}", world.clients);
            let id = world.random.below(world.clients.len() as u64) as usize;
            world.step(id);
            let [short, medium, large, _, output] = world.pool.used;
            let input = short + medium + large;
            // With the reserves of the smaller classes.
            let request_max = REQUEST_MAX + CAPACITY / 8;
            assert!(input <= CAPACITY / 4 * 3 + request_max, "seed {seed}");
            assert!(output <= CAPACITY / 8 * 11 + SHORT_BYTES, "seed {seed}");
            assert!(input + output <= CAPACITY / 2 * 3 + SHORT_BYTES + request_max, "seed {seed}");
            peak = peak.max(input + output);
        }
    }
    assert!(peak > CAPACITY, "the pool was never exhausted");
}

fn new_request(bytes: usize) -> Need {
    let wanted = InputBytes { class: SizeClass::of(bytes), bytes: bytes.min(STEP_BYTES) };
    Need::Input { held: InputBytes::default(), wanted }
}

#[test]
fn smaller_classes_pass_a_full_pool_and_its_queue() {
    let sizes = [REPLY_MAX, MEDIUM_BYTES, SHORT_BYTES];
    for is_input in [true, false] {
        let mut pool = MemoryPool::new(CAPACITY, REPLY_MAX);
        for (id, bytes) in sizes.into_iter().enumerate() {
            let (need, purpose) = match is_input {
                true => (new_request(bytes), Purpose::Input(SizeClass::of(bytes))),
                false => (Need::Reply(bytes), Purpose::Output),
            };
            assert!(pool.admits(&id, need), "{need:?}");
            // Each class takes all that it can get, and leaves a waiter behind.
            while pool.request(&id, need) {
                pool.charge(purpose, 0, bytes);
            }
        }
        assert_eq!(pool.queue.len(), sizes.len());
    }
}

#[test]
fn turns_are_granted_in_order() {
    let mut pool = MemoryPool::new(2 * CAPACITY, REPLY_MAX);
    assert_eq!([1, 2, 3, 4].map(|id| pool.request(&id, Need::Turn)), [true, true, false, false]);
    let is_stalled = |it: &MemoryPool<u8>, waited| {
        it.is_stalled(AwaitedProgress::OutputInTurn { is_full: false }, waited)
    };
    assert!(is_stalled(&pool, SLOW_TIMEOUT) && !is_stalled(&pool, SLOW_TIMEOUT / 2));
    assert!(!pool.is_stalled(AwaitedProgress::Output { is_pushed: true }, SLOW_TIMEOUT));
    pool.withdraw(&2, Need::Turn.queue());
    assert_eq!(pool.admissible().map(|(id, _)| *id).collect::<Vec<_>>(), [1, 3]);
    pool.withdraw(&4, Need::Turn.queue());
    assert!(!is_stalled(&pool, SLOW_TIMEOUT));
}

#[test]
fn clients_stall_only_while_memory_is_short() {
    let mut pool = MemoryPool::new(CAPACITY, REPLY_MAX);
    let all = [
        AwaitedProgress::Input,
        AwaitedProgress::InputStep(STEP_BYTES),
        AwaitedProgress::Output { is_pushed: true },
    ];
    let stalled = |pool: &MemoryPool<u8>, waited| all.map(|it| pool.is_stalled(it, waited));
    pool.charge(Purpose::Input(SizeClass::Large), 0, CAPACITY);
    assert_eq!(stalled(&pool, SLOW_TIMEOUT), [false; 3]);
    assert!(!pool.request(&1, new_request(REQUEST_MAX)));
    assert_eq!(stalled(&pool, STALL_TIMEOUT / 2), [false; 3]);
    assert_eq!(stalled(&pool, STALL_TIMEOUT), [true, false, true]);
    assert_eq!(stalled(&pool, SLOW_TIMEOUT), [true; 3]);
    assert!(pool.is_stalled(AwaitedProgress::InputStep(SMALL_BYTES), STALL_TIMEOUT));

    pool.charge(Purpose::Output, 0, CAPACITY + 1);
    assert_eq!(stalled(&pool, Duration::ZERO), [false, false, true]);
    assert!(!pool.is_stalled(AwaitedProgress::Output { is_pushed: false }, Duration::ZERO));
    pool.charge(Purpose::Output, 0, CAPACITY);
    assert!(pool.is_stalled(AwaitedProgress::Output { is_pushed: false }, Duration::ZERO));
}
