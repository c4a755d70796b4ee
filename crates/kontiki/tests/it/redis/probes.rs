//! Writes without effect, which skip the log but must look like any others to an operator.

use crate::support::{Cluster, temp_dir, until};

#[test]
#[ignore = "slow"]
fn probed_writes_are_monitored_counted_and_refused_like_logged_ones() {
    const POLLS: usize = 6;
    let (_root, dir) = temp_dir();
    let cluster = Cluster::any(1, &dir, 3);
    let (mut client, mut monitor) = (cluster.client(0), cluster.client(0));
    client.text(&["SET", "lock", &"x".repeat(1000)]);
    monitor.text(&["MONITOR"]);
    let poll = ["EVAL", "return redis.call('rpop', KEYS[1])", "1", "queue"];
    for _ in 0..POLLS {
        assert_eq!(client.run(&poll), Ok(None));
    }
    // The last probe is declined, and its script runs twice.
    client.text(&["RPUSH", "queue", "job"]);
    assert_eq!(client.text(&poll), "job");
    client.text(&["EVAL", "return redis.call('llen', KEYS[1])", "1", "queue"]);
    let lines = std::iter::repeat_with(|| monitor.receive());
    let lines = lines.take_while(|line| !line.contains("lua] \"llen\""));
    assert_eq!(lines.filter(|line| line.contains("lua] \"rpop\"")).count(), POLLS + 1);
    let calls = |node| {
        let statistics = cluster.client(node).text(&["INFO", "commandstats"]);
        statistics.split_once("cmdstat_rpop:calls=")?.1.split(',').next()?.parse::<usize>().ok()
    };
    assert_eq!((0..cluster.nodes.len()).filter_map(calls).sum::<usize>(), POLLS + 1);

    let mut lock = || client.run(&["SET", "lock", "mine", "NX"]);
    (0..POLLS).for_each(|_| assert_eq!(lock(), Ok(None)));
    cluster.client(0).text(&["CONFIG", "SET", "maxmemory", "1"]);
    until("an OOM error", || lock().err().filter(|error| error.contains("OOM")));
}
