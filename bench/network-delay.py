#!/usr/bin/env python3
"""`SET` and `GET` as in ratio-to-redis.py, with a simulated network delay between the nodes.

Three Kontiki nodes and etcd each run with several round-trip times. Their peer traffic passes
through a proxy that delays it, and clients connect directly. The proxy shares the machine's cores,
so the clusters without a delay use it too. The baseline is one Redis that syncs every write.

Needs: cargo build --release; redis-server, valkey-server, redis-benchmark and etcd in PATH.
"""

from functools import partial

import runner
from runner import ratio
from runner.systems import Etcd, Kontiki, start_proxy

ROUND_TRIPS_MS = ["0", "0.5", "2"]


def main() -> None:
    parser = runner.parser(__doc__, "network-delay")
    ratio.add_flags(parser)
    with runner.start(parser, "redis-benchmark") as run:
        systems = ratio.baselines(run)
        for ms in ROUND_TRIPS_MS:
            proxy = partial(start_proxy, float(ms))
            systems.append(Kontiki(run, f"kontiki-{ms}", "--groups", "auto", proxy=proxy))
            systems.append(Etcd(run, f"etcd-{ms}", proxy))
        # A delayed cluster is several times slower, so start with fewer requests.
        workloads = [
            load._replace(requests=load.requests // 8)
            for load in ratio.WORKLOADS
            if load.depth == 1 and load.command in (ratio.SET, ratio.GET)
        ]
        run.publish(
            setting={
                "rounds": run.rounds,
                "seconds": run.arguments.seconds,
                "round_trips_ms": ROUND_TRIPS_MS,
            },
            workloads=[ratio.compare(run, systems, load) for load in workloads],
        )


if __name__ == "__main__":
    main()
