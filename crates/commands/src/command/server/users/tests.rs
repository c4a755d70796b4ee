use proptest::prelude::*;

use super::*;
use crate::command::table;

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn user(rules: &str) -> User {
    User::new(&"ann".into()).with_rules(&words(rules), RuleOrigin::Client).expect("rules")
}

fn check(user: &User, request: &str) -> Result<(), Denied> {
    let args = words(request);
    user.check(table::resolve(&args).expect("a command"), &args)
}

fn rules_text(user: &User) -> String {
    String::from_utf8(user.words().join(&b' ')).expect("text")
}

#[test]
fn last_command_rule_wins() {
    for (rules, allowed, denied) in [
        ("reset", &[][..], &["PING", "GET a"][..]),
        ("+@all allkeys", &["PING", "GET a", "CONFIG GET x"], &["PUBLISH a b"]),
        ("+@all -ping ~*", &["GET a"], &["PING"]),
        ("+@all -@string ~*", &["SADD a b"], &["SET a b", "GET a"]),
        ("+@all -@string +get ~*", &["GET a"], &["SET a b"]),
        ("+@all -client +client|id", &["CLIENT ID"], &["CLIENT LIST"]),
        ("+@all -client|list", &["CLIENT ID"], &["CLIENT LIST"]),
        ("+config -config|set", &["CONFIG GET x"], &["CONFIG SET a b"]),
        ("+select|0", &["SELECT 0"], &["SELECT 1"]),
        ("+select|0 -select", &[], &["SELECT 0"]),
        ("+get|a -@string ~*", &[], &["GET a"]),
        ("+@slow", &["ACL WHOAMI"], &["PING"]),
        ("-@all", &["AUTH a b", "HELLO"], &["ECHO a"]),
    ] {
        let user = user(rules);
        for request in allowed {
            assert_eq!(check(&user, request), Ok(()), "{rules}: {request}");
        }
        for request in denied {
            assert!(check(&user, request).is_err(), "{rules}: {request}");
        }
    }
}

#[test]
fn checks_key_and_channel_patterns() {
    let ann = user("+@all %R~in:* %W~out:* ~both:* &news:*");
    for (request, expected) in [
        ("GET in:1", Ok(())),
        ("GET out:1", Err(Denied::Key(1))),
        ("SET out:1 x", Ok(())),
        ("SET in:1 x", Err(Denied::Key(1))),
        ("INCR out:1", Err(Denied::Key(1))),
        ("INCR both:1", Ok(())),
        ("COPY in:1 out:1", Ok(())),
        ("COPY out:1 in:1", Err(Denied::Key(1))),
        ("MGET in:1 in:2 x", Err(Denied::Key(3))),
        ("EVAL x 2 both:1 x", Err(Denied::Key(4))),
        ("SORT both:1 BY x", Ok(())),
        ("SORT both:1 BY x*", Err(Denied::Option("BY"))),
        ("SORT both:1 LIMIT 0 1 GET x*", Err(Denied::Option("GET"))),
        ("GEORADIUS in:1 0 0 1 m STORE out:1 STORE x", Err(Denied::Key(9))),
        ("GEORADIUS in:1 0 0 1 m STOREDIST store STORE out:1", Err(Denied::Key(7))),
        ("XREADGROUP COUNT 1 GROUP streams in:1 STREAMS x >", Err(Denied::Key(7))),
        ("XREADGROUP COUNT 1 GROUP g streams STREAMS in:1 >", Ok(())),
        ("PUBLISH news:1 x", Ok(())),
        ("SPUBLISH other x", Err(Denied::Channel(1))),
        ("SSUBSCRIBE news:1", Ok(())),
        ("SUBSCRIBE news:1 other", Err(Denied::Channel(2))),
        ("PSUBSCRIBE news:*", Ok(())),
        ("PSUBSCRIBE news:1*", Err(Denied::Channel(1))),
        ("UNSUBSCRIBE other", Ok(())),
    ] {
        assert_eq!(check(&ann, request), expected, "{request}");
    }
    for entry in table::all() {
        let _ = ann.check(entry, &words(entry.name));
    }
    let with_selector = user("+get ~a (+set ~b)");
    assert_eq!(check(&with_selector, "GET a"), Ok(()));
    assert_eq!(check(&with_selector, "SET b x"), Ok(()));
    assert_eq!(check(&with_selector, "SET a x"), Err(Denied::Key(1)));
    assert_eq!(check(&with_selector, "DEL a"), Err(Denied::Command));
}

#[test]
fn rules_recreate_user() {
    for (rules, expected) in [
        ("reset", "off resetchannels -@all"),
        ("on nopass +@all &foo", "on nopass resetchannels &foo +@all"),
        ("on +@all allkeys allchannels +get", "on ~* &* +@all"),
        ("+acl +acl|list -@all +get +get", "off resetchannels -@all +get"),
        (
            "+@all -client +client|id +client|setname",
            "off resetchannels +@all -client +client|id +client|setname",
        ),
        ("%r~a %W~b %RW~c ~a", "off ~a %W~b ~c resetchannels -@all"),
        ("%R~* ~app:* %W~*", "off ~* resetchannels -@all"),
        ("( +get ~a ) (+set", "an error"),
        ("on ( +get ~a )", "on resetchannels -@all (~a resetchannels -@all +get)"),
    ] {
        let Ok(ann) = User::new(&"ann".into()).with_rules(&words(rules), RuleOrigin::Client) else {
            assert_eq!(expected, "an error", "{rules}");
            continue;
        };
        assert_eq!(rules_text(&ann), expected, "{rules}");
        assert_eq!(User::new(&ann.name).with_rules(&ann.words(), RuleOrigin::Client), Ok(ann));
    }
}

#[test]
fn rejects_invalid_rules() {
    for (rule, expected) in [
        ("+nosuch", "Unknown command or category name in ACL"),
        ("-@nosuch", "Unknown command or category name in ACL"),
        ("+config|nosuch", "Unknown command or category name in ACL"),
        ("-select|0", "Unknown command or category name in ACL"),
        ("+get|a|b", "Unknown command or category name in ACL"),
        ("+config|get|x", "Allowing first-arg of a subcommand is not supported"),
        ("+select|", "Syntax error"),
        ("%~a", "Syntax error"),
        ("%X~a", "Syntax error"),
        ("%R", "Syntax error"),
        ("x", "Syntax error"),
        (
            "#12",
            "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
        ),
    ] {
        let result =
            User::new(&"ann".into()).with_rules(&words(&format!("on {rule}")), RuleOrigin::Client);
        let line = format!("ERR Error in ACL SETUSER modifier '{rule}': {expected}");
        assert_eq!(result, Err(Reply::Error(line.into())));
    }
}

#[test]
fn passwords_are_hashed() {
    let question =
        parse_request(&words("ACL SETUSER ann on >secret >other <other")).expect("a write");
    let change: &ChangeUser = question.data().expect("a change");
    let hash = "#2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
    assert_eq!(change.words[1], hash);
    let ann = User::new(&change.name).with_rules(&change.words, RuleOrigin::Client).expect("rules");
    assert!(ann.accepts(b"secret") && !ann.accepts(b"other") && !ann.accepts(b""));
    let off = ann.with_rules(&words("off"), RuleOrigin::Client).expect("a rule");
    assert!(!off.accepts(b"secret"));
    assert!(
        off.with_rules(&words("on nopass"), RuleOrigin::Client)
            .expect("rules")
            .accepts(b"whatever")
    );
}

#[test]
fn scripts_inherit_user_permissions() {
    let script = || table::parse(&words("EVAL x 0"), 0).expect("a script");
    let command = attach_user(&user("on +eval ~a"), script());
    let bytes = command.data::<scripts::Eval>().and_then(|script| script.user.clone());
    let decoded = decode_script_user(&bytes.expect("a user"));
    assert_eq!(decoded, user("on +eval ~a"));
    assert_eq!(attach_user(&user("+@all ~* &*"), script()), script());
    assert_eq!(check(&decode_script_user(&"?".into()), "GET a"), Err(Denied::Command));
}

#[test]
fn limits_rules_per_request() {
    let request =
        |rules: String| parse_request(&[&words("ACL SETUSER ann")[..], &[rules.into()]].concat());
    assert!(request(format!("({})", vec!["+get"; RULES_MAX].join(" "))).is_ok());
    assert!(request(format!("({})", vec!["+get"; RULES_MAX + 1].join(" "))).is_err());
}

/// A rule that is valid inside a selector. Uses few distinct names, so that rules interact.
const SELECTOR_RULE: &str = "(~|%R~|%W~|%RW~|&)(\\*|\\*|a|a\\*|\\(|\\)|~|)\
    |[+-](@all|@read|@string|@connection|@slow|get|select|client|client\\|id|auth)\
    |\\+(select|get)\\|(0|A|\\))|allkeys|resetkeys|allchannels|resetchannels|nocommands";

fn rule() -> impl Strategy<Value = String> {
    let selector = prop::collection::vec(SELECTOR_RULE, 0..6);
    prop_oneof![
        8 => SELECTOR_RULE,
        1 => selector.prop_map(|rules| format!("({})", rules.join(" "))),
        1 => "on|off|nopass|resetpass|reset|clearselectors|[#!](a{64}|b{64})|\\+select\\|a b",
    ]
}

proptest! {
    #[test]
    fn users_round_trip(rules in prop::collection::vec(rule(), 0..24), is_old: bool) {
        let origin = if is_old { RuleOrigin::Version2 } else { RuleOrigin::Client };
        let mut user = User::new(&"ann".into());
        for rule in rules {
            user = user.with_rules(&[rule.into()], origin).unwrap_or(user);
        }
        let all = BTreeMap::from([(user.name.clone(), Arc::new(user.clone()))]);
        let users = Users { version: 7, all, ..Users::default() };
        let read = Users::read(&users.to_bytes()).expect("readable users");
        let decoded = read.get(b"ann").expect("the user");
        for request in ["GET a", "GET ab", "SET a 1", "INCR b", "SELECT 0", "CLIENT ID", "PUBLISH a b"] {
            prop_assert_eq!(check(decoded, request), check(&user, request), "{}", request);
        }
        // Version 2 stores patterns alongside `*`, and decoding drops them.
        prop_assert!(is_old || read == users);
        // ACL SETUSER accepts the output of ACL LIST.
        prop_assert!(User::new(&user.name).with_rules(&decoded.words(), RuleOrigin::Client).is_ok());
    }
}

/// Replicas of all releases apply the same entry, and must store the same users.
#[test]
fn later_commands_do_not_affect_earlier_cluster_versions() {
    for origin in [RuleOrigin::Version2, RuleOrigin::Version3] {
        let apply = |rules| User::new(&"ann".into()).with_rules(&words(rules), origin);
        for rule in ["-hgetdel", "+waitaof|", "+client|no-touch", "(+msetex)"] {
            assert!(format!("{:?}", apply(rule)).contains("Unknown command"), "{rule}");
        }
        assert!(apply("+client|setinfo").is_ok());
        // The category adds only commands that the older releases lack.
        let rules = "+hdel +hexists +hget +hgetall +hincrby +hincrbyfloat +hkeys +hlen +hmget \
                     +hmset +hrandfield +hscan +hset +hsetnx +hstrlen +hvals +@hash";
        assert!(rules_text(&apply(rules).expect("rules")).ends_with("+hvals"));
        assert!(rules_text(&user(rules)).ends_with("+@hash"));
    }
}

#[test]
fn increx_is_an_unsupported_command_until_cluster_version_7() {
    let apply = |user: User, rules, origin| user.with_rules(&words(rules), origin);
    let ann = || User::new(&"ann".into());
    assert!(apply(ann(), "+increx", RuleOrigin::Version4).is_err());
    // Such a rule is stored even if it changes nothing, and replaces its predecessor.
    let stored = apply(ann(), "+@all +increx", RuleOrigin::Version6).expect("rules");
    assert!(rules_text(&stored).ends_with("+@all +increx"));
    let loaded = ann().with_rules(&stored.words(), RuleOrigin::Stored).expect("rules");
    let denied = apply(loaded, "-increx +@string", RuleOrigin::Version6).expect("rules");
    assert!(rules_text(&denied).ends_with("+@all -increx"));
    assert!(rules_text(&user("+@all -increx +@string")).ends_with("+@all -increx +@string"));
}
