//! Sandbox tests: scripts cannot affect each other, load bytecode, or exploit known Lua
//! vulnerabilities.

use std::sync::mpsc;

use super::functions::{execute_all, text};
use super::*;

/// Defines `walk(visit)`, which visits every table that a script can reach, except its arguments.
const WALK: &str = "
    local function walk(visit)
      local seen = {[KEYS] = true, [ARGV] = true}
      local function enter(value)
        if type(value) == 'table' then
          if seen[value] then return end
          seen[value] = true
          for _, field in pairs(value) do enter(field) end
          visit(value)
        end
        if getmetatable(value) then enter(getmetatable(value)) end
      end
      enter(_G)
    end ";

#[test]
fn shared_tables_are_read_only() {
    let script = "
        local tables = 0
        walk(function(t)
          tables = tables + 1
          for _, write in ipairs {
            function() t.leak = 1 end,
            function() t[next(t)] = nil end,
            function() rawset(t, 'leak', 1) end,
            function() table.insert(t, 1) end,
            function() table.insert(t, 1, 1) end,
            function() setmetatable(t, {}) end,
            function() setmetatable({}, {__newindex = t}).leak = 1 end,
          } do
            local ok, problem = pcall(write)
            assert(not ok and problem:find('readonly table'), problem)
          end
        end)
        return tables";
    // `_G`, ten libraries, and the metatables of `_G` and of strings.
    assert_eq!(run((), &[&format!("{WALK}{script}")]), ["Integer(13)"]);

    let library = format!(
        "#!lua name=a\nredis.register_function('f', function(KEYS, ARGV) {WALK}{script} end)"
    );
    let replies = execute_all(&[&["FUNCTION", "LOAD", &library], &["FCALL", "f", "0"]]);
    assert_eq!(text(&replies[1]), "Integer(13)");
}

#[test]
fn small_and_large_arguments_get_fresh_tables() {
    let script = "ARGV[#ARGV + 1] = KEYS[1] return #table.concat(ARGV)";
    for (count, length) in [(0, 0), (31, 1), (32, 1), (1, 4095), (1, 4096)] {
        let arg = "x".repeat(length);
        let command = [vec!["EVAL", script, "1", "k"], vec![arg.as_str(); count]].concat();
        for reply in execute_all(&[&command, &command]) {
            assert_eq!(text(&reply), format!("Integer({})", count * length + 1));
        }
    }
}

#[test]
fn state_does_not_leak_between_scripts() {
    let probe = "
        local function try(...) return select(2, pcall(...)) end
        return cjson.encode {
          #_G, #string, #ARGV, KEYS.leak or false, try(function() return leak end), 1 / 3,
          try(cjson.encode, {{{1}}}), try(cjson.decode, '[[[1]]]'), try(cjson.encode, 1 / 0),
          try(cjson.encode, {[100] = 1}), tostring(try(cjson.decode, 'nan')),
          cjson.encode_keep_buffer(), redis.call('get', 'k'), math.random(1e9),
        }";
    let expected = run((), &["return 1", probe]).remove(1);
    assert!(expected.starts_with("[0,0,0,false,"), "{expected}");
    for attempt in [
        "leak = 1",
        "table.insert(_G, 1)",
        "table.insert(string, 1)",
        "KEYS.leak = 1 ARGV[1] = 'x'",
        "loadstring('leak = 1')()",
        "coroutine.wrap(function() leak = 1 end)()",
        "cjson.encode_number_precision(2)",
        "cjson.encode_max_depth(1) cjson.decode_max_depth(1) error('fails')",
        "cjson.encode_invalid_numbers('null') cjson.decode_invalid_numbers(false)",
        "cjson.encode_sparse_array(true) cjson.encode_keep_buffer(false)",
        "redis.setresp(3)",
        "math.randomseed(7)",
        "math.random()",
    ] {
        assert_eq!(run((), &[attempt, probe])[1], expected, "{attempt}");
    }
}

#[test]
fn gc_cannot_be_disabled() {
    let garbage = "
        for i = 1, 2000 do local _ = string.rep('x', 10000 + i) end
        return tostring(collectgarbage('count') < 4000)";
    for setting in ["'stop'", "'setpause', 1e6", "'setstepmul', 1"] {
        assert_eq!(run((), &[&format!("collectgarbage({setting})"), garbage])[1], "true");
    }
}

#[test]
fn random_seed_differs_per_script() {
    let replies = run((), &["return math.random(1e9)"; 2]);
    assert_ne!(replies[0], replies[1]);
}

/// After a leader change, another interpreter with another history executes the call.
#[test]
fn seeded_call_draws_the_same_numbers_in_every_interpreter() {
    let text = "redis.call('sadd', 's', unpack({1, 2, 3, 4, 5, 6, 7, 8, 9}))
        return {math.random(1e9), redis.call('srandmember', 's', -20), math.random(1e9)}";
    let draw = |engine: &mut Engine, seed| {
        let state = MemoryState(Machine::open(MemStore::new()).unwrap());
        let mut unused = Engine::new(0, ()).unwrap();
        let mut speculation = Speculation::new(&state, &mut unused, LogTime(1));
        engine.run(&Eval { seed: Seed(Some(seed)), ..eval(text) }, &mut speculation)
    };
    let [mut first, mut second] = [1, 2].map(|seed| Engine::new(seed, ()).unwrap());
    let reply = draw(&mut first, 7);
    assert!(matches!(reply, Reply::Array(_)), "{reply:?}");
    assert_ne!(draw(&mut second, 8), reply);
    assert_eq!(draw(&mut second, 7), reply);
    assert_eq!(draw(&mut first, 7), reply);
}

#[test]
fn unsafe_globals_are_absent() {
    for name in "getfenv setfenv newproxy debug io package require dofile loadfile".split(' ') {
        let replies = run((), &[&format!("return {name}")]);
        assert!(replies[0].contains("nonexistent global variable"), "{name}: {}", replies[0]);
    }
}

#[test]
fn os_has_only_a_clock() {
    let script = "local start = os.clock() repeat until os.clock() > start
        return next(os) .. ' ' .. tostring(next(os, 'clock'))";
    assert_eq!(run((), &[script]), ["clock nil"]);
}

#[test]
fn bytecode_is_never_loaded() {
    let mut engine = Engine::new(1, ()).unwrap();
    let state = MemoryState(Machine::open(MemStore::new()).unwrap());
    let mut speculation = Speculation::new(&state, &mut engine, LogTime(1));
    let mut send = |words: &[&[u8]]| {
        let words: Vec<Bytes> = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        speculation.execute_command(&parse(&words, 0).unwrap().without_seed())
    };
    let Reply::Bulk(code) = send(&[b"EVAL", b"return string.dump(function() end)", b"0"]) else {
        panic!("no bytecode");
    };
    let library = [b"#!lua name=a\n", &code[..]].concat();
    let loadstring = b"assert(loadstring(ARGV[1]))";
    let load = b"assert(load(function() return table.remove(ARGV) end))";
    for reply in [
        send(&[b"EVAL", &code, b"0"]),
        send(&[b"EVAL", &[b"#!lua\n", &code[..]].concat(), b"0"]),
        send(&[b"SCRIPT", b"LOAD", &code]),
        send(&[b"FUNCTION", b"LOAD", &library]),
        send(&[b"EVAL", loadstring, b"0", &code]),
        send(&[b"EVAL", load, b"0", &code]),
    ] {
        assert!(text(&reply).contains("unexpected symbol near 'char(27)'"), "{reply:?}");
    }
}

#[test]
fn handles_extreme_arguments() {
    for (script, expected) in [
        ("return {unpack({1, 2, 3}, -2^31, 2^31 - 1)}", "too many results to unpack"),
        ("return {unpack({1, 2, 3}, 0, 2^31 - 1)}", "too many results to unpack"),
        ("return {unpack({1, 2, 3}, -2, 2^31 - 1)}", "too many results to unpack"),
        ("return select('#', unpack({}, 2^31 - 2, 2^31 - 1))", "Integer(2)"),
        ("return select('#', unpack({}, -2^31, -2^31 + 1))", "Integer(2)"),
        ("return bit.tohex(65535, -2^31)", "0000FFFF"),
        ("return struct.pack('c99999999999', 'x')", "integral size overflow"),
        ("return tostring(struct.unpack('L', struct.pack('L', 1e19)) == 1e19)", "true"),
        (
            "return struct.pack('i10', -2):byte(9) .. struct.unpack('i10', struct.pack('i10', -2))",
            "0-2",
        ),
        ("return #select(2, pcall(cmsgpack.unpack, '\\129\\192\\1'))", "Integer(18)"),
        ("return struct.unpack('bc0', '\\255')", "data string too short"),
        ("return cmsgpack.unpack('\\219\\255\\255\\255\\255')", "Missing bytes in input"),
        ("return cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes in input"),
        ("return string.rep('', 2^31 - 1) .. 'done'", "done"),
        ("local s = ('='):rep(1e5) return loadstring('return [' .. s .. '[x]' .. s .. ']')()", "x"),
        // More values than `mlua` has references in an unpatched Lua.
        (
            "local t = {} for i = 1, 7990 do t[i] = 'k' .. i end return redis.call('del', unpack(t))",
            "Integer(0)",
        ),
        ("error('\\255')", "user_script:1: \u{fffd}"),
    ] {
        let replies = run((), &[script]);
        assert!(replies[0].contains(expected), "{script}: {}", replies[0]);
    }
}

#[test]
fn accepts_more_arguments_than_the_lua_stack() {
    let mut request = vec!["EVAL", "return #ARGV", "0"];
    request.resize(20_003, "argument");
    assert_eq!(execute_all(&[&request]), [Reply::Integer(20_000)]);
}

#[test]
fn chunk_name_survives_gc_during_load() {
    // The name ends at the zero byte, so only the parser refers to it. Were it freed, the other
    // strings of its size would take its memory.
    let script = "
        local pieces, others = {' ', 'error(\"x\")'}, {}
        local chunk = load(function()
          collectgarbage()
          for i = 1, 100 do others[i] = 'other' .. 1000 + i end
          return table.remove(pieces, 1)
        end, '=the name\\0 and more')
        return select(2, pcall(chunk))";
    assert_eq!(run((), &[script]), ["the name:1: x"]);
}

#[test]
fn log_message_is_escaped_and_truncated() {
    struct Log(mpsc::Sender<String>);

    impl Control for Log {
        fn log(&mut self, _: u8, text: String) {
            self.0.send(text).unwrap();
        }
    }

    let (sender, lines) = mpsc::channel();
    let script = "redis.log(3, 'a\\r\\nWARN b\\27[0m', 1, {}, '\\255')
                  redis.log(3, ('x'):rep(1e6), 'y')";
    run(Log(sender), &[script]);
    let expected = ["a\\r\\nWARN b\\u{1b}[0m 1 \u{fffd}".to_owned(), "x".repeat(1024)];
    assert_eq!(lines.iter().collect::<Vec<_>>(), expected);
}
