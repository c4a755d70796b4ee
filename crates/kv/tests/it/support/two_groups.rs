//! A store of two groups. The coordinator has the keys `{own}…`, and reads all others as it would over
//! the network.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use kontiki_commands::command;
use kontiki_commands::command::txn::encoding::{decode_field, encode_field};
use kontiki_commands::command::txn::fetch::{Fetch, Fetched};
use kontiki_commands::command::txn::protocol::{Payload, Step, Txn};
use kontiki_commands::{Access, Base, Execution, Groups, Plan, Proposal, TxnId, execute_batch};
use kontiki_types::{ClientId, ClusterVersion, GroupId, Index, LogTime, Seq, Slot};
use kontiki_values::Reply;

use crate::speculation::Requests;
use crate::support::group::{Group, WINDOW, Write, done};

pub const OWN: GroupId = GroupId(1);
pub const OTHER: GroupId = GroupId(2);

pub struct TwoGroups {
    groups: [Mutex<Group>; 2],
    memory: u64,
    /// The largest reservation that is granted.
    pub available: AtomicU64,
    /// See [`Groups::eager_bytes_max`]. At `u64::MAX`, not even paged collections are withheld.
    pub eager_bytes_max: AtomicU64,
    pub fetched_pages: AtomicU64,
    pub fetched_bytes: AtomicU64,
    pub shipments: AtomicU64,
}

impl TwoGroups {
    pub fn group(&self, id: GroupId) -> MutexGuard<'_, Group> {
        self.groups[usize::from(id == OTHER)].lock().unwrap()
    }
}

impl Groups for TwoGroups {
    fn own(&self) -> GroupId {
        OWN
    }

    fn is_sharded(&self) -> bool {
        true
    }

    fn may_span(&self) -> bool {
        true
    }

    fn owner(&self, slot: Slot) -> Option<GroupId> {
        Some(if slot == Slot::of(b"own") { OWN } else { OTHER })
    }

    fn all(&self) -> Vec<GroupId> {
        vec![OWN, OTHER]
    }

    fn is_remote(&self, group: GroupId) -> bool {
        group != OWN
    }

    fn fetch(&self, group: GroupId, fetch: &Fetch) -> Option<Fetched> {
        self.fetched_pages.fetch_add(u64::from(matches!(fetch, Fetch::Pages { .. })), Relaxed);
        self.shipments.fetch_add(u64::from(matches!(fetch, Fetch::Shipment(_))), Relaxed);
        let fetch = match fetch {
            Fetch::KeysWithholding(keys, it) if it.bytes_max == u64::MAX => {
                &Fetch::Keys(keys.clone())
            }
            fetch => fetch,
        };
        let mut encoded = None;
        let mut look = |state: &dyn Access, _| encoded = Some(encode_field(&fetch.serve(state)));
        self.group(group).machine.inspect(&mut look).unwrap();
        self.fetched_bytes.fetch_add(encoded.as_ref()?.len() as u64, Relaxed);
        decode_field(&encoded?).ok()
    }

    fn eager_bytes_max(&self) -> u64 {
        self.eager_bytes_max.load(Relaxed)
    }

    fn memory(&self) -> Option<u64> {
        Some(self.memory)
    }

    fn reserve(&self, bytes: u64) -> bool {
        bytes <= self.available.load(Relaxed)
    }
}

pub struct Coordinator(pub Arc<TwoGroups>);

impl Base for Coordinator {
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        self.0.group(OWN).machine.inspect(look).is_ok()
    }

    fn groups(&self) -> Option<Arc<dyn Groups>> {
        Some(self.0.clone())
    }
}

impl Coordinator {
    pub fn new(memory: u64) -> Self {
        Self::at_version(memory, ClusterVersion::THIRD)
    }

    pub fn at_version(memory: u64, version: ClusterVersion) -> Self {
        let groups = [(); 2].map(|()| {
            let mut group = Group::new();
            group.apply(&[Proposal::upgrade(LogTime(0), version)]);
            Mutex::new(group)
        });
        Self(Arc::new(TwoGroups {
            groups,
            memory,
            available: u64::MAX.into(),
            eager_bytes_max: (16 << 10).into(),
            fetched_pages: 0.into(),
            fetched_bytes: 0.into(),
            shipments: 0.into(),
        }))
    }

    pub fn run(&self, group: GroupId, request: &str) -> Reply {
        self.0.group(group).run(request)
    }

    /// Adds distinct elements of 1 KiB with a command such as `RPUSH key`.
    pub fn fill(&self, group: GroupId, command: &str, count: usize) {
        let elements: Vec<_> = (0..count).map(|nth| format!("{nth:x>1024}")).collect();
        self.run(group, &format!("{command} {}", elements.join(" ")));
    }

    pub fn execute(&self, writes: &[command::Write]) -> Execution {
        let encode = |(client, write)| {
            Write::from_command(client, 1, Slot::of(b"own"), write).proposal().to_bytes()
        };
        let writes: Vec<_> = (1..).zip(writes).map(encode).collect();
        execute_batch(self, &mut Requests, LogTime(0), 8 << 20, &writes)
    }

    pub fn plan(&self, write: command::Write) -> Plan {
        self.execute(&[write]).plan.expect("a plan")
    }

    /// Prepares and resolves the participant's part.
    pub fn commit_participant(&self, plan: &Plan) {
        let id = TxnId { client: ClientId::default(), seq: Seq(1) };
        let (txn, planned) = (
            Txn { id, coordinator_slot: plan.own.slot, deadline: LogTime(WINDOW) },
            &plan.participants[&OTHER],
        );
        let (locks, part) =
            (planned.locks.clone(), Payload { staged: 0, tail: planned.payload.clone() });
        let prepare = Step::Prepare { txn, timestamp: plan.timestamp, locks, frees: false, part };
        for (seq, step) in (1..).zip([prepare, Step::Resolve { id, is_committed: true }]) {
            let proposal = Write::from_command(1, seq, planned.slot, &step.into()).proposal();
            assert_eq!(self.0.group(OTHER).write(proposal), done(Reply::Ok));
        }
    }
}
