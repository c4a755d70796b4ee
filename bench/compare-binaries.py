#!/usr/bin/env python3
"""Two Kontiki binaries in alternating runs, on the costs that instruction counts miss.

Each item starts a cluster per binary, and prints the median and the range of its rounds. The new
binary's `kontiki bench kv` generates the load for both. Each round waits for its flushes and
compactions, so that they do not slow the other binary. The page cache stays warm.

Needs: cargo build --release; an older release build.
"""

import contextlib
import itertools
import statistics
import time
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple, cast

import runner
from runner import Json, Run
from runner.client import Client
from runner.load import PERCENTILES, bench_kv, redis_benchmark
from runner.ratio import GET, KEYS, SET
from runner.systems import Kontiki, Proxy, address, start_proxy

MIB = 1 << 20
# The least `memory` from which a node derives its budgets.
SMALL_MEMORY = 72 * MIB
# The time limit, in seconds, of a load that ends after a number of operations.
LOAD_TIMEOUT = 300

# An item sets up its cluster, then yields the figures of one round after another.
Rounds = Iterator[dict[str, float]]


class Build(NamedTuple):
    """One of the two binaries, within one item."""

    run: Run
    name: str
    binary: str

    def scaled(self, count: int) -> int:
        return max(1, int(count * self.run.arguments.scale))


class Cluster(Kontiki):
    """Nodes that run without `kontiki up`, so that each can be killed and restarted."""

    def __init__(
        self, build: Build, nodes: int, proxy: Proxy = lambda _, ports: ports, **settings: object
    ) -> None:
        self.run, name, binary = build
        extra = runner.options(**settings)
        super().__init__(self.run, name, *extra, nodes=nodes, proxy=proxy, binary=binary)
        self.nodes = dict(zip(self.ports, self.processes[-nodes:], strict=True))
        self.seeds = itertools.count(1)

    def load(self, seconds: float | None = None, **flags: object) -> Json:
        """Runs `kontiki bench kv` at the leader, by default with pipelined writes."""
        defaults = dict(keys=KEYS, pipeline=16, warm_up=0.2 if seconds else 0)
        flags = {**defaults, "seed": next(self.seeds), **flags}
        duration = seconds * self.run.arguments.scale if seconds else LOAD_TIMEOUT
        report = bench_kv(self.run, self.target, [self.leader()], duration, **flags)
        if report["errors"]:
            raise SystemExit(f"error: {self.name}: {report['first_error']}")
        return report

    def read(self, seconds: float, **flags: object) -> Json:
        return self.load(seconds, read_share=1, no_fill=True, **flags)

    def fill(self, keys: int, value_bytes: int = 128) -> None:
        # A read load first writes every key.
        self.load(ops=1, read_share=1, keys=keys, value_bytes=value_bytes)
        self.wait_until_idle()

    def cpu_ns(self, *ports: int) -> Counter[str]:
        """Returns the CPU time by thread name, by default of all nodes."""
        times: Counter[str] = Counter()
        for port in ports or self.ports:
            for task in Path(f"/proc/{self.nodes[port].pid}/task").iterdir():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    name = (task / "comm").read_text().strip()
                    times[name] += int((task / "schedstat").read_text().split()[0])
        return times

    def wait_until_idle(self) -> None:
        """Waits until the nodes use less than a tenth of a core."""
        for _ in range(600):
            before = self.cpu_ns()
            time.sleep(0.2)
            if (self.cpu_ns() - before).total() < 20e6:
                return
        raise SystemExit(f"error: {self.name} is still busy two minutes after its load")

    def counter(self, name: str) -> int:
        """Returns the sum of a metric over all nodes."""
        total = 0
        for port in self.metrics_ports:
            with urllib.request.urlopen(f"http://{address(port)}/metrics", timeout=10) as page:
                [line] = (it for it in page if it.startswith(f"kontiki_{name}_total ".encode()))
            total += int(line.split()[1])
        return total

    def flush_count(self) -> int:
        return self.counter("state_persists")

    def costs(self, title: str, count: int, load: Callable[[], object]) -> dict[str, float]:
        """Returns the costs of each of the `count` requests in `load`, summed over all nodes."""
        counters = {"syncs": "log_fdatasyncs", "frames": "frames_sent"}
        before = {figure: self.counter(name) for figure, name in counters.items()}
        cpu, began = self.cpu_ns(), time.perf_counter()
        load()
        totals = {"µs": (time.perf_counter() - began) * 1e6}
        totals["CPU µs"] = (self.cpu_ns() - cpu).total() / 1e3
        totals |= {figure: self.counter(name) - before[figure] for figure, name in counters.items()}
        return {f"{title}: {figure}": total / count for figure, total in totals.items()}

    def kill(self, port: int) -> None:
        self.nodes[port].kill()
        self.nodes[port].wait()

    def restart(self, port: int) -> None:
        """Starts a killed node, and waits until it serves a read."""
        self.nodes[port] = self.spawn(*cast(list[str], self.nodes[port].args))
        self.wait_until(lambda: Client(port).call("GET", key(0)), interval=0.005)


def key(number: int) -> str:
    """Returns a key of `kontiki bench kv`."""
    return f"key:{number:012}"


def flushes(build: Build) -> Rounds:
    node = Cluster(build, 1)

    def write_until(flush_count: int) -> int:
        writes, deadline = 0, time.monotonic() + LOAD_TIMEOUT
        while node.flush_count() < flush_count:
            if time.monotonic() > deadline:
                raise SystemExit(f"error: {node.name} does not flush")
            writes += node.load(ops=100_000)["ops"]
        node.wait_until_idle()
        return writes

    # Rounds begin and end just after a flush, so that they cover whole cycles.
    write_until(1)
    while True:
        cpu, first = node.cpu_ns(), node.flush_count()
        writes = write_until(first + build.scaled(2))
        yield {
            "CPU µs per pipelined `SET`": (node.cpu_ns() - cpu).total() / 1e3 / writes,
            "`SET`s per flush": writes / (node.flush_count() - first),
        }


def million(build: Build) -> Rounds:
    sizes = [build.scaled(KEYS), build.scaled(1_000_000)]
    nodes = {keys: Cluster(build._replace(name=f"{build.name}-{keys}"), 1) for keys in sizes}
    for keys, node in nodes.items():
        node.fill(keys)
        # Random reads would take much longer to warm the cache.
        client = Client(node.leader())
        for first in range(0, keys, 100):
            client.call("MGET", *map(key, range(first, min(keys, first + 100))))
    while True:
        figures, rates = {}, []
        for keys, node in nodes.items():
            report = node.read(1, keys=keys)
            rates.append(report["ops_per_second"])
            figures[f"{keys:,} keys, pipelined `GET`/s"] = report["ops_per_second"]
            figures[f"{keys:,} keys, CPU µs per `GET`"] = report["server_cpu_us_per_op"]
            figures[f"{keys:,} keys, resident MiB"] = report["server_rss_bytes"] / MIB
        yield figures | {"ratio of the rates": rates[1] / rates[0]}


def large(build: Build) -> Rounds:
    node, keys = Cluster(build, 1, memory=SMALL_MEMORY), build.scaled(10 * SMALL_MEMORY // 1024)
    node.fill(keys, 1024)
    while True:
        reads = node.read(1, keys=keys)
        cpu = node.cpu_ns()
        writes = node.load(ops=build.scaled(40_000), keys=keys, value_bytes=1024)
        node.wait_until_idle()
        yield {
            "pipelined `GET`/s": reads["ops_per_second"],
            "pipelined `SET`/s": writes["ops_per_second"],
            "CPU µs per `SET`": (node.cpu_ns() - cpu).total() / 1e3 / writes["ops"],
            "resident MiB": max(it["server_rss_bytes"] for it in (reads, writes)) / MIB,
        }


def restart(build: Build) -> Rounds:
    node, keys = Cluster(build, 1), build.scaled(200_000)
    node.fill(keys)
    while True:
        node.load(ops=keys, keys=keys)
        node.kill(node.ports[0])
        began = time.perf_counter()
        node.restart(node.ports[0])
        elapsed = time.perf_counter() - began
        node.wait_until_idle()
        yield {"ms to the first read": elapsed * 1e3}


def failover(build: Build) -> Rounds:
    cluster = Cluster(build, 3)
    cluster.fill(build.scaled(KEYS))

    def kill_leader() -> float:
        leader = cluster.leader()
        client = Client(next(port for port in cluster.ports if port != leader))
        client.pipeline([("SET", key(number), "before") for number in range(1000)])
        began = time.perf_counter()
        cluster.kill(leader)
        client.call("SET", key(0), "after")
        elapsed = time.perf_counter() - began
        cluster.restart(leader)
        cluster.wait_until_idle()
        return elapsed * 1e3

    while True:
        # Election timeouts are random, so each round has several elections.
        times = [kill_leader() for _ in range(build.scaled(4))]
        yield {"mean ms to the next write": statistics.mean(times), "longest ms": max(times)}


def latency(build: Build) -> Rounds:
    cluster, rate = Cluster(build, 3, groups=3), build.run.arguments.rate
    cluster.fill(keys := build.scaled(KEYS))
    while True:
        report = cluster.load(
            5, warm_up=0.5, keys=keys, pipeline=1, rate=rate, read_share=0.5, no_fill=True
        )
        cluster.wait_until_idle()
        yield {
            f"{kind}, {title} ms": report[kind][figure] / 1e3
            for kind in ("writes", "reads")
            for figure, title in zip(PERCENTILES, ("p50", "p99", "p99.9"), strict=True)
        }


def delay(build: Build) -> Rounds:
    cluster = Cluster(build, 3, partial(start_proxy, 2), groups=3)
    loads = {"`SET`/s, one client": (1, 1), "`SET`/s": (64, 1), "pipelined `SET`/s": (64, 16)}
    while True:
        figures = {
            title: cluster.load(1, clients=clients, pipeline=depth)["ops_per_second"]
            for title, (clients, depth) in loads.items()
        }
        cluster.wait_until_idle()
        yield figures


def threads(build: Build) -> Rounds:
    cluster = Cluster(build, 3, io_threads=2)
    cluster.fill(keys := build.scaled(KEYS))
    while True:
        figures, leader = {}, cluster.leader()
        for command, reads, ops in ("SET", 0, 100_000), ("GET", 1, 300_000):
            before = cluster.cpu_ns(leader)
            report = cluster.load(ops=build.scaled(ops), keys=keys, read_share=reads, no_fill=True)
            cluster.wait_until_idle()
            for name, ns in (cluster.cpu_ns(leader) - before).most_common():
                figures[f"µs per pipelined `{command}` in `{name}`"] = ns / 1e3 / report["ops"]
        yield figures


def alone(build: Build) -> Rounds:
    cluster = Cluster(build, 3)
    while True:
        figures: dict[str, float] = {}
        for command, count in (SET, build.scaled(1000)), (GET, build.scaled(3000)):
            load = partial(redis_benchmark, cluster.leader(), 1, count, *command)
            figures |= cluster.costs(f"`{command[0]}`", count, load)
        yield figures


def transactions(build: Build) -> Rounds:
    cluster = Cluster(build, 3, groups=3)
    cluster.wait_until(lambda: len({it["leader"] for it in cluster.status()["groups"][1:]}) == 3)
    keys = {"random keys": "__rand_int__", "the same keys": ""}
    while True:
        figures: dict[str, float] = {}
        for (title, suffix), (clients, count) in itertools.product(
            keys.items(), ((1, build.scaled(250)), (64, build.scaled(4000)))
        ):
            # These tags are in three groups.
            words = [word for tag in "abc" for word in (f"{{{tag}}}{suffix}", "v")]
            load = partial(redis_benchmark, cluster.leader(), clients, count, "MSET", *words)
            figures |= cluster.costs(f"`MSET`, {title}, {clients} at a time", count, load)
        yield figures


ITEMS: dict[str, Callable[[Build], Rounds]] = {
    item.__name__: item
    for item in (flushes, million, large, restart, failover, latency, delay, threads)
} | {"alone": alone, "transactions": transactions}


def summary(values: list[float]) -> str:
    style = ",.0f" if min(values) >= 100 else ".2f"
    return f"{statistics.median(values):{style}} ({min(values):{style}} to {max(values):{style}})"


def compare(run: Run, item: str) -> None:
    binaries = {"old": run.arguments.old, "new": run.kontiki}
    sides = [ITEMS[item](Build(run, f"{item}-{name}", path)) for name, path in binaries.items()]
    rounds = runner.interleave(run.rounds, [item], sides, lambda _, side: next(side))[item]
    run.close()
    for figure in dict.fromkeys(name for side in sides for it in rounds[side] for name in it):
        # An idle thread has no figure.
        old, new = ([it.get(figure, 0.0) for it in rounds[side]] for side in sides)
        if max(old + new) >= 0.01:
            baseline = statistics.median(old)
            ratio = f"{statistics.median(new) / baseline:.2f}" if baseline else "–"
            print(f"| {item} | {figure} | {summary(old)} | {summary(new)} | {ratio} |", flush=True)


def measure(run: Run, item: str) -> None:
    rounds = list(itertools.islice(ITEMS[item](Build(run, item, run.kontiki)), run.rounds))
    run.close()
    for figure in dict.fromkeys(name for it in rounds for name in it):
        values = [it.get(figure, 0.0) for it in rounds]
        print(f"| {item} | {figure} | – | {summary(values)} | – |", flush=True)


def main() -> None:
    parser = runner.parser(__doc__)
    parser.add_argument("old", nargs="?", help="the binary to compare --kontiki with, if any")
    parser.add_argument("--only", default=",".join(ITEMS), help="the items to measure")
    parser.add_argument("--rate", type=int, default=5000, help="operations per second in `latency`")
    parser.add_argument("--scale", type=float, default=1.0, help="a factor on sizes and durations")
    items = parser.parse_args().only.split(",")
    if unknown := set(items) - set(ITEMS):
        parser.error(f"unknown items: {', '.join(unknown)}")
    with runner.start(parser) as run:
        print("| item | figure | old | new | new / old |\n|---|---|---:|---:|---:|")
        for item in dict.fromkeys(items):
            (compare if run.arguments.old else measure)(run, item)


if __name__ == "__main__":
    main()
