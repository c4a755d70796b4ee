//! The local commands of a transaction that fails as a whole, compared with redis-server.

use crate::support::{Cluster, Redis, WireClient, temp_dir};

/// Runs a transaction of local commands that fails in two ways and then succeeds. Returns all
/// replies. `other` is the address of a second client, which the transaction kills.
fn transcript(address: &str, other: &str) -> Vec<Vec<String>> {
    let (mut client, mut victim) = (WireClient::new(address), WireClient::new(other));
    let id = victim.run("CLIENT ID")[0][1..].to_owned();
    let mut replies = vec![client.run("CONFIG SET slowlog-max-len 128")];
    for (is_overwritten, last) in [(true, "INCR b"), (false, "INCR"), (false, "INCR b")] {
        replies.push(client.run("WATCH a"));
        if is_overwritten {
            victim.run("SET a 1");
        }
        // This fails if an earlier round has killed the client.
        assert_eq!(victim.run("PING"), ["+PONG"]);
        let lines = format!(
            "MULTI; CONFIG SET slowlog-max-len 7; CONFIG GET slowlog-max-len; CLIENT KILL ID {id}; \
             CLIENT SETNAME inside; SELECT 1; CLIENT TRACKING ON; INCR c; {last}; EXEC; \
             CONFIG GET slowlog-max-len; CLIENT GETNAME; CLIENT GETREDIR; EXISTS a c"
        );
        replies.extend(client.pipeline(&lines.split("; ").map(str::to_owned).collect::<Vec<_>>()));
    }
    replies
}

#[test]
#[ignore = "slow"]
fn failed_exec_runs_no_local_command() {
    let Some(redis) = Redis::start() else { return };
    let expected = transcript(&redis.address, &redis.address);
    for (nodes, groups) in [(1, 1), (3, 3), (5, 5)] {
        let (_root, dir) = temp_dir();
        let cluster = Cluster::with_nodes(nodes, &dir.join("data"), &dir, groups);
        let actual = transcript(&cluster.nodes[0].resp, &cluster.nodes[nodes - 1].resp);
        assert_eq!(actual, expected, "{groups} groups");
    }
}
