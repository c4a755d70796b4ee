//! Migration of large collections, page by page.

use kontiki_commands::Proposal;
use kontiki_commands::command::Parsed;
use kontiki_commands::command::staging::UploadStatus;
use kontiki_kv::{QueryAnswer, Verdict};
use kontiki_types::{ClusterVersion, LogTime, Slot};
use kontiki_values::Reply;

use super::{Cluster, Group, Limits, slots_of};
use crate::staged_load::{parts_of, source, status};
use crate::support::group::{Write, parsed, read};
use crate::support::model::Model;

#[test]
fn large_collections_migrate_page_by_page() {
    for changes_at in [None, Some(20), Some(60)] {
        let mut cluster = Cluster::new();
        cluster.limits = Limits { chunk_bytes: 3_000, freeze_bytes: 500 };
        let mut model = Model::default();
        let elements = |from: u64| -> Vec<String> {
            (from..from + 40)
                .map(|at| format!("{at} {}", "x".repeat(90 + at as usize % 9)))
                .collect()
        };
        let mut connection = 10;
        let mut run = |groups: &mut [Group], request: String| {
            connection += 1;
            let write = Write::new(connection, 1, &request);
            let verdicts = groups.iter_mut().map(|group| group.write(&write));
            let done = verdicts.filter(|verdict| matches!(verdict, Verdict::Done(_)));
            if let [verdict] = &done.collect::<Vec<_>>()[..] {
                let Parsed::Write(write) = parsed(&request) else { panic!("{request} reads") };
                assert_eq!(*verdict, Verdict::Done(write.execute(&mut model)), "{request}");
            }
        };
        for at in 0..12 {
            for request in ["RPUSH {k}list", "SADD {k}set", "HSET {k}hash", "ZADD {k}zset"] {
                run(&mut cluster.groups[..1], format!("{request} {}", elements(at * 40).join(" ")));
            }
        }
        let id = cluster.plan(slots_of("{k}"), 1);
        let mut steps = 0;
        cluster.run_migration(id, |cluster, number| {
            steps = number;
            if Some(number) == changes_at {
                cluster.groups.iter_mut().for_each(|group| group.change_leader(number % 40 == 0));
            }
            if number > 90 {
                return;
            }
            let request = match number % 10 {
                0 => format!("DEL {{k}}{}", ["list", "set", "hash", "zset"][number / 10 % 4]),
                1..4 => format!("LPUSH {{k}}list {}", elements(number as u64).join(" ")),
                4..6 => format!("SADD {{k}}set {}", elements(7 * number as u64).join(" ")),
                6 => format!("SREM {{k}}set {}", elements(5 * number as u64).join(" ")),
                7 => format!("HSET {{k}}hash {}", elements(9 * number as u64).join(" ")),
                _ => format!("ZADD {{k}}zset {}", elements(3 * number as u64).join(" ")),
            };
            run(&mut cluster.groups, request);
        });
        assert!(steps > 30, "{steps} steps");
        let [first, second] = &mut cluster.groups;
        for query in ["LRANGE {k}list 0 -1", "SMEMBERS {k}set", "HGETALL {k}hash", "DBSIZE"] {
            let expected = QueryAnswer::Reply(read(query).execute(&model));
            assert_eq!(second.query(query), expected, "{query}, leaders at {changes_at:?}");
        }
        assert_eq!(first.rows_left(), 0);
    }
}

#[test]
fn field_deadlines_migrate_and_are_indexed_again() {
    let mut cluster = Cluster::new();
    cluster.limits = Limits { chunk_bytes: 3_000, freeze_bytes: 500 };
    let set = |key: &str, at: u64| format!("HSETEX {{k}}{key} PXAT {at} FIELDS 1 f{at} {at:0300}");
    for at in 1..=100 {
        cluster.groups[0].run(at, &set("large", if at > 10 { 1000 + at } else { at }));
    }
    cluster.groups[0].run(101, &set("small", 5));
    cluster.groups[0].run(102, &set("small", 1050));
    let id = cluster.plan(slots_of("{k}"), 1);
    cluster.run_migration(id, |cluster, step| {
        // Fields expire at the source while their rows are staged.
        cluster.groups.iter_mut().for_each(|group| group.tick(step as u64));
        cluster.groups[1].change_leader(step == 8);
    });
    let [source, target] = &mut cluster.groups;
    for (now, fields, keys) in [(1000, 90, 2), (1050, 50, 1), (1100, 0, 0)] {
        target.tick(now);
        assert_eq!(target.query("HLEN {k}large"), QueryAnswer::Reply(Reply::Integer(fields)));
        assert_eq!(target.query("DBSIZE"), QueryAnswer::Reply(Reply::Integer(keys)));
    }
    source.tick(1100);
    assert_eq!((source.rows_left(), target.rows_left()), (0, 0));
}

#[test]
fn staged_load_continues_at_the_new_owner() {
    let source = source("RPUSH k N");
    let parts = parts_of(&source, 1, true);
    for steps_per_part in [1, 5, 1000] {
        let mut cluster = Cluster::new();
        cluster.limits = Limits { chunk_bytes: 3_000, freeze_bytes: 500 };
        for group in &mut cluster.groups {
            group.apply(&Proposal::upgrade(LogTime(0), ClusterVersion::NEWEST));
        }
        let (mut sent, mut connection, mut last_reply) = (0, 10, None);
        // Sends the next part to both groups. Neither takes it during the cutover.
        let mut send_next = |cluster: &mut Cluster| {
            let Some(part) = parts.get(sent) else { return };
            connection += 1;
            let write = Write::from_command(connection, 1, Slot::of(b"k"), &part.clone().into());
            for group in &mut cluster.groups {
                if let Verdict::Done(reply) = group.write(&write) {
                    (sent, last_reply) = (sent + 1, Some(reply));
                }
            }
        };
        (0..2).for_each(|_| send_next(&mut cluster));
        let id = cluster.plan(slots_of("k"), 1);
        cluster.run_migration(id, |cluster, step| {
            if step % steps_per_part == 0 {
                send_next(cluster);
            }
        });
        parts.iter().for_each(|_| send_next(&mut cluster));
        assert_eq!(last_reply, Some(status(UploadStatus::Written)));
        let [first, second] = &mut cluster.groups;
        let expected = QueryAnswer::Reply(source.query("LRANGE k 0 -1"));
        assert_eq!((second.query("LRANGE k 0 -1"), first.rows_left()), (expected, 0));
    }
}
