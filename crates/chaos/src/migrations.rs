//! Slot migrations, requested as an operator would.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use kontiki_client::{Change, Client, MoveSlots, Options, SlotRange};
use kontiki_sim::random::Random;
use kontiki_types::SLOTS;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::Mutex;

#[derive(Clone)]
pub(super) struct Migrations {
    runtime: Handle,
    /// Locked during a request, so that requests do not pile up during a fault.
    operator: Arc<Mutex<Client>>,
    groups: u64,
    accepted: Arc<AtomicU64>,
}

impl Migrations {
    pub(super) fn new(
        runtime: &Runtime,
        addresses: impl Iterator<Item = String>,
        groups: u64,
    ) -> Result<Self> {
        let _guard = runtime.enter();
        let operator = Arc::new(Mutex::new(Client::for_operators(addresses, Options::default())?));
        Ok(Self { runtime: runtime.handle().clone(), operator, groups, accepted: Arc::default() })
    }

    /// Returns the number of migrations that the controller has accepted.
    pub(super) fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Requests the migration of up to an eighth of the slots.
    pub(super) fn start_random(&self, random: &mut Random) {
        let slots = u64::from(SLOTS);
        let first = random.below(slots);
        let last = (first + random.below(slots / 8)).min(slots - 1);
        self.start(first as u32, last as u32, random);
    }

    /// Requests the migration of a range of slots to a random group, unless one is in progress.
    pub(super) fn start(&self, first: u32, last: u32, random: &mut Random) {
        let operator = Arc::clone(&self.operator).try_lock_owned().ok();
        let Some(operator) = operator.filter(|_| self.groups > 1) else { return };
        let (ranges, accepted) =
            (vec![SlotRange { first, last, group: 0 }], Arc::clone(&self.accepted));
        let change = Change::Move(MoveSlots { ranges, to: random.between(1, self.groups) as u32 });
        self.runtime.spawn(async move {
            // Under faults, either request may fail.
            if operator.slots(None).await.is_ok_and(|slots| slots.moves.is_empty())
                && operator.reshape(change).await.is_ok()
            {
                accepted.fetch_add(1, Ordering::Relaxed);
            }
        });
    }

    pub(super) async fn are_finished(&self) -> Result<bool> {
        Ok(self.groups == 1 || self.operator.lock().await.slots(None).await?.moves.is_empty())
    }
}
