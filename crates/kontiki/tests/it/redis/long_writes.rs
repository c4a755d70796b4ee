//! Long-running writes on real processes: `SWAPDB`, and operations on large sets.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::{Client, Cluster, scaled, temp_dir};

/// Sets the flag on drop, so that a failed assertion stops the scope's other threads.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "slow"]
fn swapdb_is_atomic_across_groups() {
    const SWAPS: usize = 60;
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let keys: Vec<String> = (0..30).map(|number| format!("key:{number}")).collect();
    for (database, color) in ["green", "blue"].iter().enumerate() {
        let mut client = cluster.client(0);
        client.text(&["SELECT", &database.to_string()]);
        keys.iter().for_each(|key| drop(client.text(&["SET", key, color])));
    }
    let killed = cluster.leader(0, 1);
    let others: Vec<usize> = (0..3).filter(|node| *node != killed).collect();
    let is_done = AtomicBool::new(false);
    let read = |mut client: Client| {
        let request: Vec<&str> =
            ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect();
        let mut reads = 0;
        while !is_done.load(Ordering::Relaxed) {
            let colors = client.text(&request);
            let mut colors = colors.lines();
            let first = colors.next().expect("a color");
            assert!(colors.all(|color| color == first), "some keys were exchanged, others not");
            reads += 1;
        }
        reads
    };
    thread::scope(|scope| {
        let stop = SetOnDrop(&is_done);
        let readers = others.iter().map(|node| cluster.client(*node));
        let readers: Vec<_> = readers.map(|client| scope.spawn(|| read(client))).collect();
        let mover = scope.spawn(|| {
            for to in ["2", "1", "3"] {
                cluster.cluster(others[0], &["move", "--slots", "0-1023", "--to", to]);
            }
        });
        let mut client = cluster.client(others[1]);
        for number in 1..=SWAPS {
            assert_eq!(client.text(&["SWAPDB", "0", "1"]), "OK");
            let color = if number % 2 == 0 { "green" } else { "blue" };
            assert_eq!(client.text(&["GET", &keys[0]]), color, "after {number}");
            if number == SWAPS / 2 {
                cluster.kill(killed);
            }
        }
        mover.join().expect("the moves");
        drop(stop);
        assert!(readers.into_iter().all(|reader| reader.join().expect("no error") > 10));
    });
    let mut client = cluster.client(others[0]);
    assert_eq!(client.text(&["DBSIZE"]), "30");
}

/// Each of these writes is offloaded to another thread, along with the group's state.
#[test]
#[ignore = "slow"]
fn offloaded_write_precedes_later_commands() {
    const ELEMENTS: usize = 40_000;
    let (_root, dir) = temp_dir();
    let cluster = Cluster::up(&dir, 3);
    let mut client = cluster.client(0);
    for (key, from) in [("{a}:1", 0), ("{a}:2", ELEMENTS / 2)] {
        let elements: Vec<String> =
            (from..from + ELEMENTS).map(|number| format!("element:{number}")).collect();
        for chunk in elements.chunks(1_000) {
            let request: Vec<&str> =
                ["SADD", key].into_iter().chain(chunk.iter().map(String::as_str)).collect();
            client.text(&request);
        }
    }
    let is_done = AtomicBool::new(false);
    let run_unions = |node: usize| {
        let (mut client, destination) = (cluster.client(node), format!("{{a}}:of:{node}"));
        for _ in 0..scaled(20, 4) {
            let union_size = (ELEMENTS * 3 / 2).to_string();
            assert_eq!(client.text(&["SUNIONSTORE", &destination, "{a}:1", "{a}:2"]), union_size);
            assert_eq!(client.text(&["SREM", &destination, "element:0", "element:1"]), "2");
            let count = "return redis.call('SCARD', KEYS[1])";
            assert_eq!(
                client.text(&["EVAL", count, "1", &destination]),
                (ELEMENTS * 3 / 2 - 2).to_string()
            );
            assert_eq!(
                client.text(&["SDIFFSTORE", &destination, &destination, "{a}:2"]),
                (ELEMENTS / 2 - 2).to_string()
            );
            assert_eq!(client.text(&["DEL", &destination]), "1");
        }
    };
    thread::scope(|scope| {
        let stop = SetOnDrop(&is_done);
        let others = [1, 2].map(|node| {
            let (is_done, mut client) = (&is_done, cluster.client(node));
            scope.spawn(move || {
                let mut count = 0;
                while !is_done.load(Ordering::Relaxed) {
                    count += 1;
                    let key = format!("count:{node}:{}", count % 50);
                    let counted = (count / 50 + i32::from(count % 50 > 0)).to_string();
                    assert_eq!(client.text(&["INCR", &key]), counted);
                }
            })
        });
        let run_unions = &run_unions;
        let writers = [0, 1, 2].map(|node| scope.spawn(move || run_unions(node)));
        writers.into_iter().for_each(|writer| writer.join().expect("no error"));
        drop(stop);
        others.into_iter().for_each(|other| other.join().expect("no error"));
    });
}
