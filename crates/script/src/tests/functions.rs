//! Function library tests against an in-memory state.

use kontiki_commands::command::parse;

use super::*;

/// Executes requests in one interpreter, as a single write.
pub(super) fn execute_all(requests: &[&[&str]]) -> Vec<Reply> {
    let owned: Vec<Vec<Bytes>> = requests
        .iter()
        .map(|words| words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect())
        .collect();
    let run = move || {
        let mut engine = Engine::new(1, ()).unwrap();
        let state = MemoryState(Machine::open(MemStore::new()).unwrap());
        let mut speculation = Speculation::new(&state, &mut engine, LogTime(1_800_000_000_000));
        let run = |words: &Vec<Bytes>| match parse(words, 0) {
            Ok(command) => speculation.execute_command(&command.without_seed()),
            Err(refusal) => refusal,
        };
        owned.iter().map(run).collect()
    };
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run).unwrap().join().unwrap()
}

pub(super) fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(text) | Reply::Error(text) => String::from_utf8_lossy(text).into_owned(),
        other => format!("{other:?}"),
    }
}

const COUNTER: &str = "#!lua name=counters
    local function add(keys, args) return redis.call('INCRBY', keys[1], args[1]) end
    redis.register_function('add', add)
    redis.register_function{
        function_name = 'look', callback = function(keys) return redis.call('GET', keys[1]) end,
        flags = {'no-writes'}, description = 'reads'}";

#[test]
fn function_lifecycle() {
    let replies = execute_all(&[
        &["FCALL", "add", "1", "k", "5"],
        &["FUNCTION", "LOAD", COUNTER],
        &["FCALL", "ADD", "1", "k", "5"],
        &["FCALL_RO", "look", "1", "k"],
        &["FCALL_RO", "add", "1", "k", "5"],
        &["FLUSHALL"],
        &["FCALL", "add", "1", "k", "7"],
        &["FUNCTION", "LOAD", COUNTER],
        &["FUNCTION", "LOAD", "REPLACE", COUNTER],
        &["FUNCTION", "DELETE", "counters"],
        &["FCALL", "look", "1", "k"],
    ]);
    let replies: Vec<String> = replies.iter().map(text).collect();
    assert_eq!(
        replies,
        [
            "ERR Function not found",
            "counters",
            "Integer(5)",
            "5",
            "ERR Can not execute a script with write flag using *_ro command.",
            "Ok",
            "Integer(7)",
            "ERR Library 'counters' already exists",
            "counters",
            "Ok",
            "ERR Function not found",
        ]
    );
}

#[test]
fn saved_redis_call_works_in_later_invocations() {
    let library = "#!lua name=saver
        local call
        redis.register_function('bump', function(keys)
            call = call or redis.call
            return call('INCR', keys[1])
        end)";
    let bump: &[&str] = &["FCALL", "bump", "1", "k"];
    let replies = execute_all(&[&["FUNCTION", "LOAD", library], bump, bump]);
    assert_eq!(replies[1..], [Reply::Integer(1), Reply::Integer(2)]);
}

#[test]
fn loading_exposes_only_registration() {
    for (line, expected) in [
        ("redis.call('PING')", "nonexistent global variable 'call'"),
        ("local x = string", "nonexistent global variable 'string'"),
        ("x = 1", "Attempt to modify a readonly table"),
        ("redis.x = 1", "Attempt to modify a readonly table"),
        ("local x =", "Error compiling function: user_function:2: unexpected symbol near '<eof>'"),
        ("return 1", "ERR No functions registered"),
        ("redis.register_function('f')", "functions: ERR calling redis.register_function with a"),
        ("redis.register_function{flags = {'x'}}", "functions: ERR unknown flag given"),
        ("while true do redis.register_function('f', 1) end", "must be a function"),
    ] {
        let code = format!("#!lua name=a\n{line}");
        let reply = text(&execute_all(&[&["FUNCTION", "LOAD", &code]])[0]);
        assert!(reply.contains(expected), "{line}: {reply}");
    }
}

#[test]
fn function_environment_matches_scripts() {
    let library = |body: &str| {
        format!(
            "#!lua name=a\nlocal old = redis.register_function\nold('f', function(keys, args) {body} end)"
        )
    };
    for (body, expected) in [
        ("return cjson.encode({#keys, args[1]})", "[1,\"a\"]"),
        ("return cjson.encode({[1800000000000] = 1})", "{\"1800000000000\":1}"),
        ("return cjson.encode({7, [2^31] = 1})", "{\"1\":7,\"2147483648\":1}"),
        ("return cjson.encode({[2^31 - 1] = 1})", "excessively sparse array"),
        ("return KEYS", "nonexistent global variable 'KEYS' script: f, on @user_function:3."),
        ("return loadstring('return KEYS')()", "nonexistent global variable 'KEYS'"),
        ("x = 1", "Attempt to modify a readonly table"),
        ("_G.x = 1", "Attempt to modify a readonly table"),
        ("rawset(_G, 'x', 1)", "Attempt to modify a readonly table"),
        ("getmetatable(_G).__index = {}", "Attempt to modify a readonly table"),
        ("return type(redis.register_function)", "nil"),
        ("old('g', function() end)", "can only be called on FUNCTION LOAD command"),
        ("error('x')", "ERR user_function:3: x script: f, on @user_function:3."),
    ] {
        let code = library(body);
        let replies = execute_all(&[
            &["EVAL", "return KEYS[1]", "1", "secret"],
            &["FUNCTION", "LOAD", &code],
            &["FCALL", "f", "1", "k", "a"],
        ]);
        assert!(text(&replies[2]).contains(expected), "{body}: {}", text(&replies[2]));
    }
}

#[test]
fn rejects_duplicate_names() {
    let library = |name: &str, function: &str| {
        format!("#!lua name={name}\nredis.register_function('{function}', function() end)")
    };
    let replies = execute_all(&[
        &["FUNCTION", "LOAD", &library("a", "f")],
        &["FUNCTION", "LOAD", &library("b", "F")],
        &["FUNCTION", "LOAD", &library("b", "g")],
        &["FUNCTION", "LOAD", "REPLACE", &library("a", "g")],
        &["FCALL", "f", "0"],
    ]);
    let replies: Vec<String> = replies.iter().map(text).collect();
    let conflicts = ["ERR Function F already exists", "ERR Function g already exists"];
    assert_eq!(replies, ["a", conflicts[0], "b", conflicts[1], "Nil"]);
}

#[test]
fn server_is_an_alias_of_redis() {
    let body = "return server.call('ECHO', tostring(server == redis))";
    let library = format!("#!lua name=a\nserver.register_function('f', function() {body} end)");
    let replies =
        execute_all(&[&["FUNCTION", "LOAD", &library], &["FCALL", "f", "0"], &["EVAL", body, "0"]]);
    assert_eq!(replies.iter().map(text).collect::<Vec<_>>(), ["a", "true", "true"]);
}
