"""Throughput as a ratio to one Redis that syncs every write."""

import argparse
import math
import statistics
import sys
from functools import partial
from typing import NamedTuple

from . import Json, Run, interleave
from .load import bench_kv, redis_benchmark
from .systems import Redis, System, cpu_seconds

KEYS = 50_000
# The rate varies between runs, so each is planned this much longer than necessary.
RUN_MARGIN = 1.25
SET = ("SET", "k:__rand_int__", "x" * 128)
GET = ("GET", "k:__rand_int__")
ZADD = ("ZADD", "z", "__rand_int__", "m__rand_int__")
MSET = ("MSET", *("m:__rand_int__", "v") * 4)
LIMITER = (
    "local n = redis.call('incr', KEYS[1]) "
    "if n == 1 then redis.call('expire', KEYS[1], 60) end return n"
)


class Workload(NamedTuple):
    name: str
    clients: int
    depth: int
    requests: int
    command: tuple[str, ...]


WORKLOADS = [
    Workload("`SET`", 64, 1, 40_000, SET),
    Workload("`SET`, pipelines of 16", 64, 16, 160_000, SET),
    Workload("`GET`", 64, 1, 80_000, GET),
    Workload("`GET`, pipelines of 16", 64, 16, 400_000, GET),
    Workload("`ZADD` on one large key", 64, 1, 25_000, ZADD),
    Workload("a rate limiter's script", 64, 1, 20_000, ("EVAL", LIMITER, "1", "r:__rand_int__")),
    Workload("`MSET` of four keys", 64, 1, 20_000, MSET),
    Workload("`SET`, one client", 1, 1, 1_500, SET),
    Workload("`GET`, one client", 1, 1, 6_000, GET),
]


def add_flags(flags: argparse.ArgumentParser) -> None:
    flags.add_argument("--seconds", type=float, default=3.0, help="least duration of a run")
    flags.add_argument("--valkey", default="valkey-server", help="Valkey's server; empty omits it")


def baselines(run: Run) -> list[System]:
    """Starts Redis and, unless it is omitted, Valkey."""
    valkey = run.arguments.valkey
    return [Redis(run), Redis(run, "valkey", valkey)] if valkey else [Redis(run)]


def plain_load(run: Run, system: System, reads: bool, seconds: float, **flags: object) -> Json:
    """Runs `kontiki bench kv` against the leader, and fails on any error."""
    flags = {"read_share": int(reads), "keys": 2000, "warm_up": 0.3, "wait": system.wait, **flags}
    report = bench_kv(run, system.target, [system.leader()], seconds, **flags)
    if report["errors"]:
        raise SystemExit(f"error: {system.name}: {report['first_error']}")
    return report


class Sample(NamedTuple):
    rate: float
    # The CPU time per request of the busiest server process. In one group, that is the leader.
    cpu_us: float | None = None


def timed_run(run: Run, workload: Workload, system: System, command: tuple[str, ...]) -> Sample:
    """Runs redis-benchmark with more requests until a run lasts `--seconds`, and returns that one.

    A short run would be imprecise: the kernel reports CPU time in ticks of 10 ms, and in cluster
    mode redis-benchmark rounds its duration up to a multiple of 250 ms.
    """
    _, clients, depth, requests, _ = workload
    leader, seconds = system.leader(), run.arguments.seconds
    while True:
        before = {pid: cpu_seconds(pid) for pid in system.pids()}
        rate = redis_benchmark(leader, clients, requests, "-P", depth, *command, keys=KEYS)
        if requests >= rate * seconds:
            busiest = max(cpu_seconds(pid) - start for pid, start in before.items())
            return Sample(rate, busiest * 1e6 / requests)
        requests = math.ceil(rate * seconds * RUN_MARGIN)


def sample(run: Run, workload: Workload, system: System) -> Sample | None:
    """Measures a workload once, or returns None if the system cannot run it."""
    _, clients, depth, _, command = workload
    load = partial(plain_load, run, system, command == GET, run.arguments.seconds, clients=clients)
    if system.target == "etcd":
        return Sample(load(pipeline=depth)["ops_per_second"]) if command in (SET, GET) else None
    if system.wait:
        # redis-benchmark cannot send `WAIT`. `kontiki bench kv` sends one per write, which would
        # be unfair to a pipeline, where one at the end suffices.
        return Sample(load(keys=KEYS)["ops_per_second"]) if (command, depth) == (SET, 1) else None
    if system.target == "redis-cluster":
        # redis-benchmark gives each client one master, and replaces the tag with one of its slots.
        keys = {"EVAL": [3], "MSET": [1, 3, 5, 7]}.get(command[0], [1])
        tagged = ("{tag}" + word if at in keys else word for at, word in enumerate(command))
        command = ("--cluster", *tagged)
    return timed_run(run, workload, system, command)


def compare(run: Run, systems: list[System], load: Workload) -> Json:
    runs = interleave(run.rounds, [load], systems, partial(sample, run))[load]
    rates = {system.name: statistics.median(it.rate for it in runs[system]) for system in runs}
    cpu_us = {
        system.name: round(statistics.median(micros), 2)
        for system, samples in runs.items()
        if (micros := [it.cpu_us for it in samples if it.cpu_us is not None])
    }
    baseline = max(rates["redis"], rates.get("valkey", 0.0))
    ratios = {name: round(rate / baseline, 3) for name, rate in rates.items()}
    print(load.name, round(baseline), ratios, file=sys.stderr)
    return {"name": load.name, "baseline": round(baseline), "ratios": ratios, "cpu_us": cpu_us}
