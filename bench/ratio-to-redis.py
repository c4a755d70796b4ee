#!/usr/bin/env python3
"""Kontiki in three shapes as a ratio to one Redis that syncs every write, in interleaved rounds.

The load comes from redis-benchmark. The baseline of each workload is the faster of Redis and
Valkey. Redis with two replicas and Redis Cluster run the same workloads. `kontiki bench kv` drives
etcd and Redis Cluster with `WAIT 1`, and measures every system's tail latency at a fixed offered
load.

Needs: cargo build --release; redis-server, redis-cli, redis-benchmark, valkey-server (conda-forge
has it) and etcd in PATH.
"""

import statistics

import runner
from runner import Json, Run, ratio
from runner.load import PERCENTILES
from runner.systems import Etcd, Kontiki, RedisCluster, ReplicatedRedis, System


def latency(run: Run, systems: list[System], reads: bool) -> Json:
    def measure(reads: bool, system: System) -> Json | None:
        if reads and system.wait:
            return None
        return ratio.plain_load(run, system, reads, run.arguments.seconds, rate=run.arguments.rate)

    return {
        system.name: {key: statistics.median(it[key] for it in reports) for key in PERCENTILES}
        for system, reports in runner.interleave(run.rounds, [reads], systems, measure)[
            reads
        ].items()
    }


def main() -> None:
    parser = runner.parser(__doc__, "ratio-to-redis")
    ratio.add_flags(parser)
    parser.add_argument("--rate", type=int, default=1000, help="offered operations per second")
    with runner.start(parser, "redis-cli", "redis-benchmark") as run:
        systems = ratio.baselines(run)
        shapes = [("1-node", 1, "1"), ("1-group", 3, "auto"), ("3-groups", 3, "3")]
        for name, nodes, groups in shapes:
            systems.append(Kontiki(run, name, "--groups", groups, nodes=nodes))
        cluster = RedisCluster(run)
        systems += [ReplicatedRedis(run), cluster, cluster.with_wait(), Etcd(run)]
        run.publish(
            setting={name: vars(run.arguments)[name] for name in ("rounds", "rate", "seconds")},
            versions={system.name: system.version for system in systems},
            latency={kind: latency(run, systems, kind == "reads") for kind in ("writes", "reads")},
            workloads=[ratio.compare(run, systems, load) for load in ratio.WORKLOADS],
        )


if __name__ == "__main__":
    main()
