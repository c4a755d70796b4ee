//! Memory and work budgets: a write that exceeds its budget is rolled back, and entries without a
//! budget keep their effects.

use bytes::Bytes;
use kontiki_commands::Proposal;
use kontiki_commands::command::{self, Parsed, parse};
use kontiki_kv::{Limit, Machine, Verdict};
use kontiki_testkit::form::is_full;
use kontiki_types::{ClusterVersion, Index, LogId, LogTime, Slot, Term};
use kontiki_values::{MemStore, Reply, Row, Store, StoreError, WriteSet};

use crate::support::group::{Group, Write, bulk, parsed};
use crate::support::requests::{FAMILIES, Random, request};

const BYTES: &str = "command-bytes-max";
const WORK: &str = "command-work-max";

/// The budget that an entry was logged with.
#[derive(Clone, Copy, PartialEq)]
enum LoggedBudget {
    /// No budget, as at cluster version 2.
    WithoutBudget,
    Standard,
    /// 1 MiB and a million steps, so that tests need little data.
    Small,
}

fn payload(connection: u64, write: &command::Write, logged: LoggedBudget) -> Bytes {
    let proposal = Write::from_command(connection, 1, Slot::default(), write).proposal().to_bytes();
    if logged == LoggedBudget::WithoutBudget {
        return proposal;
    }
    let mut payload = Proposal::for_log(&proposal);
    if logged == LoggedBudget::Small {
        *payload.last_chunk_mut().unwrap() = [20, 20];
    }
    payload.into()
}

fn entries(
    group: &Group,
    writes: &[command::Write],
    logged: LoggedBudget,
) -> Vec<(LogId, Option<Bytes>)> {
    let indexes = group.machine.applied().index.0 + 1..;
    let entry =
        |(index, write)| (LogId::new(Term(1), Index(index)), Some(payload(index, write, logged)));
    indexes.zip(writes).map(entry).collect()
}

/// Applies the writes as one batch, and returns their replies.
fn apply(group: &mut Group, writes: &[command::Write], logged: LoggedBudget) -> Vec<Reply> {
    let entries = entries(group, writes, logged);
    let outcomes = group.machine.apply(&entries).unwrap().outcomes;
    let reply = |verdict| match verdict {
        Verdict::Done(reply) => reply,
        other => panic!("{other:?}"),
    };
    outcomes.into_iter().map(|outcome| reply(outcome.verdict)).collect()
}

fn exec(commands: impl IntoIterator<Item = Parsed>) -> command::Write {
    command::Write::Exec { watched: Vec::new(), commands: commands.into_iter().collect() }
}

/// Builds a transaction that sets `marker` and then runs `request` repeatedly, with `#` replaced by
/// the iteration number.
fn repeated(request: &str, times: usize) -> command::Write {
    let each = (0..times).map(|nth| parsed(&request.replace('#', &nth.to_string())));
    exec([parsed("SET marker 1")].into_iter().chain(each))
}

fn words(count: usize, word: impl Fn(usize) -> String) -> String {
    (0..count).map(word).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn assert_exceeds(reply: &Reply, limit: &str, case: &str) {
    let Reply::Error(line) = reply else { panic!("{case:.60} fits the budget") };
    assert!(String::from_utf8_lossy(line).contains(limit), "{case:.60}: {line:?}");
}

/// Returns the rows of keys, pages and expiries, but not of completion records.
fn data(group: &Group) -> Vec<(Bytes, Bytes)> {
    let rows = group.machine.store().rows().filter(|(key, _)| key[0] >= 0x20);
    rows.map(|(key, row)| (Bytes::copy_from_slice(key), row.to_bytes())).collect()
}

/// Builds a group with a 64 KiB string, and a 2,000-element collection of each type.
fn filled() -> Group {
    let mut group = Group::new();
    group.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::THIRD)]);
    group.run("SETRANGE string 65535 x");
    group.run(&format!("RPUSH list {}", words(2000, |nth| format!("{nth}"))));
    group.run(&format!("SADD set {}", words(2000, |nth| format!("member{nth}"))));
    group.run(&format!("HSET hash {}", words(2000, |nth| format!("field{nth} value"))));
    group.run(&format!("ZADD zset {}", words(2000, |nth| format!("{nth} member{nth}"))));
    group.run(&format!("XADD stream 1 {}", words(1000, |nth| format!("field{nth} value"))));
    group.run("XGROUP CREATE stream readers 0");
    group.run("PFADD hll a b c");
    group.run(&format!("SET {} v", "a".repeat(4000)));
    group
}

#[test]
fn over_budget_transaction_has_no_effect() {
    let cases = [
        ("GET string", BYTES),
        ("GETEX string EX 100", BYTES),
        ("SETRANGE new# 65535 x", BYTES),
        ("SETBIT new# 500000 1", BYTES),
        ("COPY string new#", BYTES),
        ("COPY list new#", BYTES),
        ("DUMP string", BYTES),
        ("LRANGE list 0 -1", BYTES),
        ("SMEMBERS set", BYTES),
        ("HGETALL hash", BYTES),
        ("ZRANGE zset 0 -1 WITHSCORES", BYTES),
        ("XRANGE stream - +", BYTES),
        ("BITCOUNT string", WORK),
        ("SORT list LIMIT 0 1", WORK),
        ("SINTERCARD 2 set set", WORK),
        ("ZUNIONSTORE new 1 zset", WORK),
        ("LREM list 0 absent", WORK),
        ("LPOS list absent", WORK),
        ("SSCAN set 0 COUNT 9999 MATCH absent", WORK),
        ("PFCOUNT hll hll", WORK),
        ("INCRBYFLOAT new 1e4000", WORK),
        ("RANDOMKEY", WORK),
        ("FLUSHALL", WORK),
    ];
    let mut group = filled();
    let before = data(&group);
    for (request, limit) in cases {
        let replies = apply(&mut group, &[repeated(request, 1000)], LoggedBudget::Small);
        assert_exceeds(&replies[0], limit, request);
        assert!(data(&group) == before, "{request} has changed the state");
    }
}

#[test]
fn repeated_keys_and_options_are_charged() {
    let many = |word: &str| words(20_000, |_| word.to_owned());
    let cases = [
        (format!("MGET {}", many("string")), BYTES),
        (format!("XREAD STREAMS {} {}", many("stream"), many("0")), BYTES),
        (format!("XCLAIM stream readers me 0 {} FORCE", many("1-0")), BYTES),
        (format!("SUNION {}", many("set")), WORK),
        (format!("SINTERSTORE new {}", many("set")), WORK),
        (format!("ZUNIONSTORE new 20000 {}", many("zset")), WORK),
        (format!("ZDIFF 20000 {}", many("zset")), WORK),
        (format!("SORT list {}", many("GET #")), WORK),
        (format!("SORT list {} STORE new", many("GET absent*")), WORK),
        (format!("BITOP XOR new {} {}", many("string"), many("string string string")), WORK),
        (format!("KEYS *[{}a]b", "x".repeat(100_000)), WORK),
        (format!("SCAN 0 COUNT 99 MATCH *[{}a]b", "x".repeat(100_000)), WORK),
    ];
    let mut group = filled();
    let before = data(&group);
    for (request, limit) in &cases {
        let reply = match parsed(request) {
            // Unoptimised code needs many seconds to use up the standard budget.
            command if !is_full() => {
                apply(&mut group, &[exec([command])], LoggedBudget::Small).remove(0)
            }
            Parsed::Read(read) => group.execute_read(&read),
            Parsed::Write(write) => apply(&mut group, &[write], LoggedBudget::Standard).remove(0),
        };
        assert_exceeds(&reply, limit, request);
        assert!(data(&group) == before, "{request:.60} has changed the state");
    }
    group.run(&format!("SADD wide {}", "x".repeat(1 << 20)));
    assert_exceeds(&group.query("SRANDMEMBER wide -1000000"), BYTES, "SRANDMEMBER");
}

#[test]
fn linear_work_fits_budget() {
    let mut group = filled();
    for request in ["SETBIT string # 1", "GETBIT string #", "SADD set new#", "LREM list 1 #"] {
        let replies = apply(&mut group, &[repeated(request, 1000)], LoggedBudget::Small);
        assert!(matches!(replies[0], Reply::Array(_)), "{request}: {:?}", replies[0]);
    }
    // Each of these exceeds the small budget.
    for request in
        ["SORT list STORE new", "ZUNIONSTORE new 2 zset set", "ZDIFFSTORE new 2 set zset"]
    {
        let Parsed::Write(write) = parsed(request) else { panic!("{request}") };
        let replies = apply(&mut group, &[write], LoggedBudget::Small);
        assert!(matches!(replies[0], Reply::Integer(1..)), "{request}: {:?}", replies[0]);
    }
}

#[test]
fn oversized_reply_rolls_back_write() {
    let mut group = filled();
    group.run(&format!("RPUSH queue {}", words(20, |_| "x".repeat(1 << 16))));
    let replies =
        apply(&mut group, &[crate::support::group::write("LPOP queue 10")], LoggedBudget::Small);
    assert_exceeds(&replies[0], BYTES, "LPOP");
    assert_eq!(group.query("LLEN queue"), Reply::Integer(20));
}

#[test]
fn unbudgeted_entry_keeps_its_effects() {
    let mut group = filled();
    let reads = (0..4000).map(|_| parsed("GET string"));
    let write = exec([parsed("INCR n")].into_iter().chain(reads).chain([parsed("LPOP list 5")]));
    let replies = apply(&mut group, &[write], LoggedBudget::WithoutBudget);
    assert_exceeds(&replies[0], "its writes took effect", "GET");
    assert_eq!((group.query("GET n"), group.query("LLEN list")), (bulk("1"), Reply::Integer(1995)));

    let writes = [repeated("SETRANGE new# 8000000 x", 20)];
    assert_exceeds(&apply(&mut group, &writes, LoggedBudget::Standard)[0], BYTES, "SETRANGE");
    let replies = apply(&mut group, &writes, LoggedBudget::WithoutBudget);
    assert!(matches!(&replies[0], Reply::Array(replies) if replies.len() == 21));
    assert_eq!(group.query("STRLEN new19"), Reply::Integer(8_000_001));
}

#[test]
fn batch_ends_on_large_effects() {
    let mut group = Group::new();
    let writes: Vec<_> = (0..20)
        .map(|nth| crate::support::group::write(&format!("SETRANGE k{nth} 4194303 x")))
        .collect();
    let entries = entries(&group, &writes, LoggedBudget::Standard);
    let kontiki_kv::Applied { count, mut outcomes, .. } =
        group.machine.apply_prefix(&entries).unwrap();
    assert_eq!((count, outcomes.len(), group.machine.applied().index), (4, 4, Index(4)));
    outcomes.extend(group.machine.apply(&entries[count..]).unwrap().outcomes);
    assert_eq!(group.query("DBSIZE"), Reply::Integer(20));
}

/// Two replicas apply the same random writes. One also gets over-budget transactions in the same
/// batches. The other gets no-ops instead, and restarts occasionally.
#[test]
fn rollback_leaves_no_trace() {
    for seed in 0..12 {
        let mut random = Random(seed);
        let (mut tested, mut model) = (filled(), filled());
        let limit = Limit { bytes: u64::MAX / 2, ..Limit::default() };
        tested.machine.set_limit(limit);
        for round in 0..12 {
            let mut commands = |count: u64| -> Vec<Parsed> {
                let large = [
                    "RPUSH list x",
                    "LPOP list 300",
                    "SADD set y",
                    "SPOP set 200",
                    "DEL hash",
                    "HSET hash f v",
                    "RENAME zset other",
                    "RENAME other zset",
                    "ZADD zset 1 z",
                    "EXPIRE set 1000",
                    "COPY list copy REPLACE",
                    "MOVE copy 1",
                ];
                let mut generate = |_| match random.below(2) {
                    0 => Some(parsed(random.pick(&large))),
                    _ => {
                        let family = &FAMILIES[random.below(FAMILIES.len() as u64) as usize];
                        parse(&request(family, &mut random), 7).ok()
                    }
                };
                let all = (0..count).filter_map(&mut generate);
                all.filter(|command| !matches!(command.spread(), command::Spread::Everywhere))
                    .collect()
            };
            let (before, mut rolled_back, after) =
                (exec(commands(6)), commands(12), exec(commands(6)));
            if round % 4 == 0 {
                rolled_back.insert(rolled_back.len() / 2, parsed("FLUSHALL"));
            }
            rolled_back.extend((0..20).map(|nth| parsed(&format!("SETRANGE new{nth} 65535 x"))));
            let batch = [before, exec(rolled_back), after];
            let mut log = entries(&tested, &batch, LoggedBudget::Standard);
            log[1].1 = Some(payload(log[1].0.index.0, &batch[1], LoggedBudget::Small));
            let outcomes = tested.machine.apply(&log).unwrap().outcomes;
            log[1].1 = Some(payload(log[1].0.index.0, &exec([]), LoggedBudget::Small));
            let expected = model.machine.apply(&log).unwrap().outcomes;

            let case = format!("seed {seed}, round {round}");
            assert!(matches!(outcomes[1].verdict, Verdict::Done(Reply::Error(_))), "{case}");
            assert_eq!(outcomes[2], expected[2], "{case}");
            assert!(data(&tested) == data(&model), "{case}");
            model.machine = model.reopened();
            model.machine.set_limit(limit);
            for machine in [&mut tested.machine, &mut model.machine] {
                while machine.count_expiring().unwrap() {}
            }
            assert_eq!(
                tested.machine.key_counts().unwrap(),
                model.machine.key_counts().unwrap(),
                "{case}"
            );
        }
        assert_eq!(tested.reopened().state_hash().unwrap(), tested.hash());
    }
}

/// Whether a write fits must not depend on what a replica has cached, nor on how the log is
/// batched.
#[test]
fn replicas_agree_on_budget_boundary() {
    let setup = [
        format!("RPUSH small {}", words(200, |_| "x".to_owned())),
        format!("HSET medium {}", words(100, |nth| format!("field{nth} {}", "v".repeat(20)))),
    ];
    for request in ["COPY small new#", "COPY medium new#", "HGETALL medium", "COPY list new#"] {
        let mut exceeded = Vec::new();
        for times in (0..48).map(|step| 1.2_f64.powi(step) as usize) {
            let mut writes: Vec<_> =
                setup.iter().map(|line| crate::support::group::write(line)).collect();
            writes.push(repeated(request, times));
            let (mut warm, mut cold) = (small(), small());
            let in_one_batch = apply(&mut warm, &writes, LoggedBudget::Small).pop();
            apply(&mut cold, &writes[..2], LoggedBudget::Small);
            cold.machine = from_bytes(&cold);
            assert!(
                apply(&mut cold, &writes[2..], LoggedBudget::Small).pop() == in_one_batch,
                "{request} × {times}"
            );
            exceeded.push(matches!(in_one_batch, Some(Reply::Error(_))));
            if exceeded.ends_with(&[true]) {
                break;
            }
        }
        assert_eq!((exceeded.first(), exceeded.last()), (Some(&false), Some(&true)), "{request}");
    }
}

fn small() -> Group {
    let mut group = Group::new();
    group.run(&format!("RPUSH list {}", words(40, |_| "x".repeat(500))));
    group
}

/// Returns a machine whose rows are all serialized, as after reading them from disk.
fn from_bytes(group: &Group) -> Machine<MemStore> {
    let rows = group.machine.store().rows();
    let mut rows =
        rows.map(|(key, row)| (Bytes::copy_from_slice(key), Some(row.to_bytes().into()))).collect();
    let mut store = MemStore::new();
    store.commit(&mut rows, group.machine.applied()).unwrap();
    Machine::open(store).unwrap()
}

/// A store that fails after a given number of commits, as if its node were killed.
struct CrashingStore(MemStore, usize);

impl Store for CrashingStore {
    type View = <MemStore as Store>::View;

    fn get(&self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        self.0.get(key)
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Row)>, StoreError> {
        self.0.range(from, to, limit)
    }

    fn commit(&mut self, batch: &mut WriteSet, applied: LogId) -> Result<(), StoreError> {
        let bytes: usize = batch.iter().flat_map(|(_, row)| row).map(Row::weight).sum();
        assert!(bytes < 200 << 20, "a commit of {bytes} bytes");
        self.1 = self.1.checked_sub(1).ok_or_else(|| StoreError::new("killed"))?;
        self.0.commit(batch, applied)
    }

    fn applied(&self) -> LogId {
        self.0.applied()
    }

    fn view(&self) -> Result<Self::View, StoreError> {
        self.0.view()
    }
}

#[test]
fn huge_unbudgeted_entry_resumes_after_crash() {
    let lines = (0..28).flat_map(|nth| ["INCR n".to_owned(), format!("SETRANGE k{nth} 8000000 x")]);
    let lines: Vec<String> = lines.collect();
    let transaction =
        payload(1, &exec(lines.iter().map(|line| parsed(line))), LoggedBudget::WithoutBudget);
    let scripts =
        crate::commands::key_rules::script_entry(1, &[&lines[..2], &lines[2..50], &lines[50..]]);
    for payload in [transaction, scripts.to_bytes()] {
        let log = [(LogId::new(Term(1), Index(1)), Some(payload))];
        let mut machine = Machine::open(CrashingStore(MemStore::new(), 1)).unwrap();
        assert!(machine.apply(&log).is_err());
        let mut group = Group::with_store(machine.into_store().0);
        assert_eq!(group.machine.applied(), LogId::ZERO);
        assert_eq!(group.query("GET n"), bulk("21"));
        group.machine.apply(&log).unwrap();
        assert_eq!((group.query("GET n"), group.query("DBSIZE")), (bulk("28"), Reply::Integer(29)));
        assert_eq!(group.rows(), 29, "the checkpoint is gone");
    }
}

#[test]
fn batch_ends_on_large_recorded_replies() {
    let mut group = Group::new();
    group.run("SETRANGE k 4194303 x");
    let write =
        payload(1, &crate::support::group::write("GETEX k PERSIST"), LoggedBudget::Standard);
    let copies: Vec<_> =
        (2..22).map(|index| (LogId::new(Term(1), Index(index)), Some(write.clone()))).collect();
    group.machine.apply(&copies[..1]).unwrap();
    assert_eq!(group.machine.apply_prefix(&copies[1..]).unwrap().count, 4);
}

/// An in-place update defers its page writes, and a copy of the tree shares its nodes.
#[test]
fn deferred_pages_survive_copy_and_rollback() {
    let oversized = (0..20).map(|nth| parsed(&format!("SETRANGE new{nth} 65535 x")));
    let rolled_back = exec([parsed("DEL wide")].into_iter().chain(oversized));
    for second in [exec([parsed("COPY wide copy")]), rolled_back] {
        let mut group = Group::new();
        group.run(&format!("RPUSH wide {}", words(300, |_| "x".repeat(100))));
        // Replacing an element adds no page.
        apply(
            &mut group,
            &[crate::support::group::write("LSET wide 150 new"), second],
            LoggedBudget::Small,
        );
        group.machine = from_bytes(&group);
        assert_eq!(group.query("LINDEX wide 150"), bulk("new"));
    }
}
