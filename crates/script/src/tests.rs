//! Script tests against an in-memory state.

use kontiki_commands::command::scripts::ExecScripts;
use kontiki_commands::command::{Parsed, parse};
use kontiki_commands::{Access, Base, Run, ScriptEffects, SpeculationFailure};
use kontiki_kv::Machine;
use kontiki_types::{Index, LogTime};
use kontiki_values::MemStore;

use super::*;

mod functions;
mod isolation;
mod limits;

struct MemoryState(Machine<MemStore>);

impl Base for MemoryState {
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        self.0.inspect(look).is_ok()
    }
}

fn eval(text: &str) -> Eval {
    let source = Source::Text(Bytes::copy_from_slice(text.as_bytes()));
    Eval {
        source,
        keys: Vec::new(),
        args: Vec::new(),
        only_reads: false,
        seed: Seed(None),
        database: 0,
        user: None,
    }
}

/// Runs scripts sequentially in one interpreter, each against an empty state.
fn run(control: impl Control + Send + 'static, texts: &[&str]) -> Vec<String> {
    let texts: Vec<String> = texts.iter().map(|text| (*text).to_owned()).collect();
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    thread.spawn(move || run_on_this_thread(control, &texts)).unwrap().join().unwrap()
}

fn run_on_this_thread(control: impl Control + 'static, texts: &[String]) -> Vec<String> {
    let mut engine = Engine::new(1, control).unwrap();
    let state = MemoryState(Machine::open(MemStore::new()).unwrap());
    let run = |text: &String| {
        let mut speculation = Speculation::new(&state, &mut engine, LogTime(1_800_000_000_000));
        match speculation.execute_command(&eval(text).into()) {
            Reply::Bulk(text) | Reply::Error(text) => String::from_utf8_lossy(&text).into_owned(),
            other => format!("{other:?}"),
        }
    };
    texts.iter().map(run).collect()
}

/// A control that stops a script after a number of polls.
struct StopAfter(u32, Stop);

impl Control for StopAfter {
    fn look(&mut self) -> Option<Stop> {
        self.0 = self.0.saturating_sub(1);
        (self.0 == 0).then(|| self.1.clone())
    }
}

#[test]
fn endless_scripts_are_stopped() {
    for endless in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "while true do xpcall(function() while true do end end, function() while true do end end) end",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "while true do coroutine.wrap(function() while true do end end)() end",
        "local function f() return pcall(f) end while true do f() end",
        "while true do pcall(redis.call, 'get', 'x') end",
        "setmetatable({}, {__index = function(t, k) while true do end end}).x = nil
         local t = setmetatable({}, {__index = function() while true do end end}) return t.x",
        "table.sort({1, 2, 3}, function() while true do end end)",
        "return string.gsub('aaa', 'a', function() while true do end end)",
        "return string.find(string.rep('a', 60), string.rep('a*', 60) .. 'b')",
        "return string.match(string.rep('a', 100000), '.-b')  or string.rep('x', 10):find('y') or
         (function() while true do string.find(string.rep('a', 10000), '.-.-b') end end)()",
    ] {
        let stop = Stop::With(Bytes::from_static(b"ERR enough"));
        let replies = run(StopAfter(50, stop), &[endless]);
        assert!(replies[0].starts_with("ERR enough"), "{endless}: {}", replies[0]);
    }
}

#[test]
fn recursion_is_bounded() {
    for (deep, expected) in [
        ("local function f() return 1 + f() end return f()", "stack overflow"),
        ("local t = {} t[1] = t return t", "reached lua stack limit"),
        ("return string.find(string.rep('a', 1e5), string.rep('a?', 1e5))", "pattern too complex"),
        ("return #{unpack({}, 1, 1e7)}", "too many results to unpack"),
        ("return cjson.decode(string.rep('[', 1e5))", "too many nested"),
        ("return cmsgpack.unpack(string.rep('\\145', 1e6))", "too many nested"),
        ("return cmsgpack.unpack(string.rep('\\1', 1e6))", "too many results"),
        ("return struct.unpack(string.rep('b', 1e5), string.rep('x', 1e5))", "too many results"),
        ("local function f() return (string.gsub('a', 'a', f)) end return f()", "stack overflow"),
        ("return select(2, loadstring(string.rep('(', 1e5)))", "too many syntax levels"),
    ] {
        let replies = run((), &[deep]);
        assert!(replies[0].contains(expected), "{deep}: {}", replies[0]);
    }
}

/// Returns the effects and the reply of the first write of a speculative execution.
fn first_run(speculation: Speculation<'_>) -> Run {
    let effects = speculation.into_plan().unwrap().own.payload;
    ScriptEffects::decode(&effects).unwrap().runs.remove(0)
}

fn request() -> kontiki_commands::WriteRequest {
    kontiki_commands::WriteRequest {
        client: Default::default(),
        seq: kontiki_types::Seq(1),
        low: kontiki_types::Seq(1),
        deadline: LogTime(9),
        precondition: None,
        slot: Default::default(),
        command: Bytes::new(),
    }
}

#[test]
fn stopped_script_aborts_its_transaction() {
    let script: Parsed = eval("redis.call('set', 'a', 1) while true do end").into();
    let set = parse(&["SET", "b", "2"].map(Bytes::from), 0).unwrap();
    for commands in [vec![script.clone()], vec![set.clone(), script, set]] {
        let stop = Stop::With(Bytes::from_static(b"ERR enough"));
        let mut engine = Engine::new(1, StopAfter(50, stop)).unwrap();
        let state = MemoryState(Machine::open(MemStore::new()).unwrap());
        let mut speculation = Speculation::new(&state, &mut engine, LogTime(1));
        let write = ExecScripts { watched: Vec::new(), commands }.into();
        speculation.speculate(&request(), &write, usize::MAX).unwrap();
        let run = first_run(speculation);
        assert_eq!(run.commands, []);
        assert!(matches!(run.reply, Reply::Error(text) if text.starts_with(b"ERR enough")));
    }
}

#[test]
fn deferred_script_fails_speculation() {
    let mut engine = Engine::new(1, StopAfter(3, Stop::Later)).unwrap();
    let state = MemoryState(Machine::open(MemStore::new()).unwrap());
    let mut speculation = Speculation::new(&state, &mut engine, LogTime(1));
    let write = eval("while true do end").into();
    assert_eq!(
        speculation.speculate(&request(), &write, usize::MAX),
        Err(SpeculationFailure::Slow)
    );
    assert!(speculation.into_plan().is_none());
}
