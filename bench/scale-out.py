#!/usr/bin/env python3
"""The capacity of more nodes relative to three, estimated on one machine. Linux only.

On separate hosts, the busiest node limits a store. So the figure is that node's CPU time, less its
idle use, divided by the requests of all nodes. Each size has three replicas, and the groups of
`groups = "auto"`: one on three nodes, and otherwise one per node.
"""

import binascii
import itertools
import os
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import runner
from runner import Run
from runner.client import Client
from runner.load import redis_benchmark
from runner.systems import Kontiki, cpu_seconds

SIZES = (3, 4, 5, 9)
REPLICAS = 3
IDLE_SECONDS = 3
FEW_KEYS = 2_000
VALUE = "x" * 128
PAIR = f"KEY {VALUE}"
LIBRARY = (
    "#!lua name=a\nredis.register_function('f', function(k) return redis.call('incr', k[1]) end)"
)
# The nodes compete for cores, which must not cause elections or retries.
TIMEOUTS = {
    "ELECTION_TIMEOUT": "2s",
    "HEARTBEAT": "400ms",
    "RETRY_AFTER": "3s",
    "WRITE_DEADLINE": "10s",
    "REQUEST_TIMEOUT": "20s",
}


class Workload(NamedTuple):
    # KEY stands for a random key of this workload, and READ for a random existing one.
    command: str
    depth: int
    # The pipelines that each client sends.
    rounds: int
    # Whether clients use their key's leader, as a cluster library does.
    is_routed: bool = False
    keys: int = 1_000_000


WORKLOADS = {
    "set": Workload(f"SET {PAIR}", 1, 40),
    "pipelined_set": Workload(f"SET {PAIR}", 16, 8),
    "pipelined_hset": Workload("HSET KEY field value", 16, 8),
    "hot_incr": Workload("INCR KEY", 4, 32, keys=FEW_KEYS),
    "mset": Workload("MSET" + f" {PAIR}" * 4, 1, 16),
    "pipelined_get": Workload("GET READ", 16, 16, keys=FEW_KEYS),
    "mget": Workload("MGET" + " READ" * 10, 1, 16, keys=FEW_KEYS),
    "cluster_pipelined_set": Workload(f"SET {PAIR}", 16, 16, is_routed=True),
    "cluster_fcall": Workload("FCALL f 1 KEY", 1, 40, is_routed=True),
    "cluster_spublish": Workload(f"SPUBLISH {PAIR}", 16, 80, is_routed=True),
}


def leaders(store: Kontiki) -> dict[int, str]:
    """Returns each leader's cluster port, with a hash tag of its group."""
    tags: dict[int, str] = {}
    for first, last, leader, *_ in Client(store.ports[0]).call("CLUSTER", "SLOTS"):
        slots = ((tag, binascii.crc_hqx(b"%d" % tag, 0) % 16384) for tag in itertools.count())
        tags[int(leader[1])] = next(
            f"{{{tag}}}" for tag, slot in slots if int(first) <= slot <= int(last)
        )
    return tags


def busiest_micros(store: Kontiki, workload: Workload, clients: int, idle_share: float) -> float:
    targets = leaders(store) if workload.is_routed else dict.fromkeys(store.ports, "")
    # Each node has equally many clients, even if they all use one leader.
    clients *= len(store.ports) // len(targets)
    requests = clients * workload.depth * workload.rounds

    def load(port: int) -> None:
        key = f"{workload.command.split()[0]}{targets[port]}__rand_int__"
        words = workload.command.replace("KEY", key).replace("READ", "r__rand_int__").split()
        redis_benchmark(port, clients, requests, "-P", workload.depth, *words, keys=workload.keys)

    before = {pid: cpu_seconds(pid) for pid in store.pids()}
    started = time.monotonic()
    with ThreadPoolExecutor(len(targets)) as pool:
        list(pool.map(load, targets))
    # Followers defer applying.
    time.sleep(0.15)
    busiest = max(cpu_seconds(pid) - seconds for pid, seconds in before.items())
    return (busiest - idle_share * (time.monotonic() - started)) * 1e6 / (requests * len(targets))


class Cluster(NamedTuple):
    store: Kontiki
    # The share of a core that one of its nodes uses without clients.
    idle_share: float


def start_cluster(run: Run, size: int) -> Cluster:
    store = Kontiki(run, f"nodes-{size}", "--groups", "auto", nodes=size)
    groups = size if size > REPLICAS else 1
    store.wait_until(lambda: len(leaders(store)) == groups, 0.5)
    Client(store.ports[0]).call("FUNCTION", "LOAD", LIBRARY)
    pairs = ((f"r{number:012}", VALUE) for number in range(FEW_KEYS))
    Client(store.ports[0]).call("MSET", *itertools.chain.from_iterable(pairs))
    pids = store.pids()
    before = sum(map(cpu_seconds, pids))
    time.sleep(IDLE_SECONDS)
    return Cluster(store, (sum(map(cpu_seconds, pids)) - before) / size / IDLE_SECONDS)


def measure(run: Run) -> dict[int, dict[str, float]]:
    """Returns the microseconds by size and workload. The sizes take turns, since speed drifts."""
    clusters = {size: start_cluster(run, size) for size in SIZES}
    micros: dict[int, dict[str, float]] = {size: {} for size in SIZES}
    for name, workload in WORKLOADS.items():
        samples: dict[int, list[float]] = {size: [] for size in SIZES}
        for turn in range(run.rounds):
            for size in runner.rotated(SIZES, turn):
                store, idle = clusters[size]
                samples[size].append(busiest_micros(store, workload, run.arguments.clients, idle))
        for size in SIZES:
            micros[size][name] = round(statistics.median(samples[size]), 2)
            print(f"{size} nodes, {name}: {micros[size][name]} µs at the busiest node", flush=True)
    return micros


def main() -> None:
    parser = runner.parser(__doc__, "scale-out")
    parser.add_argument("--clients", type=int, default=256, help="connections to each node")
    os.environ.update({f"KONTIKI_{name}": value for name, value in TIMEOUTS.items()})
    with runner.start(parser, "redis-benchmark") as run:
        micros = measure(run)
        capacity = {
            size: {name: round(micros[SIZES[0]][name] / cost, 2) for name, cost in costs.items()}
            for size, costs in micros.items()
        }
        print("relative capacity:", capacity)
        run.publish(micros=micros, capacity=capacity, comparisons=capacity[SIZES[-1]])


if __name__ == "__main__":
    main()
