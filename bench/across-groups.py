#!/usr/bin/env python3
"""The cost of spanning groups: the same work within one group and across two, by turns.

Kontiki has three nodes and three groups. The tags {a} and {b} hash to different groups.

Needs: cargo build --release; redis-benchmark, redis-cli, node and npm in PATH.
"""

import statistics
from collections.abc import Callable

import runner
from runner import output
from runner.load import Queues, redis_benchmark
from runner.systems import Kontiki

INCREMENT_BOTH = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])"
PUSH_MANY = "for n = 1, ARGV[1] do redis.call('rpush', KEYS[1], n) end"
# The number of requests of one client, and so the least that a list must hold.
TURNS = 300


class Workloads:
    """Each method returns a rate per second."""

    def __init__(self, port: int, queues: Queues) -> None:
        self.port = port
        self.queues = queues

    def benchmark(self, clients: int, *command: str) -> float:
        return redis_benchmark(self.port, clients, TURNS if clients == 1 else 15_000, *command)

    def mset(self, clients: int, tag: str) -> float:
        return self.benchmark(clients, "MSET", "{a}x__rand_int__", "v", f"{tag}y__rand_int__", "v")

    def hot_key(self, tag: str) -> float:
        return self.benchmark(50, "EVAL", INCREMENT_BOTH, "2", "{a}hot", f"{tag}n__rand_int__")

    def lmove(self, length: int) -> float:
        key = f"{{a}}list{length}"
        cli = ("redis-cli", "-e", "-p", self.port)
        while (missing := length - int(output(*cli, "LLEN", key))) > 0:
            output(*cli, "EVAL", PUSH_MANY, "1", key, str(min(missing, 10_000)))
        return self.benchmark(1, "LMOVE", key, "{b}moved", "LEFT", "LEFT")

    def bullmq(self, tag: str) -> float:
        return self.queues.rate("bullmq.js", self.port, 1500, tag)


def comparisons(work: Workloads) -> dict[str, tuple[Callable[[], float], Callable[[], float]]]:
    return {
        "`MSET` of two keys, 64 clients: two groups and one": (
            lambda: work.mset(64, "{b}"),
            lambda: work.mset(64, "{a}"),
        ),
        "the same with one client": (lambda: work.mset(1, "{b}"), lambda: work.mset(1, "{a}")),
        "a script that increments a hot key and another, 50 clients: two groups and one": (
            lambda: work.hot_key("{b}"),
            lambda: work.hot_key("{a}"),
        ),
        "BullMQ jobs: without and with a hash tag": (
            lambda: work.bullmq(""),
            lambda: work.bullmq("{a}"),
        ),
        f"`LMOVE` across groups, one client: from a million elements and from {TURNS}": (
            lambda: work.lmove(1_000_000),
            lambda: work.lmove(TURNS),
        ),
    }


def main() -> None:
    parser = runner.parser(__doc__)
    Queues.add_flag(parser)
    with runner.start(parser, "redis-benchmark", "redis-cli", "node", "npm") as run:
        work = Workloads(Kontiki(run, "kontiki", "--groups", "3").leader(), Queues(run))
        print("| per second | first | second | ratio |\n|---|---:|---:|---:|")
        for title, (one, other) in comparisons(work).items():
            rounds = [(one(), other()) for _ in range(run.rounds)]
            first, second = (statistics.median(rates) for rates in zip(*rounds, strict=True))
            print(f"| {title} | {first:,.0f} | {second:,.0f} | {first / second:.2f} |", flush=True)


if __name__ == "__main__":
    main()
