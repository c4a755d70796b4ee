"""Throughput as a ratio to one Redis that syncs every write."""

import argparse
import statistics
import sys
from functools import partial
from typing import NamedTuple

from . import Json, Run, interleave
from .load import bench_kv, redis_benchmark
from .systems import Redis, System, cpu_seconds

KEYS = 50_000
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


def add_valkey_flag(flags: argparse.ArgumentParser) -> None:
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


def throughput(run: Run, workload: Workload, system: System) -> float | None:
    """Returns requests per second, or None if the system cannot run the workload."""
    _, clients, depth, requests, command = workload
    if system.target == "etcd":
        if command not in (SET, GET):
            return None
        report = plain_load(run, system, command == GET, 2, clients=clients, pipeline=depth)
        return float(report["ops_per_second"])
    if system.wait:
        # redis-benchmark cannot send `WAIT`. `kontiki bench kv` sends one per write, which would
        # be unfair to a pipeline, where one at the end suffices.
        if command != SET or depth > 1:
            return None
        report = plain_load(run, system, False, 2, clients=clients, keys=KEYS)
        return float(report["ops_per_second"])
    if system.target == "redis-cluster":
        # redis-benchmark gives each client one master, and replaces the tag with one of its slots.
        keys = {"EVAL": [3], "MSET": [1, 3, 5, 7]}.get(command[0], [1])
        tagged = ("{tag}" + word if at in keys else word for at, word in enumerate(command))
        command = ("--cluster", *tagged)
    return redis_benchmark(system.leader(), clients, requests, "-P", depth, *command, keys=KEYS)


class Sample(NamedTuple):
    rate: float
    # The CPU time of the busiest server process. In one group, that is the leader.
    cpu_seconds: float


def sample(run: Run, workload: Workload, system: System) -> Sample | None:
    before = {pid: cpu_seconds(pid) for pid in system.pids()}
    if (rate := throughput(run, workload, system)) is None:
        return None
    return Sample(rate, max(cpu_seconds(pid) - start for pid, start in before.items()))


def compare(run: Run, systems: list[System], load: Workload) -> Json:
    runs = interleave(run.rounds, [load], systems, partial(sample, run))[load]
    rates = {system.name: statistics.median(it.rate for it in runs[system]) for system in runs}
    cpu_us = {
        system.name: statistics.median(it.cpu_seconds for it in samples) * 1e6 / load.requests
        for system, samples in runs.items()
        # The other systems run for a fixed time. One client's runs are too short for clock ticks.
        if system.target != "etcd" and not system.wait and load.clients > 1
    }
    baseline = max(rates["redis"], rates.get("valkey", 0.0))
    ratios = {name: round(rate / baseline, 3) for name, rate in rates.items()}
    print(load.name, round(baseline), ratios, file=sys.stderr)
    cpu_us = {name: round(micros, 2) for name, micros in cpu_us.items()}
    return {"name": load.name, "baseline": round(baseline), "ratios": ratios, "cpu_us": cpu_us}
