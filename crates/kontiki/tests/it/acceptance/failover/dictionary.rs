//! Bulk load of a dictionary through a follower with `redis-cli --pipe`, read back from every node.

use anyhow::{Result, bail, ensure};
use kontiki_testkit::resp::{Client, Reply, encode};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::acceptance::{Context, Measurements, Skip, require_programs};
use kontiki_testkit::program::Program;

const DICTIONARY: &str = "/usr/share/dict/words";

/// Pipeline depth for reads.
const PIPELINE_DEPTH: usize = 500;

#[test]
#[ignore = "slow"]
fn piped_dictionary_is_read_back_from_every_node() {
    crate::acceptance::check(run);
}

fn run(context: &Context) -> Result<Measurements> {
    require_programs(&["redis-cli"])?;
    let Ok(text) = std::fs::read_to_string(DICTIONARY) else {
        bail!(Skip(format!("{DICTIONARY} is not there (Debian's package wamerican)")));
    };
    let lines = text.lines().filter(|line| !line.is_empty()).enumerate();
    let words: BTreeMap<&str, String> = lines
        .take(context.scaled(usize::MAX, 20_000))
        .map(|(number, word)| (word, number.to_string()))
        .collect();

    let cluster = context.cluster(1)?;
    let follower = (cluster.leader(0, 1) + 1) % 3;
    let mut commands = Vec::new();
    for (word, number) in &words {
        encode(&[b"SET".as_slice(), word.as_bytes(), number.as_bytes()], &mut commands);
    }
    let started = Instant::now();
    let output = Program::new("redis-cli")
        .args(["-p", cluster.nodes[follower].resp_port(), "--pipe"])
        .input(commands)
        .output_with_timeout(Duration::from_secs(180))?;
    let loaded = started.elapsed();
    let summary = format!("errors: 0, replies: {}", words.len());
    ensure!(output.contains(&summary), "redis-cli returned {output:?} instead of {summary:?}");

    for node in 0..3 {
        let mut client = cluster.connect(node)?;
        let size = client.call(&["DBSIZE"])?;
        ensure!(
            size == Reply::Integer(words.len() as i64),
            "DBSIZE at node {node} returned {size:?}"
        );
        read_back(&mut client, &words)?;
    }
    cluster.stop()?;
    Ok(Measurements::from_iter([
        ("words".to_string(), words.len().into()),
        ("load_seconds".to_string(), loaded.as_secs_f64().into()),
        (
            "words_per_second".to_string(),
            (words.len() as f64 / loaded.as_secs_f64()).round().into(),
        ),
    ]))
}

fn read_back(client: &mut Client, words: &BTreeMap<&str, String>) -> Result<()> {
    let all: Vec<(&&str, &String)> = words.iter().collect();
    for chunk in all.chunks(PIPELINE_DEPTH) {
        for (word, _) in chunk {
            client.queue(&[b"GET", word.as_bytes()]);
        }
        client.flush()?;
        for (word, number) in chunk {
            let value = client.read_reply()?;
            let expected = Reply::Bulk(number.as_bytes().to_vec());
            ensure!(value == expected, "GET {word} returned {value:?} instead of {number}");
        }
    }
    Ok(())
}
