//! Speculative execution and effects replication. A "script" in these tests is a list of requests,
//! passed as its arguments.

use bytes::Bytes;
use kontiki_commands::command::scripting::seed::Seed;
use kontiki_commands::command::scripts::{self, Eval, Source};
use kontiki_commands::command::txn::legacy_v2::TxnStep;
use kontiki_commands::command::{self, Parsed, parse};
use kontiki_commands::{
    Access, Base, Interpreter, KeyRow, Proposal, Speculation, SpeculationFailure, TxnId,
};
use kontiki_commands::{Body, Execution, ScriptEffects, execute_batch};
use kontiki_kv::{KeyView, Machine, Verdict};
use kontiki_types::{Index, LogTime, Seq, Slot};
use kontiki_values::{MemStore, Reply, Store};

use crate::ownership::ImportingOwnership;
use crate::support::group::{Group, WINDOW, Write, args, bulk, done};
use crate::support::requests::{FAMILIES, Random, request};

/// The separator between the words of a request.
const SPACE: u8 = 0x1f;

struct Applied<'a>(&'a Machine<MemStore>);

impl Base for Applied<'_> {
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        self.0.inspect(look).is_ok()
    }
}

/// The applied state of a store that exceeds `maxmemory`.
struct Full<'a>(Applied<'a>);

impl Base for Full<'_> {
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        self.0.look(look)
    }

    fn is_full(&self) -> bool {
        true
    }
}

/// An interpreter that executes a script's arguments as requests.
pub struct Requests;

impl Interpreter for Requests {
    fn run(&mut self, script: &Eval, speculation: &mut Speculation<'_>) -> Reply {
        if let Source::Text(text) = &script.source
            && !text.is_empty()
        {
            speculation.cache_script(text, kontiki_commands::sha1_hex(text).as_bytes());
        }
        let replies = script.args.iter().map(|request| {
            if request[..] == *b"IGNORE-LIMIT" {
                speculation.ignore_limit();
                return Reply::Ok;
            }
            let words: Vec<Bytes> =
                request.split(|byte| *byte == SPACE).map(Bytes::copy_from_slice).collect();
            match parse(&words, 7) {
                Ok(command) => speculation.execute_command(&command),
                Err(error) => error,
            }
        });
        Reply::Array(replies.collect())
    }
}

pub fn script(requests: &[Vec<Bytes>]) -> command::Write {
    let join = |words: &Vec<Bytes>| Bytes::from(words.join(&SPACE));
    let args = requests.iter().map(join).collect();
    let source = Source::Text(Bytes::new());
    Eval {
        source,
        keys: Vec::new(),
        args,
        only_reads: false,
        seed: Seed(None),
        database: 0,
        user: None,
    }
    .into()
}

/// Builds a client's script from requests with space-separated words.
pub fn write(connection: u64, requests: &[&str]) -> Write {
    let requests: Vec<_> = requests.iter().map(|request| args(request)).collect();
    Write::from_command(connection, 1, Slot::of(b"a"), &script(&requests))
}

/// Executes the writes speculatively on the current state, and returns their entry in the
/// format of cluster version 2, which needs no coordinator. All of them must succeed.
pub fn entry(group: &Group, now: u64, writes: &[Write]) -> Proposal {
    entry_on(&Applied(&group.machine), now, writes)
}

pub fn entry_on(base: &dyn Base, now: u64, writes: &[Write]) -> Proposal {
    let writes: Vec<Bytes> =
        writes.iter().map(|write| write.clone().proposal().to_bytes()).collect();
    // Room for a reply with the longest string, plus overhead.
    const BYTES_MAX: usize = 16 << 20;
    let Execution { plan, outcomes, .. } =
        execute_batch(base, &mut Requests, LogTime(now), BYTES_MAX, &writes);
    assert!(outcomes.iter().all(Result::is_ok));
    let plan = plan.expect("a plan");
    let mut effects = ScriptEffects::decode(&plan.own.payload).unwrap();
    base.look(&mut |_, applied| effects.directly_after = plan.keyspace.map(|_| applied));
    Proposal { timestamp: LogTime(now), body: Body::Effects(Box::new(effects)) }
}

fn replies(replies: impl IntoIterator<Item = Reply>) -> Verdict {
    done(Reply::Array(replies.into_iter().collect()))
}

fn numbers<const N: usize>(numbers: [i64; N]) -> Verdict {
    replies(numbers.map(Reply::Integer))
}

#[test]
fn script_takes_effect_once() {
    let mut group = Group::new();
    group.run("SET a 5");
    let entry = entry(&group, 0, &[write(1, &["INCR a", "SET b x"])]);
    assert_eq!(group.query("GET a"), bulk("5"));
    let expected = replies([Reply::Integer(6), Reply::Ok]);
    assert_eq!(group.apply(&[entry.clone(), entry.clone()]), [expected.clone(), expected.clone()]);
    group.run("SET a 100");
    // The reply was lost, so the script is rerun. The result of the first run must win.
    let rerun = self::entry(&group, 0, &[write(1, &["INCR a", "SET b x"])]);
    assert_eq!(group.apply(&[rerun]), [expected]);
    assert_eq!(group.query("MGET a b"), Reply::Array(vec![bulk("100"), bulk("x")]));
}

#[test]
fn changed_read_set_is_stale() {
    for (change, is_stale) in [
        ("SET a 1", true),
        ("DEL a", true),
        ("PEXPIRE a 5000", true),
        ("SET absent x", true),
        ("SET written x", false),
        ("SET {a}other x", false),
        ("DEL {absent}other", false),
    ] {
        let mut group = Group::new();
        for request in ["SET a 1", "SET {absent}other 1", "SET written 1"] {
            group.run(request);
        }
        let requests = ["GET a", "EXISTS absent", "SET written 2", "SET new 1"];
        let entry = entry(&group, 0, &[write(1, &requests)]);
        group.run(change);
        let verdict = group.write(entry);
        assert_eq!(verdict == Verdict::Stale, is_stale, "{change}: {verdict:?}");
        assert_eq!(group.query("EXISTS new"), Reply::Integer(i64::from(!is_stale)));
    }
}

#[test]
fn ignore_limit_is_per_script() {
    let group = Group::new();
    let needs_memory = |scripts: &[&[&str]]| {
        let write =
            |(at, script): (usize, &&[&str])| write(at as u64, script).proposal().to_bytes();
        let writes: Vec<Bytes> = scripts.iter().enumerate().map(write).collect();
        let plan =
            execute_batch(&Applied(&group.machine), &mut Requests, LogTime(0), 1 << 20, &writes)
                .plan;
        plan.expect("a plan").needs_memory
    };
    assert!(needs_memory(&[&["SET a 1"]]) && !needs_memory(&[&["DEL a", "GET a"]]));
    assert!(!needs_memory(&[&["IGNORE-LIMIT", "SET a 1"], &["GET a"]]));
    assert!(needs_memory(&[&["IGNORE-LIMIT", "SET a 1"], &["SET a 2"]]));
}

/// Returns an EXEC of `commands` by a client that has watched keys at these versions.
fn exec(connection: u64, watched: &[(&'static str, u64)], commands: &[command::Write]) -> Write {
    let watched = watched.iter().map(|&(key, version)| (key.into(), version)).collect();
    let commands = commands.iter().cloned().map(Parsed::Write).collect();
    Write::from_command(connection, 1, Slot::of(b"a"), &scripts::exec(watched, commands))
}

#[test]
fn watch_sees_earlier_writes_of_the_same_batch() {
    for (earlier, aborts) in
        [("INCR w", true), ("DEL w", true), ("GET w", false), ("INCR b", false)]
    {
        let mut group = Group::new();
        group.run("SET w 1");
        let watching = exec(2, &[("w", group.version("w"))], &[script(&[args("INCR a")])]);
        let entry = entry(&group, 0, &[write(1, &[earlier]), watching]);
        assert_eq!(group.apply(&[entry])[1] == done(Reply::NilArray), aborts, "{earlier}");
        assert_eq!(group.query("EXISTS a"), Reply::Integer(i64::from(!aborts)), "{earlier}");
    }
}

/// A flush modifies a watched key only if it exists, so the transaction waits for it to be applied.
#[test]
fn watch_is_checked_after_an_earlier_flush_of_the_same_batch() {
    for (key, aborts) in [("w", true), ("absent", false)] {
        let mut group = Group::new();
        group.run("SET w 1");
        let watching = exec(2, &[(key, group.version(key))], &[script(&[args("INCR a")])]);
        let flush = write(1, &["FLUSHALL"]);
        let batch = [&flush, &watching].map(|write| write.clone().proposal().to_bytes());
        let outcomes =
            execute_batch(&Applied(&group.machine), &mut Requests, LogTime(0), 1 << 20, &batch)
                .outcomes;
        assert_eq!(outcomes[1], Err(SpeculationFailure::NotAlone), "{key}");
        group.write(entry(&group, 0, &[flush]));
        let verdict = group.write(entry(&group, 0, &[watching]));
        assert_eq!(verdict == done(Reply::NilArray), aborts, "{key}");
    }
}

#[test]
fn watch_waits_for_txn_lock() {
    let mut group = Group::of(ImportingOwnership::open_machine(MemStore::new()));
    group.run("SET w 1");
    let watching = exec(2, &[("w", group.version("w"))], &[script(&[args("INCR a")])]);
    let id = TxnId { client: watching.request.client, seq: Seq(9) };
    let step = |connection, step| {
        let step = command::Write::TxnV2 { step: Box::new(step) };
        Write::from_command(connection, 1, Slot::of(b"w"), &step).proposal()
    };
    let lock = TxnStep::Hold {
        id,
        coordinator_slot: Slot::of(b"elsewhere"),
        deadline: LogTime(WINDOW),
        keys: vec!["w".into()],
        unread: Vec::new(),
        watched: Vec::new(),
        frees: false,
        request_id: None,
    };
    group.write(step(3, lock));
    let early = entry(&group, 0, std::slice::from_ref(&watching));
    assert!(matches!(group.write(early), Verdict::Closed { .. }));
    assert!(group.last.effective_scripts.is_empty());
    let keys = vec![("w".into(), Some(None))];
    group.write(step(4, TxnStep::Release { id, keys, record: None }));
    assert_eq!(group.write(entry(&group, 0, &[watching])), done(Reply::NilArray));
}

#[test]
fn only_executing_entry_is_effective() {
    let mut group = Group::new();
    let [first, stale] = [1, 2].map(|client| entry(&group, 0, &[write(client, &["INCR a"])]));
    assert_eq!(
        group.apply(&[first.clone(), stale, first.clone()]),
        [numbers([1]), Verdict::Stale, numbers([1])]
    );
    assert_eq!(group.last.effective_scripts, [Index(1)]);
    assert_eq!(group.write(first), numbers([1]));
    assert!(group.last.effective_scripts.is_empty());
}

#[test]
fn oom_rejects_only_first_write_of_script() {
    let mut group = Group::new();
    group.run("RPUSH queue job");
    let oom = || Reply::Error("OOM command not allowed when used memory > 'maxmemory'.".into());
    let pop = || script(&[args("LPOP queue")]);
    let writes = [
        write(1, &["LLEN queue", "RPUSH queue more", "INCR sent"]),
        // A plain command that needs memory aborts the whole transaction.
        exec(2, &[], &[pop(), crate::support::group::write("INCR sent")]),
        write(3, &["LPOP queue", "INCR done"]),
        exec(4, &[], &[pop(), script(&[args("INCR sent")])]),
    ];
    let entry = entry_on(&Full(Applied(&group.machine)), 0, &writes);
    assert_eq!(
        group.apply(&[entry]),
        [
            replies([Reply::Integer(1), oom(), oom()]),
            done(oom()),
            replies([bulk("job"), Reply::Integer(1)]),
            replies([Reply::Array(vec![Reply::Nil]), Reply::Array(vec![oom()])]),
        ]
    );
    assert_eq!(group.query("MGET done sent"), Reply::Array(vec![bulk("1"), Reply::Nil]));
}

#[test]
fn batched_scripts_see_each_other() {
    let mut group = Group::new();
    let writes = [1, 2, 3].map(|connection| write(connection, &["INCR a"]));
    let entry = entry(&group, 0, &writes);
    assert_eq!(group.apply(&[entry]), [numbers([1]), numbers([2]), numbers([3])]);
    assert_eq!(group.query("GET a"), bulk("3"));
}

#[test]
fn duplicate_in_batch_makes_others_stale() {
    let mut group = Group::new();
    let [first, second] = [1, 2].map(|connection| write(connection, &["INCR a"]));
    let before = entry(&group, 0, std::slice::from_ref(&first));
    let both = entry(&group, 0, &[first, second.clone()]);
    assert_eq!(group.apply(&[before, both]), [numbers([1]), numbers([1]), Verdict::Stale]);
    let rerun = entry(&group, 0, &[second]);
    assert_eq!(group.write(rerun), numbers([2]));
}

#[test]
fn predecessor_may_be_in_same_entry() {
    let mut group = Group::new();
    let follower = |after| {
        let mut second = write(1, &["APPEND a 2"]).low(1).after(after);
        second.request.seq = Seq(after + 1);
        second
    };
    let missing = entry(&group, 0, &[follower(1)]);
    assert_eq!(group.write(missing), Verdict::Retry);
    let both = entry(&group, 0, &[write(1, &["APPEND a 1"]), follower(1)]);
    assert_eq!(group.apply(&[both]), [numbers([1]), numbers([2])]);
    assert_eq!(group.query("GET a"), bulk("12"));
}

#[test]
fn keyspace_read_requires_adjacent_entry() {
    for (between, is_stale) in [(None, false), (Some("SET far x"), true)] {
        let mut group = Group::new();
        group.run("SET a 1");
        let entry = entry(&group, 0, &[write(1, &["SET b 1", "DBSIZE"])]);
        if let Some(request) = between {
            group.run(request);
        }
        let expected =
            if is_stale { Verdict::Stale } else { replies([Reply::Ok, Reply::Integer(2)]) };
        assert_eq!(group.write(entry), expected);
    }
}

/// Time is frozen during a script, so a key with a 1 ms TTL lives until the script ends, even if
/// the entry is applied much later.
#[test]
fn commands_use_speculation_time() {
    let mut group = Group::new();
    let entry = entry(&group, 1_000, &[write(1, &["SET a 1 PX 1", "APPEND a 2"]).at(1_000)]);
    group.tick(1_500);
    assert_eq!(group.write(entry), replies([Reply::Ok, Reply::Integer(2)]));
    assert_eq!(group.query("EXISTS a"), Reply::Integer(0));
    group.tick(1_500);
    assert_eq!(contents(&group.machine), []);
}

#[test]
fn expiry_invalidates_read_set() {
    let mut group = Group::new();
    group.run("SET a 1 PX 10");
    let early = entry(&group, 5, &[write(1, &["INCR a"])]);
    group.tick(10);
    assert_eq!(group.write(early), Verdict::Stale);
    let late = entry(&group, 10, &[write(1, &["INCR a"])]);
    assert_eq!(group.write(late), numbers([1]));
}

/// The state is ahead of the execution's timestamp. A script must not find one key expired, and its
/// own key with the same deadline alive.
#[test]
fn new_key_cannot_outlive_a_key_found_expired() {
    let mut group = Group::new();
    group.run("SET old 1 PXAT 10");
    group.tick(10);
    for (set, expected) in
        [("SET a 1 PXAT 10", Some(SpeculationFailure::Stale)), ("SET a 1 PXAT 11", None)]
    {
        let batch = [write(1, &[set, "GET old", "GET a"]).proposal().to_bytes()];
        let mut results =
            execute_batch(&Applied(&group.machine), &mut Requests, LogTime(5), 1 << 20, &batch)
                .outcomes;
        assert_eq!(results.remove(0).err(), expected, "{set}");
    }
}

fn contents(machine: &Machine<MemStore>) -> Vec<KeyRow> {
    let view = machine.store().view().unwrap();
    let view = KeyView::open(view, machine.applied()).unwrap();
    view.page(b"", 0, u64::MAX, None, u64::MAX).unwrap().rows
}

/// Random requests of all kinds must have the same results in a script as in a transaction.
#[test]
fn script_matches_transaction() {
    let mut random = Random(11);
    let (mut scripted, mut plain) = (Group::new(), Group::new());
    let mut now = 1_000_000;
    for round in 1..kontiki_testkit::form::scaled(3_000, 500) {
        now += random.below(3) * 500_000;
        // Tick, as the leader does when a key expires.
        scripted.tick(now);
        plain.tick(now);
        let family = &FAMILIES[random.below(FAMILIES.len() as u64) as usize];
        let mut requests: Vec<_> =
            (0..1 + random.below(6)).map(|_| request(family, &mut random)).collect();
        if random.below(20) == 0 {
            requests.push(args("FLUSHALL"));
        }
        if random.below(10) == 0 {
            requests.push(args(["DBSIZE", "KEYS *", "SCAN 0 COUNT 100"][random.below(3) as usize]));
        }
        requests.retain(|words| !words.iter().any(|word| word.contains(&SPACE)));
        let commands: Vec<Result<Parsed, Reply>> =
            requests.iter().map(|words| parse(words, 7)).collect();
        let slot = Slot::of(b"a");
        let write = Write::from_command(round, 1, slot, &script(&requests)).at(now);
        let Verdict::Done(Reply::Array(ours)) = scripted.write(entry(&scripted, now, &[write]))
        else {
            panic!("round {round}: {requests:?}")
        };
        let valid = commands.iter().filter_map(|command| command.clone().ok()).collect();
        let exec = command::Write::Exec { watched: Vec::new(), commands: valid };
        let exec = Write::from_command(round, 1, slot, &exec).at(now).proposal();
        let Verdict::Done(Reply::Array(theirs)) = plain.write(exec) else { panic!("{round}") };
        let mut theirs = theirs.into_iter();
        for ((ours, command), words) in ours.into_iter().zip(commands).zip(&requests) {
            let expected = command.map_or_else(|error| error, |_| theirs.next().unwrap());
            // Our reply has been through the log, so round-trip the expected one too.
            let mut bytes = Vec::new();
            expected.encode(&mut bytes);
            let expected = Reply::decode(&bytes.into()).unwrap();
            // A script may pick a different key, because it orders its own uncommitted writes
            // differently.
            if words[0].eq_ignore_ascii_case(b"RANDOMKEY") && matches!(expected, Reply::Bulk(_)) {
                assert!(matches!(ours, Reply::Bulk(_)), "round {round}: {ours:?}");
                continue;
            }
            assert_eq!(ours, expected, "round {round}: {words:?} of {requests:?}");
        }
        let (ours, theirs) = (contents(&scripted.machine), contents(&plain.machine));
        assert_eq!(ours, theirs, "round {round}: {requests:?}");
    }
}
