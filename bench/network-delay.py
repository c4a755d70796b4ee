#!/usr/bin/env python3
"""The workloads of ratio-to-redis.py, with a simulated network delay between the nodes.

Kontiki's default cluster and etcd each run with several round-trip times. Their peer traffic passes
through a proxy that delays it, and clients connect directly. The proxy shares the machine's cores,
so the clusters without a delay use it too. The baseline is one Redis that syncs every write.

Needs: cargo build --release; redis-server, redis-benchmark and etcd in PATH.
"""

import sys
from functools import partial

import runner
from runner import ROOT, ratio
from runner.systems import Etcd, Kontiki, System, connect, free_ports

ROUND_TRIPS_MS = ["0", "0.5", "2"]


def start_proxy(round_trip_ms: float, system: System, targets: list[int]) -> list[int]:
    """Starts a delay proxy as a process of `system`. Returns its port for each target."""
    ports = free_ports(len(targets))
    routes = [f"{port}={target}" for port, target in zip(ports, targets, strict=True)]
    system.spawn(sys.executable, f"{ROOT}/bench/delay-proxy.py", str(round_trip_ms / 2), *routes)
    system.wait_until(lambda: connect(ports[-1]))
    return ports


def main() -> None:
    parser = runner.parser(__doc__, "network-delay")
    parser.add_argument("--valkey", help="path of a valkey-server to measure too")
    with runner.start(parser, "redis-benchmark") as run:
        systems = ratio.baselines(run)
        for ms in ROUND_TRIPS_MS:
            proxy = partial(start_proxy, float(ms))
            systems.append(Kontiki(run, f"kontiki-{ms}", "--groups", "3", proxy=proxy))
            systems.append(Etcd(run, f"etcd-{ms}", proxy))
        # A delayed cluster is several times slower, so send fewer requests.
        workloads = [load._replace(requests=load.requests // 2) for load in ratio.WORKLOADS]
        run.publish(
            setting={"rounds": run.rounds, "round_trips_ms": ROUND_TRIPS_MS},
            workloads=[ratio.compare(run, systems, load) for load in workloads],
        )


if __name__ == "__main__":
    main()
