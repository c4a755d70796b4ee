//! A store with `groups = "auto"`: growth, repair, shrinkage and recovery, and traffic that scales.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kontiki_testkit::skip::lacks_loopback_aliases;

use crate::support::{Client, Nodes, TIMEOUT, await_probe, kontiki, run, until};

const SETTINGS: [&str; 4] = ["--groups", "auto", "--replace-after", "2s"];
const ACCOUNTS: usize = 16;

fn command(nodes: &Nodes, words: &[&str]) {
    let (is_done, output) =
        run(Command::new(kontiki()).args(words).args(["--addr", &nodes.grpc(1)]))
            .expect("a binary");
    assert!(is_done, "{words:?}: {output}");
}

/// Waits until a sharded store has this many data groups, and their slots have moved.
#[track_caller]
fn await_groups(nodes: &Nodes, count: usize) {
    nodes.await_voters(1, |groups| {
        groups.len() == 1 + count && groups[1..].iter().all(|it| it.len() == 3)
    });
    until("the end of resharding", || {
        thread::sleep(Duration::from_millis(100));
        (!await_probe(&nodes.http(1), "/health", 200, "").contains("Resharding")).then_some(())
    });
}

/// Transfers between its own accounts, and compares every reply with a model. Any error fails it.
fn run_transfers(address: &str, owner: u64, stop: &AtomicBool) {
    let (mut client, mut balances, started) = (Client::new(address), [0; ACCOUNTS], Instant::now());
    let keys: Vec<String> = (0..ACCOUNTS).map(|it| format!("account:{owner}:{it}")).collect();
    let all = keys.join(" ");
    let zero = format!("MSET {} 0\r\n", keys.join(" 0 "));
    assert_eq!(client.try_pipeline(zero.as_bytes(), 1).expect("a reply"), [Ok(Some("OK".into()))]);
    for step in
        (1..).take_while(|_| !stop.load(Ordering::Relaxed) && started.elapsed() < 2 * TIMEOUT)
    {
        let (from, to) = (step % ACCOUNTS, step * 7 / 3 % ACCOUNTS);
        balances[from] -= 1;
        balances[to] += 1;
        let request = format!(
            "MULTI\r\nDECR {}\r\nINCR {}\r\nEXEC\r\nINCR steps:{owner}\r\nMGET {all}\r\nKEYS account:{owner}:*\r\n",
            keys[from], keys[to]
        );
        let replies = client.try_pipeline(request.as_bytes(), 7).expect("replies");
        let replies: Vec<String> =
            replies.into_iter().map(|it| it.expect("no error").expect("a value")).collect();
        assert_eq!(
            replies[4..6],
            [step.to_string(), balances.map(|it: i64| it.to_string()).join("\n")]
        );
        assert_eq!(replies[6].lines().count(), ACCOUNTS);
        thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "nightly"]
fn nightly_store_grows_repairs_and_shrinks_under_transactions() {
    let Some(mut nodes) = (!lacks_loopback_aliases()).then(Nodes::new) else { return };
    let stop = &AtomicBool::new(false);
    nodes.start(1, 1, &SETTINGS);
    nodes.await_ready();
    let mut blocked = nodes.client(1);
    blocked.send(b"BLPOP a b c 0\r\n").expect("a connection");
    thread::scope(|scope| {
        let transfer =
            |address: String, id| drop(scope.spawn(move || run_transfers(&address, id, stop)));
        transfer(nodes.resp(1), 1);
        (2..=3).for_each(|id| nodes.start(id, 3, &SETTINGS));
        nodes.await_voters(1, |groups| groups == [[1, 2, 3]]);
        nodes.await_ready();
        (2..=3).for_each(|id| transfer(nodes.resp(id), id));

        (4..=7).for_each(|id| nodes.start(id, 7, &SETTINGS));
        await_groups(&nodes, 7);
        assert!(nodes.client(2).text(&["INFO", "cluster"]).contains("cluster_enabled:0"));
        let library = "#!lua name=a\nredis.register_function{function_name='f', callback=function() return 7 end, flags={'no-cluster'}}";
        nodes.client(2).text(&["FUNCTION", "LOAD", library]);
        assert_eq!(nodes.client(4).text(&["FCALL", "f", "1", "key"]), "7");

        nodes.kill(5);
        nodes.await_voters(1, |groups| {
            groups.len() == 8 && groups.iter().all(|it| it.len() >= 3 && !it.contains(&5))
        });
        command(&nodes, &["cluster", "resize", "--nodes", "3"]);
        await_groups(&nodes, 1);
        stop.store(true, Ordering::Relaxed);
    });
    nodes.client(3).text(&["RPUSH", "a", "job"]);
    assert_eq!(blocked.receive(), "a\njob");
}

fn four_nodes(more: &[&str]) -> Option<Nodes> {
    let mut nodes = (!lacks_loopback_aliases()).then(Nodes::new)?;
    (1..=4).for_each(|id| nodes.start(id, 4, &[&SETTINGS, more].concat()));
    nodes.await_ready();
    Some(nodes)
}

#[test]
#[ignore = "nightly"]
fn nightly_recovered_store_has_its_groups() {
    let Some(lost) = four_nodes(&[]) else { return };
    let file = lost.dir.join("store.backup").display().to_string();
    lost.client(1).fill(100, "1");
    command(&lost, &["backup", &file]);
    let nodes = four_nodes(&["--restore-from", &file]).expect("aliases");
    await_groups(&nodes, 4);
    assert_eq!(nodes.client(4).text(&["DBSIZE"]), "100");
    assert!(nodes.client(4).text(&["INFO", "cluster"]).contains("cluster_enabled:0"));
}

#[test]
#[ignore = "slow"]
fn libraries_and_messages_go_only_where_they_are_needed() {
    let Some(nodes) = four_nodes(&[]) else { return };
    let (mut client, padding) = (nodes.client(4), "-".repeat(100_000));
    let bytes_sent = || -> usize {
        let page = await_probe(&nodes.http(4), "/metrics", 200, "");
        let line = page.lines().find_map(|it| it.strip_prefix("kontiki_frame_bytes_sent_total "));
        line.expect("the metric").parse().expect("a number")
    };
    let await_no_copies = |work: &mut dyn FnMut(usize)| {
        until("a round without copies", || {
            let before = bytes_sent();
            (0..8).for_each(&mut *work);
            (bytes_sent() - before < padding.len()).then_some(())
        })
    };
    for version in ["1", "2"] {
        let code = format!(
            "#!lua name=a\nredis.register_function('f', function() return {version} end){padding}"
        );
        nodes.client(1).text(&["FUNCTION", "LOAD", "REPLACE", &code]);
        await_no_copies(&mut |key| {
            assert_eq!(client.text(&["FCALL", "f", "1", &key.to_string()]), version)
        });
    }

    await_no_copies(&mut |_| assert_eq!(client.text(&["PUBLISH", "news", &padding]), "0"));
    let mut subscriber = nodes.client(2);
    subscriber.text(&["PSUBSCRIBE", "n*"]);
    assert_eq!(client.text(&["PUBLISH", "news", "first"]), "1");
    assert_eq!(subscriber.receive(), "pmessage\nn*\nnews\nfirst");
}
