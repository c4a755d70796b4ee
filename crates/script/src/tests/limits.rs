//! The time and memory limits. Time is counted in calls of [`Control::look`], never by the clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

/// A control with a memory limit of 8 MiB.
struct SmallHeap;

const OUT_OF_MEMORY: &str = "ERR not enough memory: a script may use at most 8388608 bytes";

impl Control for SmallHeap {
    fn memory_max(&self) -> usize {
        8 << 20
    }
}

/// A control that stops a script a few polls after it calls `redis.log`, which marks the end of its
/// setup.
#[derive(Default)]
struct StopAfterLog(Option<u32>);

impl Control for StopAfterLog {
    fn log(&mut self, _: u8, _: String) {
        self.0 = Some(20);
    }

    fn look(&mut self) -> Option<Stop> {
        let remaining = self.0.as_mut()?;
        *remaining = remaining.saturating_sub(1);
        (*remaining == 0).then(|| Stop::With(Bytes::from_static(b"ERR enough")))
    }
}

/// A control that counts polls.
struct CountPolls(Arc<AtomicUsize>);

impl Control for CountPolls {
    fn look(&mut self) -> Option<Stop> {
        self.0.fetch_add(1, Ordering::Relaxed);
        None
    }
}

/// Defines `s`, a string of 64 KiB; `many`, which has it 2,000 times; and `dag`, 31 small tables
/// with 4^30 paths through them.
const AMPLIFIERS: &str = "
    local s, many, dag = string.rep('x', 2^16), {}, {}
    for i = 1, 2000 do many[i] = s end
    for i = 1, 30 do dag = {dag, dag, dag, dag} end ";

#[test]
fn all_allocations_count_against_the_limit() {
    for greedy in [
        "return string.rep('x', 2^31 - 1)",
        "while true do s = s .. s end",
        "s = '[' .. string.rep('[],', 500) .. '0]' for i = 1, 2000 do many[i] = cjson.decode(s) end",
        "local t = {} for i = 1, 1e9 do t[i] = {} end",
        "local t = {} while true do t[#t + 1] = s .. #t end",
        "while true do pcall(string.rep, 'x', 1e9) end",
        "local t = {} while true do t[#t + 1] = coroutine.create(function() end) end",
        "local t = {} while true do t[#t + 1] = s:gmatch('x') end",
        "return #table.concat(many)",
        "return #string.format(string.rep('%s', 2000), unpack(many))",
        "return many",
        "return dag",
        "return {map = many}",
        "for i = 1, 2000 do many[i] = {err = s} end return many",
        "return redis.call('exists', unpack(many))",
        "return redis.pcall('exists', unpack(many))",
        "return redis.acl_check_cmd('exists', unpack(many))",
        "for i = 1, 2000 do redis.call('publish', 'c', s) end",
        "for i = 1, 2000 do redis.call('set', 'k', s) end",
        "return #cmsgpack.pack(many)",
        "return #cmsgpack.pack(unpack(many))",
        "return #cmsgpack.unpack('\\221\\0\\16\\0\\0' .. string.rep('\\144', 2^20))",
        "local t = {s} for i = 1, 12 do t = {t, t} end return #cjson.encode(t)",
        "return #cjson.decode('[' .. string.rep('[],', 2^19) .. '1]')",
        "return #struct.pack(string.rep('s', 2000), unpack(many))",
        "return #s:gsub('x', s)",
        "return #s:gsub('x', {x = s})",
        "return #s:gsub('x', function() return s end)",
        "return #s:gsub('.+', string.rep('%0', 2000))",
    ] {
        let replies = run(SmallHeap, &[&format!("{AMPLIFIERS}{greedy}"), "return 'recovered'"]);
        assert!(replies[0].starts_with(OUT_OF_MEMORY), "{greedy}: {:.200}", replies[0]);
        assert_eq!(replies[1], "recovered", "{greedy}");
    }
}

#[test]
fn garbage_does_not_count() {
    for wasteful in [
        // Large garbage beside many small live objects, which make a collection slow.
        "local live = {} for i = 1, 40000 do live[i] = {} end
         for i = 1, 500 do local _ = s .. i end",
        "for i = 1, 500 do redis.call('echo', s) end",
        "for i = 1, 500 do redis.call('setnx', 'k', s) end",
        "for i = 1, 500 do cmsgpack.pack(s, i) end",
        // The VM itself allocates nothing in these.
        "for i = 1, 100000 do redis.call('ping') end",
        "s = '[' .. string.rep('[],', 500) .. '0]' for i = 1, 400 do cjson.decode(s) end",
    ] {
        let replies = run(SmallHeap, &[&format!("{AMPLIFIERS}{wasteful} return 'fits'")]);
        assert_eq!(replies, ["fits"], "{wasteful}");
    }
}

#[test]
fn script_cache_does_not_exhaust_memory() {
    let scripts: Vec<String> =
        (0..100).map(|number| format!("return #'{number:03}{}'", "x".repeat(200_000))).collect();
    let replies = run(SmallHeap, &scripts.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(replies, ["Integer(200003)"; 100]);
}

#[test]
fn transaction_scripts_share_the_limit() {
    let state = MemoryState(Machine::open(MemStore::new()).unwrap());
    let mut engine = Engine::new(1, SmallHeap).unwrap();
    for (script, count, fits) in [
        ("return string.rep('x', 2^16)", 200, false),
        ("error(string.rep('x', 2^16))", 200, false),
        ("return string.rep('x', 2^16)", 20, true),
    ] {
        let mut commands = vec![parse(&["SET", "k", "v"].map(Bytes::from), 0).unwrap()];
        commands.resize(count, eval(script).into());
        let write = ExecScripts { watched: Vec::new(), commands }.into();
        engine.begin_batch();
        let mut speculation = Speculation::new(&state, &mut engine, LogTime(1));
        speculation.speculate(&request(), &write, usize::MAX).unwrap();
        let run = first_run(speculation);
        let failed = functions::text(&run.reply).starts_with(OUT_OF_MEMORY);
        assert_eq!((failed, run.commands.is_empty()), (!fits, !fits), "{script}");
    }
}

#[test]
fn function_descriptions_are_charged() {
    let code = "#!lua name=a
        local s = ('x'):rep(2^16)
        for i = 1, 200 do
          redis.register_function{function_name = 'f' .. i, callback = function() end, description = s}
        end";
    let state = MemoryState(Machine::open(MemStore::new()).unwrap());
    let mut engine = Engine::new(1, SmallHeap).unwrap();
    let load = parse(&["FUNCTION", "LOAD", code].map(Bytes::from), 0).unwrap();
    let reply = Speculation::new(&state, &mut engine, LogTime(1)).execute_command(&load);
    assert_eq!(functions::text(&reply), OUT_OF_MEMORY);
}

/// Each of these would finish within a few thousand instructions if only instructions counted.
#[test]
fn long_operations_can_be_stopped() {
    let prelude = "
        local numbers, sparse, sink = {}, {}
        for i = 1, 50000 do numbers[i], sparse[i] = i * 7919 % 50021, i end
        for i = 1, 50000 do sparse[i] = nil end
        local long, digits = string.rep('a', 2^18), string.rep('1', 2^18)
        local greater = long .. 'b'
        redis.log(0, 'ready') ";
    for long in [
        "table.sort(numbers)",
        "table.sort(numbers, rawequal)",
        "table.insert({}, -2^31, 1)",
        "table.remove(numbers, 1)",
        "table.concat(numbers)",
        "table.maxn(numbers)",
        "table.foreach(numbers, coroutine.running)",
        "table.foreachi(numbers, coroutine.running)",
        "for i = 1, 50 do next(sparse) end",
        "for i = 1, 50 do sink = long < greater end",
        "for i = 1, 50 do sink = long .. i end",
        "for i = 1, 50 do sink = digits + 1 end",
        "for i = 1, 50 do unpack(numbers, 1, 7000) end",
        "for i = 1, 50 do collectgarbage() end",
        "for i = 1, 50 do redis.sha1hex(long) end",
        "for i = 1, 50 do long:find('b', 1, true) end",
        "for i = 1, 50 do long:upper() end",
        "long:find('%bab')",
        "long:find('[' .. digits .. 'a]*b')",
        "long:gsub('', string.rep('%1', 1e4))",
        "for _ in long:gmatch('a-b') do end",
        "loadstring('return x' .. string.rep(' or x', 2000))",
        "cjson.encode(dag)",
        "cjson.encode(long)",
        "cjson.decode('[' .. string.rep('1,', 30000) .. '1]')",
        "cmsgpack.pack(dag)",
        "struct.size(string.rep('b', 30000))",
        "return dag",
        // No single coroutine runs many instructions.
        "local function f(n) if n > 0 then for i = 1, 9 do coroutine.wrap(f)(n - 1) end end end f(99)",
    ] {
        let script = format!("{AMPLIFIERS}{prelude}{long}");
        let replies = run(StopAfterLog::default(), &[&script]);
        assert!(replies[0].starts_with("ERR enough"), "{long}: {:.200}", replies[0]);
    }
}

#[test]
fn colliding_keys_cost_fuel() {
    // The halves of these numbers add up to the same hash.
    let script = "
        local keys, t = {}, {}
        for i = 1, 1000 do keys[i] = struct.unpack('<d', struct.pack('<i4i4', -i, 2^30 + i)) end
        redis.log(0, 'ready')
        for i = 1, 1000 do t[keys[i]] = true end";
    assert!(run(StopAfterLog::default(), &[script])[0].starts_with("ERR enough"));
}

#[test]
fn quadratic_rehash_can_be_stopped() {
    // A table with 2^n nodes takes a number's hash modulo 2^n - 1. So these keys all collide once
    // the last one doubles the table, and not before.
    let script = "
        local function key(i) return (struct.unpack('<d', struct.pack('<i4i4', 16383 * i - 2^30, 2^30))) end
        local t, last = {}, key(8193)
        for i = 1, 8192 do t[key(i)] = {} end
        redis.log(0, 'ready')
        t[last] = true";
    assert!(run(StopAfterLog::default(), &[script])[0].starts_with("ERR enough"));
}

#[test]
fn slow_compilation_is_deferred() {
    let quadratic = format!("return x{}", " or x".repeat(20_000));
    let library = format!("#!lua name=a\n{quadratic}");
    for words in
        [["EVAL", &quadratic, "0"], ["SCRIPT", "LOAD", &quadratic], ["FUNCTION", "LOAD", &library]]
    {
        let words = words.map(|word| Bytes::copy_from_slice(word.as_bytes()));
        let Ok(Parsed::Write(write)) = parse(&words, 0) else { panic!("not a write") };
        let mut engine = Engine::new(1, StopAfter(5, Stop::Later)).unwrap();
        let state = MemoryState(Machine::open(MemStore::new()).unwrap());
        let mut speculation = Speculation::new(&state, &mut engine, LogTime(1));
        assert_eq!(
            speculation.speculate(&request(), &write, usize::MAX),
            Err(SpeculationFailure::Slow)
        );
    }
}

#[test]
fn large_script_compiles_without_deferral() {
    let lines = (0..5000).map(|line| format!("if ARGV[{line}] then return 'line {line}' end\n"));
    let script = Bytes::from(lines.collect::<String>());
    assert_eq!(Engine::new(1, StopAfter(2, Stop::Later)).unwrap().check(&script), Ok(()));
}

#[test]
fn interning_similar_strings_is_linear() {
    // Every comparison with an interned string costs fuel.
    let polls = |count: usize, before: usize, after: usize| {
        let script = format!(
            "local before, after, t = ('x'):rep({before}), ('x'):rep({after}), {{}}
             for i = 1, {count} do t[before .. 100000 + i .. after] = i end"
        );
        let polls = Arc::new(AtomicUsize::new(0));
        assert_eq!(run(CountPolls(Arc::clone(&polls)), &[&script]), ["Nil"]);
        polls.load(Ordering::Relaxed)
    };
    for (before, after) in [(7, 480), (250, 250), (300, 200), (500, 0), (20, 100)] {
        let (few, many) = (polls(1000, before, after), polls(8000, before, after));
        assert!(many < 12 * few, "{before}, {after}: {few} polls, then {many}");
    }
}
