//! A Redis Cluster of two shards and a spare node, whose slots and roles a test can move.

use kontiki_testkit::ports;
use kontiki_testkit::redis::Reference;

use super::dataset::{self, Dataset};
use super::fixture::run_all;
use crate::support::{Redis, WireClient, until};

/// The hash tags of the keys. The first belongs to node 0, and the second to node 1.
const TAGS: [&str; 2] = ["bar", "foo"];

pub(super) struct RedisCluster {
    /// The primaries, and then the spare node.
    pub(super) nodes: [Redis; 3],
    pub(super) clients: [WireClient; 3],
    ids: [String; 3],
}

impl RedisCluster {
    /// Starts the cluster, with two keys in each shard. A node announces the address that `announce`
    /// returns for its real one.
    pub(super) fn start(announce: impl Fn(&str) -> String) -> Option<Self> {
        let buses = [(); 3].map(|()| ports::free_address().expect("a port").port().to_string());
        let nodes = buses.each_ref().map(|bus| {
            let flags = ["--cluster-enabled", "yes", "--cluster-port", bus];
            Redis::start_reference(Reference::Redis7, &flags)
        });
        let [Some(first), Some(second), Some(third)] = nodes else { return None };
        let nodes = [first, second, third];
        let mut clients = nodes.each_ref().map(|node| WireClient::new(&node.address));
        let ids = clients.each_mut().map(|client| client.run("CLUSTER MYID")[0][1..].to_owned());
        run_all(&mut clients[0], "CLUSTER ADDSLOTSRANGE 0 8191");
        run_all(&mut clients[1], "CLUSTER ADDSLOTSRANGE 8192 16383");
        for ((epoch, node), client) in (1..).zip(&nodes).zip(&mut clients) {
            let address = announce(&node.address);
            let port = address.rsplit(':').next().expect("a port");
            run_all(client, &format!("CONFIG SET cluster-announce-port {port}"));
            run_all(client, "CONFIG SET repl-diskless-sync-delay 0 hz 100");
            run_all(client, &format!("CLUSTER SET-CONFIG-EPOCH {epoch}"));
        }
        for (next, client) in [1, 2, 0].into_iter().zip(&mut clients) {
            let address = nodes[next].address.replace(':', " ");
            run_all(client, &format!("CLUSTER MEET {address} {}", buses[next]));
        }
        let mut cluster = Self { nodes, clients, ids };
        cluster.await_agreement();
        for (client, tag) in cluster.clients.iter_mut().zip(TAGS) {
            until("the cluster", || (client.run(&format!("SET {tag} 1")) == ["+OK"]).then_some(()));
            run_all(client, &format!("RPUSH {{{tag}}}list a b"));
        }
        Some(cluster)
    }

    /// Returns the keys of the initial primaries.
    pub(super) fn keys(&mut self) -> Dataset {
        self.clients[..2].iter_mut().flat_map(dataset::read).collect()
    }

    /// Begins to migrate the slot with the keys of the shard `tag` to the other primary than `from`,
    /// and moves those keys.
    pub(super) fn move_keys(&mut self, tag: usize, from: usize) {
        let (slot, to, tag) = (self.slot(tag), 1 - from, TAGS[tag]);
        let Self { nodes, clients, ids } = self;
        run_all(&mut clients[to], &format!("CLUSTER SETSLOT {slot} IMPORTING {}", ids[from]));
        run_all(&mut clients[from], &format!("CLUSTER SETSLOT {slot} MIGRATING {}", ids[to]));
        let address = nodes[to].address.replace(':', " ");
        // The two spaces enclose an empty argument.
        run_all(
            &mut clients[from],
            &format!("MIGRATE {address}  0 60000 KEYS {tag} {{{tag}}}list"),
        );
    }

    /// Ends the migration that [`Self::move_keys`] began.
    pub(super) fn assign(&mut self, tag: usize, to: usize) {
        let command = format!("CLUSTER SETSLOT {} NODE {}", self.slot(tag), self.ids[to]);
        [to, 1 - to].into_iter().for_each(|node| run_all(&mut self.clients[node], &command));
        self.await_agreement();
    }

    /// Makes the spare node a replica of node 0.
    pub(super) fn add_replica(&mut self) {
        run_all(&mut self.clients[2], &format!("CLUSTER REPLICATE {}", self.ids[0]));
        self.await_agreement();
    }

    /// Promotes the replica.
    pub(super) fn fail_over(&mut self) {
        run_all(&mut self.clients[2], "CLUSTER FAILOVER TAKEOVER");
        self.await_agreement();
    }

    fn slot(&mut self, tag: usize) -> String {
        self.clients[0].call(&["CLUSTER", "KEYSLOT", TAGS[tag]])[0][1..].to_owned()
    }

    /// Waits until all nodes report the same addresses, primaries, epochs and slots.
    fn await_agreement(&mut self) {
        let view = |client: &mut WireClient| {
            let nodes = client.run("CLUSTER NODES").concat();
            let lines = nodes[1..].lines().map(|line| {
                let fields: Vec<&str> = line.split(' ').collect();
                let epoch = if fields[3] == "-" { fields[6] } else { "" };
                format!("{} {} {} {epoch} {:?}", fields[0], fields[1], fields[3], &fields[8..])
            });
            lines.collect::<std::collections::BTreeSet<_>>()
        };
        until("the nodes to agree", || {
            let [first, second, third] = self.clients.each_mut().map(view);
            (first.len() == 3 && first == second && first == third).then_some(())
        });
    }
}
