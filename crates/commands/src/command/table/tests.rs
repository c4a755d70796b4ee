use bytes::Bytes;
use kontiki_types::split_key;

use super::*;
use crate::command::framework::declare::{WriteCommand, command};
use crate::command::generic::keys;
use crate::command::types::strings;

fn args(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

#[test]
fn lookup_ignores_case() {
    for entry in all() {
        assert_eq!(lookup(entry.name.as_bytes()).unwrap().name, entry.name);
        assert!(lookup(entry.name.to_uppercase().as_bytes()).is_some());
        assert_eq!(CommandId::of(&args(entry.name)).unwrap().entry().name, entry.name);
        for sub in entry.subcommands {
            let id = CommandId::of(&args(&sub.name.replace('|', " ")));
            assert_eq!(id.unwrap().entry().name, sub.name);
            assert_eq!(lookup_full(sub.name.as_bytes()).unwrap().name, sub.name);
        }
    }
    for unknown in ["", "ge", "gett", "get ", "object|nosuch", "get|x", "lpushy", &"x".repeat(1000)]
    {
        assert!(lookup_full(unknown.as_bytes()).is_none(), "{unknown}");
    }
}

#[test]
fn every_entry_is_documented() {
    for entry in all().flat_map(|entry| std::iter::once(entry).chain(entry.subcommands)) {
        assert!(!entry.summary.is_empty() && !entry.complexity.is_empty(), "{}", entry.name);
        let names = 1 + entry.name.matches('|').count();
        let takes_arguments = entry.arity.unsigned_abs() as usize > names;
        if entry.subcommands.is_empty() && takes_arguments {
            assert!(!entry.syntax.is_empty(), "{}", entry.name);
        }
    }
}

#[test]
fn resolve_checks_name_and_arity() {
    let error = |line: &str| match resolve(&args(line)) {
        Err(Reply::Error(text)) => String::from_utf8(text.to_vec()).unwrap(),
        other => panic!("{line}: {other:?}"),
    };
    assert_eq!(error("get"), "ERR wrong number of arguments for 'get' command");
    assert_eq!(
        error("Object Encoding"),
        "ERR wrong number of arguments for 'object|encoding' command"
    );
    assert_eq!(error("object"), "ERR wrong number of arguments for 'object' command");
    assert_eq!(error("object foo"), "ERR unknown subcommand 'foo'. Try OBJECT HELP.");
    assert_eq!(
        error("nosuch a b"),
        "ERR unknown command 'nosuch', with args beginning with: 'a' 'b' "
    );
    assert_eq!(resolve(&args("GET k")).unwrap().name, "get");
}

#[test]
fn extracts_keys() {
    let keys = |line: &str| {
        let args = args(line);
        let keys = keys_of(&args).map(|keys| keys.into_iter().cloned().collect::<Vec<_>>());
        keys.map_err(|error| match error {
            Reply::Error(text) => String::from_utf8(text.to_vec()).unwrap(),
            other => panic!("{other:?}"),
        })
    };
    assert_eq!(keys("mset a 1 b 2"), Ok(args("a b")));
    assert_eq!(keys("bitop and to x y"), Ok(args("to x y")));
    assert_eq!(keys("object encoding k"), Ok(args("k")));
    assert_eq!(keys("copy a b replace"), Ok(args("a b")));
    assert_eq!(keys("lcs a b idx"), Ok(args("a b")));
    assert_eq!(keys("ping a"), Err("ERR The command has no key arguments".to_owned()));
    assert_eq!(keys("nosuch a"), Err("ERR Invalid command specified".to_owned()));
    assert_eq!(keys("object nosuch a"), Err("ERR Invalid command specified".to_owned()));
    let text = "ERR Invalid number of arguments specified for command";
    assert_eq!(keys("get a b"), Err(text.to_owned()));
}

#[test]
fn help_shows_syntax_and_summary() {
    let Reply::Array(lines) = help(lookup(b"memory").unwrap()) else { panic!("not an array") };
    assert!(lines.contains(&Reply::Status("USAGE key [SAMPLES count]".into())), "{lines:?}");
}

#[test]
fn parses_syntax_into_arguments() {
    let bulk = |text: &str| Reply::Bulk(Bytes::copy_from_slice(text.as_bytes()));
    let field = |name: &str, value: Reply| (bulk(name), value);
    let name = |name: &str, kind: &str| vec![field("name", bulk(name)), field("type", bulk(kind))];
    let token = |word: &str| {
        let mut fields = name(&word.to_lowercase(), "pure-token");
        fields.push(field("token", bulk(word)));
        Reply::Map(fields)
    };
    let mut key = name("key", "key");
    key.push(field("key_spec_index", Reply::Integer(0)));
    let mut seconds = name("seconds", "integer");
    seconds.push(field("token", bulk("EX")));
    let mut choice = name("expiration", "oneof");
    choice.push(field("flags", Reply::Set(vec![Reply::Simple("optional")])));
    let parts = vec![Reply::Map(seconds), token("KEEPTTL")];
    choice.push(field("arguments", Reply::Array(parts)));
    assert_eq!(
        syntax::arguments("key [expiration:EX seconds|KEEPTTL]"),
        vec![Reply::Map(key.clone()), Reply::Map(choice)]
    );
    let mut pair = name("key_value", "block");
    pair.push(field("flags", Reply::Set(vec![Reply::Simple("multiple")])));
    let parts = vec![Reply::Map(key), Reply::Map(name("value", "string"))];
    pair.push(field("arguments", Reply::Array(parts)));
    assert_eq!(syntax::arguments("(key_value:key value)..."), vec![Reply::Map(pair)]);
}

#[test]
#[should_panic(expected = "a command is declared twice")]
fn rejects_duplicate_name() {
    index::build(&[strings::COMMANDS, keys::COMMANDS, strings::COMMANDS]);
}

#[test]
#[should_panic(expected = "two commands have the same tag in the log")]
fn rejects_duplicate_tag() {
    command! {
        /// A command that reuses APPEND's tag.
        write 7: Duplicate [key] { key: Bytes }
    }
    impl WriteCommand for Duplicate {
        fn execute(&self, _: &mut dyn crate::AccessMut) -> Result<Reply, Reply> {
            Ok(Reply::Nil)
        }
    }
    const DUPLICATE: Entry = Entry::new("duplicate", 2, Group::String, "7.0.0")
        .parses_to::<Duplicate>(|args| Ok(Duplicate { key: args.at(1) }.into()));
    tags::build(&[strings::COMMANDS, &[&DUPLICATE]]);
}

/// Sample requests for commands that do not accept arbitrary arguments.
const EXAMPLES: &[&str] = &[
    "xadd k * a 1",
    "xtrim k maxlen 1",
    "xreadgroup group g c streams k 1",
    "xread streams k 1",
    "eval text 1 k v",
    "eval_ro text 1 k v",
    "evalsha aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 1 k",
    "evalsha_ro aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 1 k",
    "fcall f 1 k",
    "fcall_ro f 1 k",
    "script debug no",
    "geoadd k 1 2 a",
    "geodist k a b",
    "georadius k 1 2 3 m",
    "georadius_ro k 1 2 3 m",
    "georadiusbymember k a 3 m",
    "georadiusbymember_ro k a 3 m",
    "geosearch k frommember a byradius 3 m",
    "geosearchstore to k frommember a byradius 3 m",
    "sort k by w_* get store store to",
    "script flush sync",
    "setbit k 9 1",
    "bitpos k 1",
    "bitop and to a b",
    "lcs a b",
    "mset a 1 b 2",
    "msetex 2 a 1 b 2 ex 5",
    "xdelex k ids 1 5",
    "xackdel k g ids 1 5",
    "expire k 5",
    "scan 0",
    "object encoding k",
    "linsert k before a b",
    "blpop a b 1",
    "bzpopmin a b 1",
    "bzpopmax a 1",
    "bzmpop 1 1 a min",
    "brpop a 1",
    "blmpop 1 1 a left",
    "blmove a b left right 1",
    "brpoplpush a b 1",
    "hsetex k fields 1 f v",
    "lmove a b left right",
    "lmpop 1 a left",
    "sintercard 2 a b",
    "zdiffstore to 2 a b",
    "zinterstore to 2 a b",
    "zlexcount k - +",
    "zmpop 2 a b min",
    "zrangebylex k - +",
    "zremrangebylex k - +",
    "zrevrangebylex k + -",
    "zunionstore to 2 a b",
];

/// COMMAND GETKEYS uses the entry's key specifications, while routing uses the command type.
#[test]
fn key_specs_match_command_keys() {
    let entries = all().flat_map(|entry| std::iter::once(entry).chain(entry.subcommands));
    for entry in entries.filter(|entry| entry.parser.is_some()) {
        let name = entry.name.replace('|', " ");
        let example = EXAMPLES.iter().find(|example| example.starts_with(&format!("{name} ")));
        let request = args(&example.map_or_else(
            || {
                let argument_count =
                    usize::from(entry.arity.unsigned_abs()) - name.split(' ').count();
                (0..argument_count).fold(name.clone(), |line, at| format!("{line} {}", at + 1))
            },
            |example| (*example).to_owned(),
        ));
        let command = parse(&request, 0).unwrap_or_else(|error| {
            panic!("{name} needs an example above: {error:?}");
        });
        let spec_keys =
            if entry.key_specs.is_empty() { Vec::new() } else { keys_of(&request).unwrap() };
        let mut keys = command.keys();
        // Key specifications omit system keys, and the destination of `MOVE`.
        keys.retain(|key| split_key(key).0 == 0);
        assert_eq!(keys, spec_keys, "{name}");
        // Whether a script writes is not known in advance.
        let may_write = entry.is(Flag::Write) || entry.group == Group::Scripting;
        assert!(matches!(command, Parsed::Read(_)) || may_write, "{name}");
    }
}

#[test]
fn finds_keys_by_keyword_and_numkeys() {
    let keys = |begin, find, line: &str| {
        let request = args(line);
        let spec = KeySpec { flags: "RO", begin, find };
        spec.keys(&request).cloned().collect::<Vec<_>>()
    };
    // The key specifications of EVAL, XREAD and GEORADIUS.
    let counted = |line| keys(Begin::Index(2), Find::Count { at: 0, first: 1, step: 1 }, line);
    assert_eq!(counted("eval text 2 a b c"), args("a b"));
    for keyless in ["eval text 0 a", "eval text -1 a", "eval text x a", "eval text"] {
        assert!(counted(keyless).is_empty(), "{keyless}");
    }
    assert_eq!(counted("eval text 9223372036854775807 a b"), args("a b"));
    let half = Find::Range { last: -1, step: 1, limit: 2 };
    let streams = |line| keys(Begin::Keyword("STREAMS", 1), half, line);
    assert_eq!(streams("xread count 2 streams a b 0 0"), args("a b"));
    assert!(streams("xread count 2").is_empty());
    assert!(streams("xread streams").is_empty());
    let single = Find::Range { last: 0, step: 1, limit: 0 };
    assert_eq!(
        keys(Begin::Keyword("STORE", 6), single, "georadius k 1 1 1 m store to"),
        args("to")
    );
}

#[test]
fn lookup_ignores_only_case() {
    for entry in all() {
        let finds = |name: &[u8]| lookup(name).is_some_and(|found| found.name == entry.name);
        for (at, byte) in entry.name.bytes().enumerate() {
            let mut name = entry.name.as_bytes().to_vec();
            name[at] ^= 0x20;
            assert_eq!(finds(&name), byte.is_ascii_alphabetic(), "{}", entry.name);
        }
        for name in [format!("\0{}", entry.name), format!("{}\0", entry.name)] {
            assert!(!finds(name.as_bytes()), "{name:?}");
        }
    }
}

#[test]
fn plain_commands_name_all_their_keys() {
    let is_plain = |name: &str| lookup_full(name.as_bytes()).unwrap().is_plain();
    assert!(["get", "set", "mset", "zadd"].into_iter().all(is_plain));
    let others = "sort sort_ro eval fcall_ro blpop xread flushdb watch spublish object|encoding";
    assert_eq!(others.split(' ').find(|name| is_plain(name)), None);
}
