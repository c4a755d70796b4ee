//! Tests of scripts in a sharded store, whose gateways fetch missing scripts from other groups.

use kontiki_commands::command::scripts::{Eval, ExecScripts, Missing, NO_SCRIPT, Source, UNKNOWN};

use super::*;

fn missing_script(sha1: &str) -> Reply {
    Missing { scripts: [sha1.to_owned().into()].into(), ..Missing::default() }.reply()
}

#[test]
fn script_commands_reach_all_groups() {
    let mut client = splitting_client();
    for (command, replies, expected) in [
        ("SCRIPT LOAD x", [bulk("sum"), bulk("sum"), bulk("sum")], "$3\r\nsum\r\n"),
        ("SCRIPT FLUSH", [Reply::Ok, Reply::Ok, Reply::Ok], "+OK\r\n"),
        (
            "SCRIPT EXISTS 1 2 3",
            [[1, 0, 0], [0, 0, 1], [1, 0, 1]]
                .map(|known| Reply::Array(known.into_iter().map(Reply::Integer).collect())),
            "*3\r\n:1\r\n:0\r\n:1\r\n",
        ),
        (
            "SCRIPT KILL",
            ["NOTBUSY none", "", "NOTBUSY none"].map(|line| match line {
                "" => Reply::Ok,
                line => Reply::Error(line.into()),
            }),
            "+OK\r\n",
        ),
    ] {
        client.send(command);
        let requests = client.take_requests();
        let targets = [0, 5461, 10923].map(|first| Target::Slot(slot(first)));
        assert_eq!(requests.iter().map(|(_, to, _)| *to).collect::<Vec<_>>(), targets, "{command}");
        for ((ticket, ..), reply) in requests.into_iter().zip(replies) {
            client.answer(ticket, reply);
        }
        assert_eq!(client.output(), expected, "{command}");
    }
}

#[test]
fn missing_script_is_fetched_from_another_group() {
    let sha1 = "a".repeat(40);
    for (texts, expected) in [
        (&[bulk("text")][..], "+OK\r\n".to_owned()),
        (&[Reply::Nil, bulk("text")], "+OK\r\n".to_owned()),
        (&[Reply::Nil, Reply::Nil], format!("-{NO_SCRIPT}\r\n")),
    ] {
        let mut client = plain_client();
        client.send(&format!("EVALSHA {sha1} 1 a"));
        client.writes();
        client.answer(0, missing_script(&sha1));
        for text in texts {
            let requests = client.take_requests();
            let [(ticket, Target::Group(_), _)] = requests[..] else { panic!("{requests:?}") };
            client.answer(ticket, text.clone());
        }
        if expected.starts_with('+') {
            let (ticket, retry) = (client.requests[0].ticket, client.writes().remove(0));
            assert_eq!(retry.slot, Slot::of(b"a"));
            client.answer(ticket, Reply::Ok);
        }
        assert_eq!(client.output(), expected);
    }
}

#[test]
fn pipelined_script_is_retried_before_later_commands() {
    let mut client = plain_client();
    client.send(&format!("EVALSHA {} 1 a", "a".repeat(40)));
    client.send("SET a 1");
    for reply in [missing_script(&"a".repeat(40)), bulk("text"), Reply::Integer(5), Reply::Ok] {
        let (ticket, ..) = client.single_request();
        client.answer(ticket, reply);
    }
    assert_eq!(client.output(), ":5\r\n+OK\r\n");
}

#[test]
fn script_error_is_not_retried() {
    let mut client = plain_client();
    client.send(&format!("EVALSHA {} 1 a", "a".repeat(40)));
    client.writes();
    client.answer(0, Reply::Error(NO_SCRIPT.into()));
    assert_eq!(client.output(), format!("-{NO_SCRIPT}\r\n"));
    assert!(client.requests.is_empty());
}

/// The coordinator has the first script, another group has the second, and no group has the third.
#[test]
fn exec_fetches_only_missing_scripts() {
    let [known, elsewhere, nowhere] = ["a", "b", "c"].map(|digit| digit.repeat(40));
    let mut client = plain_client();
    client.send("MULTI");
    for sha1 in [&known, &elsewhere, &nowhere] {
        client.send(&format!("EVALSHA {sha1} 1 a"));
    }
    client.send("EXEC");
    client.output();
    let (ticket, ..) = client.single_request();
    let missing = [&elsewhere, &nowhere].map(|sha1| sha1.clone().into());
    client.answer(ticket, Missing { scripts: missing.into(), ..Missing::default() }.reply());
    for text in [bulk("text"), Reply::Nil, Reply::Nil] {
        let (ticket, to, _) = client.single_request();
        assert!(matches!(to, Target::Group(_)), "{to:?}");
        client.answer(ticket, text);
    }
    let (ticket, _, retry) = client.single_request();
    let Some(exec) = retry.data::<ExecScripts>() else { panic!("{retry:?}") };
    let sources =
        exec.commands.iter().map(|command| command.data::<Eval>().unwrap().source.clone());
    let expected =
        [Source::Known(known.into()), Source::Text("text".into()), Source::Text(UNKNOWN.into())];
    assert_eq!(sources.collect::<Vec<_>>(), expected);
    client.answer(ticket, Reply::Array(vec![Reply::Ok]));
    assert_eq!(client.output(), "*1\r\n+OK\r\n");
}
