#!/usr/bin/env python3
"""A sharded Kontiki, Redis Cluster and etcd on one machine, in one run, interleaved.

Starts three Kontiki nodes with three fully replicated groups, a Redis Cluster of three masters with
one replica each (`appendfsync always`), and three etcd nodes, on loopback. Redis Cluster is
measured twice. By default, it acknowledges a write once the master has synced it, and loses the
write if that master dies. `WAIT 1` after each write is closer to the other systems: the replica has
the write, though not always on disk. Clients of Kontiki and Redis Cluster route each key to its
slot's leader. Otherwise the method is that of side-by-side.py.

Needs: cargo build --release; redis-server, redis-cli and etcd in PATH.
"""

import runner
from runner import kv
from runner.systems import Etcd, Kontiki, RedisCluster

CELLS = [kv.Cell("put-64", 64, False), kv.Cell("get-64", 64, True), kv.Cell("put-256", 256, False)]


def main() -> None:
    parser = runner.parser(__doc__, "kv-sharded")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of a measurement")
    parser.add_argument("--groups", type=int, default=3, help="Kontiki's Raft groups")
    with runner.start(parser, "redis-cli") as run:
        kontiki = Kontiki(run, "kontiki", "--groups", str(run.arguments.groups))
        redis, etcd = RedisCluster(run), Etcd(run)
        writes = [cell for cell in CELLS if not cell.reads]
        contenders = [
            kv.Contender("kontiki", kontiki, "redis-cluster", CELLS),
            kv.Contender("redis-cluster", redis, "redis-cluster", CELLS),
            kv.Contender("redis-cluster-wait-1", redis, "redis-cluster", writes, wait=1),
            kv.Contender("etcd", etcd, "etcd", CELLS),
        ]
        results = kv.compare(run, CELLS, contenders)
        rates = {name: cells["put-64"]["ops_per_second"] for name, cells in results.items()}
        ratio = round(rates["kontiki"] / rates["redis-cluster-wait-1"], 3)
        ratios = {"put-64_vs_redis_cluster_wait_1": ratio}
        kv.publish(run, [kontiki, redis, etcd], results, ratios, groups=run.arguments.groups)


if __name__ == "__main__":
    main()
